"""Follow the orders that a policy sent before its runner started, so that it repeats none.

    the executor's stored task ─▶ mined ─▶ filled or cancelled ─▶ included in a snapshot

A runner starts with each run of the keeper and with each epoch. A snapshot lacks a fill until that
is final, so the policy would otherwise see the reason for the order again.
"""

from collections.abc import Mapping
from dataclasses import dataclass

import trio

from keeper.chain.port import Chain
from keeper.common.failed_attempts import FailedAttempts
from keeper.common.units import ChainId
from keeper.contracts import selector
from keeper.network.runners.orders import OrderOutcome, wait_for_order
from keeper.settings.network import NetworkSpec
from keeper.snapshot.derive import Snapshot
from keeper.transactions.executor import Executor
from keeper.transactions.profiles import TransactionProfile

MAX_AGE_S = 3_600
"""An order whose deadline precedes the first cut by more is not followed, which bounds the search
of the logs. Keepers fill or cancel an order within minutes."""


@dataclass(slots=True)
class EarlierOrder:
    """One stored order. `outcome` is None while it may be unmined or unfilled."""

    account: bytes
    chain: ChainId
    market: bytes
    outcome: OrderOutcome | None = None

    def is_included(self, snapshot: Snapshot) -> bool:
        """Return whether a snapshot has all that the order has traded."""
        if self.outcome is None:
            return False
        return self.outcome.traded == 0 or self.outcome.block <= snapshot.cut[self.chain].number


class EarlierOrders:
    """The earlier orders of the policy that a profile names. `attempts` gets the failed reads."""

    def __init__(
        self,
        network: NetworkSpec,
        owner: bytes,
        executor: Executor,
        profile: TransactionProfile,
        chains: Mapping[ChainId, Chain],
        attempts: FailedAttempts,
    ) -> None:
        self._network = network
        self._owner = owner
        self._executor = executor
        self._profile = profile
        self._chains = chains
        self._attempts = attempts
        self._orders: dict[bytes, EarlierOrder] | None = None

    def beyond(self, snapshot: Snapshot, nursery: trio.Nursery) -> list[EarlierOrder]:
        """Return the orders that a snapshot may lack. The first call must precede any new order."""
        if self._orders is None:
            self._orders = self._stored(snapshot)
            for key, order in self._orders.items():
                nursery.start_soon(self._follow, key, order)
        return [order for order in self._orders.values() if not order.is_included(snapshot)]

    def _stored(self, snapshot: Snapshot) -> dict[bytes, EarlierOrder]:
        orders, policy = {}, self._profile.policy
        for chain, cut in snapshot.cut.items():
            calls = self._executor.policy_calls(chain, policy, cut.timestamp - MAX_AGE_S)
            for key, data in calls.items():
                if data.startswith(selector("Perps", "order")):
                    index, market = int.from_bytes(data[4:36]), data[36:68]
                    account = self._network.account(self._owner, index)
                    orders[key] = EarlierOrder(account, chain, market)
        return orders

    async def _follow(self, key: bytes, order: EarlierOrder) -> None:
        placed = await self._executor.wait(key, wait_for_finality=False)
        venue = self._network.chain(order.chain).contract("Perps")
        if venue is None or not placed.succeeded:
            order.outcome = OrderOutcome(placed.block, placed.failure, traded=0)
            return
        chain = self._chains[order.chain]
        order.outcome = await wait_for_order(
            self._executor, self._profile, chain, venue, order.account, placed, self._attempts
        )
        self._attempts.finish(order.chain)
