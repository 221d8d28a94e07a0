"""Check what the agreed state cannot show, before this keeper bids for a deleveraging.

Such a task is awarded only if f + 1 members bid for it
(snapshot/competition/tasks/deleveraging.py), so a bid confirms one of these facts:

    a pool's own close           the venue's feed is near the agreed price (before version 7)
    the other side of a hedge    the awaited awards are executed, in blocks that need not be final

While a chain cannot be read, its awards stay unconfirmed.
"""

from collections.abc import Mapping

import trio

from keeper.chain.index.watcher import Watcher
from keeper.common.failed_attempts import FailedAttempts
from keeper.common.units import PPM, ChainId
from keeper.contracts.records.awards import EXECUTED_TOPIC, closed_size
from keeper.network.duties.used_leaves import LOOKBACK_BLOCKS, MAX_READ_S
from keeper.settings.network import NetworkSpec
from keeper.snapshot.competition.state import AwardState
from keeper.snapshot.competition.tasks.task import LiquidationTask
from keeper.snapshot.older_venues.lagging_feeds import is_near
from keeper.snapshot.types import Snapshot

MIN_CLOSED_PPM = 990_000
"""After a smaller execution, the other side waits until a final block shows its size."""


def is_complete(closed: int, awarded: int) -> bool:
    """Return whether the other side may follow an execution of this size."""
    return closed * PPM >= awarded * MIN_CLOSED_PPM


class DeleveragingChecks:
    """Reads the executions of the awards that a task may await, and the venues' prices."""

    def __init__(self, network: NetworkSpec, watchers: Mapping[ChainId, Watcher]) -> None:
        self._network, self._watchers = network, watchers
        self._awaited: dict[bytes, LiquidationTask] = {}
        self._closed: dict[bytes, int] = {}
        """The closed size of each awaited task whose execution was seen."""
        self._next_block: dict[ChainId, int] = {}
        self._wake = trio.Event()
        self.reads = FailedAttempts("check of a deleveraging")

    def on_state(self, state: AwardState) -> None:
        """Look for the executions of a final view's awards that deleverage a pool."""
        tasks = (award.task for award in state.awards)
        self._awaited = {task.id: task for task in tasks if task.pool == task.target.chain}
        self._closed = {at: size for at, size in self._closed.items() if at in self._awaited}
        chains = {at.target.chain for at in self._awaited.values() if at.id not in self._closed}
        self._next_block = {
            chain: self._next_block.get(chain, max(0, head.number - LOOKBACK_BLOCKS))
            for chain in chains & self._watchers.keys()
            if (head := self._watchers[chain].head) is not None
        }
        if self._next_block:
            self._wake.set()

    def confirms(self, task: LiquidationTask, snapshot: Snapshot) -> bool:
        """Return whether this keeper may bid for a task."""
        target = task.target
        if task.pool != target.chain or self._network.contracts_on(target.chain).award_names_price:
            return all(map(self._is_closed, task.awaits))
        if snapshot.book.is_unhealthy(target.account):
            return True  # this close takes the place of its liquidation
        watcher = self._watchers.get(target.chain)
        agreed = snapshot.state.prices[target.market].price_e8
        return watcher is not None and any(
            seen.market == target.market and is_near(seen.price_e8, agreed)
            for seen in watcher.prices
        )

    def _is_closed(self, task_id: bytes) -> bool:
        task = self._awaited.get(task_id)
        return task is not None and is_complete(self._closed.get(task_id, 0), task.size)

    async def run(self) -> None:
        """Read the newest logs after each view that awaits an execution, until cancelled."""
        while True:
            await self._wake.wait()
            self._wake = trio.Event()
            async with trio.open_nursery() as nursery:
                for chain, first in self._next_block.items():
                    nursery.start_soon(self._read, chain, first)

    async def _read(self, chain: ChainId, first: int) -> None:
        watcher, contract = self._watchers[chain], self._network.chain(chain).contract("Awards")
        with self.reads.attempt(chain), trio.fail_after(MAX_READ_S):
            while contract and (head := watcher.head) is not None and first <= head.number:
                last, logs = await watcher.chain.span([contract], first, head, [EXECUTED_TOPIC])
                for log in logs:
                    if log.topics[1] in self._awaited:
                        self._closed[log.topics[1]] = closed_size(log.data)
                first = self._next_block[chain] = last + 1
