"""Send the calls of a devnet's traders, and read their accounts from the chains."""

from collections.abc import Iterable
from typing import Any

from keeper.chain.evm.codec import to_hex
from keeper.common.units import symbol
from keeper.contracts import encode_call
from keeper.devnet.batch_sender import BatchSender
from keeper.devnet.cluster import Cluster
from keeper.devnet.crowd import CROWD_OWNER, send_for_crowd
from keeper.devnet.sizing import added_margin_ppm, lowered_leverage_ppm
from keeper.devnet.traders import GAS, USD, Trader, make_trader, venue_chain
from keeper.network.deploy.contract_calls import transaction, view
from keeper.transactions.calls import BatchCall

MARKET, PRICE_E8 = symbol("ETH-USD"), 3_000 * 10**8
SAFE_PPM, RISKY_PPM = 2_000_000, 6_800_000
"""A long with the second leverage is liquidated after the fall, and one with the first is not."""
CROWD_SENDER = 5
"""The mnemonic account that pays for the outsider's calls."""


class Accounts:
    """The contracts of one devnet, as traders use them."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.hub, self.venue = cluster.spec.hub, venue_chain(cluster).id
        self.token = cluster.spec.chain(self.hub).tokens[0].address
        self.vault = cluster.spec.chain(self.hub).vault
        self.perps = venue_chain(cluster).contract("Perps") or b""
        self.honest: list[bytes] = []
        """The accounts of the honest users, which anyone can read from the chains."""

    def trader(self, at: int, dollars: int, leverage_ppm: int, *, in_crowd: bool = False) -> Trader:
        """Return a trader whose long has this leverage at instant finality."""
        added_ppm = added_margin_ppm(self.cluster.parameters) * 88 // 100
        leverage_ppm = lowered_leverage_ppm(leverage_ppm, added_ppm)
        terms = dollars * USD, leverage_ppm, PRICE_E8
        return make_trader(self.cluster, at, *terms, in_crowd=in_crowd)

    def at_venue(self, function: str, *arguments: Any) -> BatchCall:
        return BatchCall(self.perps, encode_call("Perps", function, *arguments), gas=GAS)

    def at_vault(self, function: str, *arguments: Any) -> BatchCall:
        return BatchCall(self.vault, encode_call("Vault", function, *arguments), gas=GAS)

    async def send(self, trader: Trader, call: BatchCall) -> None:
        chain = self.venue if call.to == self.perps else self.hub
        await BatchSender(self.cluster.chains[chain].rpc, chain, trader.secret).send(call)

    async def send_as_crowd(self, calls: Iterable[BatchCall]) -> None:
        """Send calls of one contract for the outsider's accounts. Each may fail."""
        if calls := list(calls):
            anvil = self.cluster.chains[self.venue if calls[0].to == self.perps else self.hub]
            wallet = BatchSender(anvil.rpc, anvil.chain, anvil.key(CROWD_SENDER))
            await send_for_crowd(wallet, calls, may_fail=True)

    async def give_tokens(self, trader: Trader, uusd: int) -> None:
        """Give an owner dollars, which the vault may take."""
        await self.cluster.wallets[self.hub].send(
            transaction("DevToken", self.token, "mint", trader.owner, uusd)
        )
        data = encode_call("DevToken", "approve", self.vault, uusd)
        approve = BatchCall(self.token, data, gas=GAS)
        is_crowd = trader.owner == CROWD_OWNER
        await (self.send_as_crowd([approve]) if is_crowd else self.send(trader, approve))

    async def read(self, function: str, *arguments: Any) -> Any:
        rpc = self.cluster.chains[self.venue].rpc
        return await view(rpc, "Perps", self.perps, function, *arguments)

    async def size(self, trader: Trader) -> int:
        return int((await self.read("position", trader.account, MARKET))[0])

    async def has_credit(self, trader: Trader) -> bool:
        return bool((await self.read("credit", trader.account))[0] >= trader.credit)

    async def cash(self, trader: Trader) -> int:
        rpc = self.cluster.hub.rpc
        return int(await view(rpc, "DevToken", self.token, "balanceOf", trader.owner))

    async def logs(self, topic: bytes, first_block: int) -> list[Any]:
        query = {"fromBlock": hex(first_block), "address": to_hex(self.perps)}
        rpc = self.cluster.chains[self.venue].rpc
        return list(await rpc.call("eth_getLogs", [query | {"topics": [to_hex(topic)]}]))
