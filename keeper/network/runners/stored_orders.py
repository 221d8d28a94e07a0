"""Follow a policy's orders until a snapshot includes them, so that the policy repeats none.

    the executor's stored task ─▶ mined ─▶ filled or cancelled ─▶ included in a snapshot

A snapshot lacks a fill until that is final, and a runner starts anew with each restart and epoch.
The task and the snapshot's own count of finished orders decide the last step. That needs no
request, and holds when a reorg moves the order or its fill.
"""

from collections.abc import Mapping
from dataclasses import dataclass

import trio

from keeper.chain.port import Chain
from keeper.common.failed_attempts import FailedAttempts
from keeper.common.units import ChainId
from keeper.contracts import selector
from keeper.contracts.records.events import unsigned
from keeper.contracts.records.perps import FILLED_TOPIC, ORDERED_TOPIC
from keeper.network.runners.orders import POLL_S, wait_for_order
from keeper.settings.network import NetworkSpec
from keeper.snapshot.types import Snapshot
from keeper.transactions.executor import Executor
from keeper.transactions.profiles import TransactionProfile
from keeper.transactions.request import Status, TaskOutcome

MAX_AGE_S = 86_400
"""An order whose deadline precedes the first cut by more is not loaded, which bounds the search of
the logs. Keepers fill or cancel an order within minutes."""


@dataclass(slots=True)
class StoredOrder:
    """One order. `traded` and `number` are those of its `OrderOutcome`, once that is known."""

    account: bytes
    chain: ChainId
    market: bytes
    traded: int | None = None
    number: int = 0


class StoredOrders:
    """The orders of the policy that a profile names. `attempts` gets the failed reads."""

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
        self._is_loaded = False
        self._orders: dict[bytes, StoredOrder] = {}
        self._reads: dict[bytes, trio.CancelScope] = {}

    def add(self, key: bytes, order: StoredOrder) -> None:
        """Also follow an order of this runner, by the key of its task."""
        self._orders[key] = order

    async def beyond(self, snapshot: Snapshot, nursery: trio.Nursery) -> list[StoredOrder]:
        """Return the orders whose trades a snapshot may lack. The first call loads earlier ones."""
        if not self._is_loaded:
            self._load(snapshot)
        failed = set()
        for key, order in list(self._orders.items()):
            task = await self._executor.find_task(key)
            if task is None or not (task.open or task.outcome.succeeded):
                self._forget(key)
            elif not task.outcome.succeeded:
                if task.outcome.status is not Status.RECORDED:  # that means not mined yet
                    failed.add(key)  # this can change until the task is closed
            elif self._is_included(order, task.outcome, snapshot):
                self._forget(key)
            elif order.traded is None and key not in self._reads:
                self._reads[key] = trio.CancelScope()
                nursery.start_soon(self._read_outcome, order, task.outcome, self._reads[key])
        return [one for key, one in self._orders.items() if key not in failed and one.traded != 0]

    def _load(self, snapshot: Snapshot) -> None:
        policy = self._profile.policy
        for chain, cut in snapshot.cut.items():
            calls = self._executor.policy_calls(chain, policy, cut.timestamp - MAX_AGE_S)
            for key, data in calls.items():
                if data.startswith(selector("Perps", "order")):
                    index, market = int.from_bytes(data[4:36]), data[36:68]
                    account = self._network.account(self._owner, index)
                    self.add(key, StoredOrder(account, chain, market))
        self._is_loaded = True

    def _forget(self, key: bytes) -> None:
        del self._orders[key]
        if key in self._reads:
            self._reads.pop(key).cancel()

    def _venue(self, order: StoredOrder) -> bytes:
        return self._network.chain(order.chain).contract("Perps") or b""

    def _is_included(self, order: StoredOrder, placed: TaskOutcome, snapshot: Snapshot) -> bool:
        if snapshot.cache is None or placed.block > snapshot.cut[order.chain].number:
            return False
        table = snapshot.cache.sources.tables[order.chain]
        finished, ordered = (
            unsigned(table.get(self._venue(order), topic, order.account) or b"", 0)
            for topic in (FILLED_TOPIC, ORDERED_TOPIC)
        )
        return finished >= ordered or finished >= order.number > 0

    async def _read_outcome(
        self, order: StoredOrder, placed: TaskOutcome, scope: trio.CancelScope
    ) -> None:
        chain, venue, attempts = self._chains[order.chain], self._venue(order), self._attempts
        with scope:
            while True:
                outcome = await wait_for_order(
                    self._executor, self._profile, chain, venue, order.account, placed, attempts
                )
                if outcome.traded is not None:
                    order.traded, order.number = outcome.traded, outcome.number
                    break
                attempts.finish(order.chain, "the endpoint's logs lack an earlier order's outcome")
                await trio.sleep(POLL_S)
        attempts.finish(order.chain)
