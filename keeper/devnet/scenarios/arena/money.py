"""Compare a keeper's income ledger with the change of its holdings on the chains.

The holdings come from balances and logs, without the code of the ledger or of `keeper wallet`.
Both sides are valued at fixed prices: a test token at $1, and the native token at `NATIVE_USD`.
"""

from collections.abc import Sequence
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

import trio

from keeper.bridges.shipment_store import ShipmentStore
from keeper.common.abi import word
from keeper.common.chains.facts import GWEI
from keeper.common.errors import LocalError
from keeper.common.storage.store import Store
from keeper.common.units import PPM
from keeper.contracts.records.events import GIVEN_TOPIC
from keeper.contracts.records.intents import CLOSED_TOPIC, FILLED_TOPIC
from keeper.contracts.records.positions import pool_account
from keeper.devnet.cluster import Cluster, scaled_timeout
from keeper.network.deploy.contract_calls import view
from keeper.node.income.ledger import IncomeLedger
from keeper.settings import config
from keeper.settings.network import ChainSpec
from keeper.transactions.request import SenderRole
from keeper.transactions.signing.addresses import account_addresses

NATIVE_USD = 3_000
MAX_ERROR_USD = 1.0
QUIET_S, QUIET_UUSD = 8.0, 50_000
"""A reading counts if it has changed by less in this time, in which a payment becomes final."""
SETTLE_S = 180.0


@dataclass(frozen=True, slots=True)
class MoneyReading:
    """A keeper's holdings and its ledger's net result, in µUSD."""

    holdings: int
    ledger: int

    def error_usd(self, start: MoneyReading) -> float:
        """Return by how much the changes of the two since an earlier reading differ."""
        return abs((self.holdings - start.holdings) - (self.ledger - start.ledger)) / PPM


def native_uusd(wei: int) -> int:
    """Return the value of native tokens."""
    return wei * NATIVE_USD * PPM // 10**18


async def read_money(cluster: Cluster, home: Path) -> MoneyReading:
    """Wait until a running keeper has no payment under way, and read both sides.

    Raises:
        LocalError: its payments did not end.
    """
    settings, previous = config.load(home), None
    filler = account_addresses(settings)[SenderRole.SETTLEMENT]
    with trio.move_on_after(scaled_timeout(SETTLE_S)):
        while True:
            with closing(Store(settings.store_file, read_only=True)) as store:
                totals = IncomeLedger(store).totals()
                is_bridging = any(shipment.open for shipment in ShipmentStore(store).all())
            net = sum(native_uusd(row.gwei * GWEI) if row.gwei else row.uusd for row in totals)
            reading = MoneyReading(await read_holdings(cluster, home), net)
            if is_bridging or await _has_unpaid_delivery(cluster, filler):
                previous = None
            elif previous is not None and _is_quiet(previous, reading):
                return reading
            else:
                previous = reading
            await trio.sleep(scaled_timeout(QUIET_S))
    raise LocalError("the keeper's payments did not end", where=str(home))


def _is_quiet(before: MoneyReading, after: MoneyReading) -> bool:
    return abs(after.holdings - before.holdings) + abs(after.ledger - before.ledger) < QUIET_UUSD


async def read_wallets(cluster: Cluster, addresses: Sequence[bytes]) -> int:
    """Return the µUSD of the native and the listed tokens of some addresses, on all chains."""
    uusd = 0
    for chain in cluster.contracts:
        rpc = cluster.chains[chain.id].rpc
        for address in addresses:
            wei = await rpc.call("eth_getBalance", [f"0x{address.hex()}", "latest"])
            uusd += native_uusd(int(wei, 16))
            for token in chain.tokens:
                units = await view(rpc, "DevToken", token.address, "balanceOf", address)
                uusd += units * PPM // 10**token.decimals
    return uusd


async def read_holdings(cluster: Cluster, home: Path) -> int:
    """Return the µUSD in a keeper's wallets, margin account and bond, and its unpaid bonuses."""
    addresses = account_addresses(config.load(home))
    operator = addresses[SenderRole.URGENT]
    account = cluster.spec.account(operator)
    uusd = await read_wallets(cluster, [*addresses.values()])
    pools = {
        pool_account(cluster.spec, chain.id)
        for chain in cluster.contracts
        if chain.contract("Perps")
    }
    for chain in cluster.contracts:
        rpc = cluster.chains[chain.id].rpc
        payments = await _logs(cluster, chain, "Vault", GIVEN_TOPIC, None, account)
        for token in chain.tokens:
            units = await view(rpc, "Vault", chain.vault, "balance_of", account, token.address)
            units -= sum(  # a liquidity pool's payments settle the result that is added below
                int.from_bytes(data[96:])
                for _, data in payments
                if data[32:64] in pools and data[76:96] == token.address
            )
            uusd += units * PPM // 10**token.decimals
        if venue := chain.contract("Perps"):
            uusd += await view(rpc, "Perps", venue, "realised", account)
        if bonds := chain.contract("Bonds"):
            bond, *_ = await view(rpc, "Bonds", bonds, "stake", operator)
            uusd += native_uusd(bond + await view(rpc, "Bonds", bonds, "claimable", operator))
    return uusd


async def _has_unpaid_delivery(cluster: Cluster, filler: bytes) -> bool:
    filled, closed = dict[str, bytes](), dict[str, bytes]()
    for chain in cluster.contracts:
        filled.update(
            await _logs(cluster, chain, "Intents", FILLED_TOPIC, None, None, word(filler))
        )
        closed.update(await _logs(cluster, chain, "Intents", CLOSED_TOPIC))
    return bool(filled.keys() - closed.keys())


async def _logs(
    cluster: Cluster, chain: ChainSpec, contract: str, *topics: bytes | None
) -> list[tuple[str, bytes]]:
    """Return the first indexed argument and the data of each matching log."""
    if (address := chain.contract(contract)) is None:
        return []
    query = {
        "address": f"0x{address.hex()}",
        "fromBlock": hex(chain.start_block),
        "topics": [None if topic is None else f"0x{topic.hex()}" for topic in topics],
    }
    logs = await cluster.chains[chain.id].rpc.call("eth_getLogs", [query])
    return [(log["topics"][1], bytes.fromhex(log["data"][2:])) for log in logs]
