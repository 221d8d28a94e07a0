"""One owner whose loans, withdrawals and stop loss are in flight while a network upgrades."""

from dataclasses import dataclass
from functools import partial
from typing import Any

import trio

from keeper.common.units import PPM, ChainId, symbol
from keeper.contracts import triggers
from keeper.contracts.triggers import Side, Trigger
from keeper.devnet.batch_sender import BatchSender
from keeper.devnet.cluster import Cluster
from keeper.devnet.feeds import Feeds
from keeper.devnet.launch import Announce
from keeper.devnet.scenarios.liquidation import MARKET, until
from keeper.devnet.traders import GAS, USD, Trader, venue_chain
from keeper.network.deploy.contract_calls import transaction, view
from keeper.transactions.calls import BatchCall
from keeper.web.client import get_json

LOAN, WITHDRAWAL, REST = 1_000 * USD, 500 * USD, 200 * USD
"""What each of the owner's accounts lends, withdraws and keeps."""
DEPOSIT = LOAN + WITHDRAWAL + REST
MAX_ROUNDS = 100
"""The owner has the dollars for this many accounts."""
ROUND_S = 180
"""The time for one loan and one withdrawal, which may wait for a new committee."""
STOP_PPM = 3_000
"""The stop's distance from the price. Twice that move liquidates none of the other traders."""


@dataclass(slots=True)
class InFlight:
    """The owner of a long, which lends and withdraws with one further account after another."""

    cluster: Cluster
    feeds: Feeds
    trader: Trader
    rounds: int = 0

    def _wallet(self, chain: ChainId) -> BatchSender:
        anvil = self.cluster.chains[chain]
        return BatchSender(anvil.rpc, chain, self.trader.secret)

    async def prepare(self) -> None:
        """Set the stop loss, and give the owner its dollars."""
        cluster, venue = self.cluster, venue_chain(self.cluster)
        hub, amount = cluster.spec.chain(cluster.spec.hub), MAX_ROUNDS * DEPOSIT
        token = hub.tokens[0].address
        mint = transaction("DevToken", token, "mint", self.trader.owner, amount)
        await cluster.wallets[hub.id].send(mint)
        await self._wallet(hub.id).send(
            transaction("DevToken", token, "approve", hub.vault, amount)
        )
        stop = Trigger(0, Side.BELOW, self.feeds.prices[MARKET] * (PPM - STOP_PPM) // PPM)
        call = BatchCall(venue.contract("Perps"), triggers.set_call(0, stop), gas=GAS)
        await self._wallet(venue.id).send(call)

    async def lend_and_withdraw(self, upgraded: trio.Event) -> None:
        """Ask for the next loan and withdrawal as soon as the last are paid, until an event."""
        cluster, owner, venue = self.cluster, self.trader.owner, venue_chain(self.cluster)
        hub = cluster.spec.chain(cluster.spec.hub)
        token, house = hub.tokens[0].address, venue.contract("House")

        async def is_paid(account: bytes) -> bool:
            left = await view(cluster.hub.rpc, "Vault", hub.vault, "balance_of", account, token)
            return bool(left == REST)

        while not upgraded.is_set() and self.rounds < MAX_ROUNDS:
            index = self.rounds = self.rounds + 1
            request = index, token, WITHDRAWAL, owner
            await self._wallet(hub.id).send(
                transaction("Vault", hub.vault, "deposit", index, token, DEPOSIT, gas=GAS),
                transaction("Vault", hub.vault, "request_withdraw", *request, gas=GAS),
            )
            await self._wallet(venue.id).send(transaction("House", house, "lend", index, LOAN))
            paid = partial(is_paid, cluster.spec.account(owner, index))
            await until(f"the payment of loan and withdrawal {index}", paid, ROUND_S)

    async def finish(self, announce: Announce) -> dict[str, Any]:
        """Let the stop fire, wait for every loan's shares, and return the report's figures."""
        cluster, venue = self.cluster, venue_chain(self.cluster)
        announce("the price reaches a stop loss that was set before the upgrade")
        await self.feeds.move(MARKET, -2 * STOP_PPM)

        async def is_closed() -> bool:
            rpc, terms = cluster.chains[venue.id].rpc, (self.trader.account, symbol(MARKET))
            return not (await view(rpc, "Perps", venue.contract("Perps"), "position", *terms))[0]

        await until("the stop's fill", is_closed, 120)
        for index in range(1, self.rounds + 1):
            await until(f"the shares of loan {index}", partial(self._has_shares, index), 60)
        # The payout of the close's fee would otherwise change balances during the later steps.
        await until("the payment of the stop's loss", self._is_settled, 90)
        served = {"loans": self.rounds, "withdrawals": self.rounds, "stops": 1}
        return {"requests_in_flight": served}

    async def _is_settled(self) -> bool:
        """Return whether the final state has neither the position nor a debt worth a transfer."""
        path = f"/account?id=0x{self.trader.account.hex()}"
        answer = await get_json("127.0.0.1", self.cluster.keepers[0].http_port, path)
        if not isinstance(answer, dict) or "legs" not in answer:
            return False
        least = self.cluster.parameters.clearing.transfer_minimum
        legs = (leg for leg in answer["legs"] if leg["kind"] == "perp")
        return not any(int(leg["size"]) or int(leg["quote_uusd"]) <= -least for leg in legs)

    async def _has_shares(self, index: int) -> bool:
        """Return whether an account's shares are worth its loan, within 1 %."""
        account = self.cluster.spec.account(self.trader.owner, index)
        path = f"/account?id=0x{account.hex()}&full=1"
        answer = await get_json("127.0.0.1", self.cluster.keepers[0].http_port, path)
        loans = answer.get("loans", ()) if isinstance(answer, dict) else ()
        return any(abs(int(loan["yours_uusd"]) - LOAN) <= LOAN // 100 for loan in loans)
