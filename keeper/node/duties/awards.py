"""Execute the awards that rank this keeper: one transaction per task, in its rank's window.

    open award, own rank i ─▶ sealed? ─▶ head ≥ start of own window ─▶ intent (key = task, rank)

    rank 0   [start, start + exclusive)
    rank i   from start + exclusive + (i − 1) · step to the award's end, if still unexecuted

The call names this keeper's own margin account, and the contract checks the sender, so another
account cannot reuse the calldata.
"""

import math
from collections.abc import Awaitable, Callable, Mapping

import structlog
import trio

from keeper.chain.index.watcher import Watcher
from keeper.common.errors import RemoteFault
from keeper.common.metrics import Metrics
from keeper.common.units import ChainId
from keeper.contracts.calls import execute
from keeper.node.duties.authorization import Authorizations, named
from keeper.settings.network import NetworkSpec
from keeper.snapshot.competition.state import AwardState, OpenAward
from keeper.snapshot.seals import SealedView
from keeper.transactions.executor import Executor
from keeper.transactions.profiles import EXECUTE
from keeper.transactions.request import TaskOutcome

log = structlog.get_logger(__name__)

LOOK_S = 0.25
"""The poll interval for new heads while an award waits for its window."""


def window_start(award: OpenAward, rank: int) -> int:
    """Return the start of a rank's window, on its chain's clock."""
    if rank == 0:
        return award.start
    return award.start + award.exclusive + (rank - 1) * award.step


def window_end(award: OpenAward, rank: int) -> int:
    """Return the end of a rank's window."""
    if rank == 0:
        return award.start + award.exclusive - 1
    return award.last


class AwardRunner:
    """Executes this keeper's awards of one epoch."""

    def __init__(
        self,
        network: NetworkSpec,
        authorizations: Authorizations,
        executor: Executor,
        watchers: Mapping[ChainId, Watcher],
        address: bytes,
        metrics: Metrics,
        told: Callable[[OpenAward, int, TaskOutcome], Awaitable[None]],
    ) -> None:
        self._authorizations, self._executor = authorizations, executor
        self._watchers, self._address = watchers, address
        self._clock = network.clock
        self._account, self._on_outcome = network.account(address), told
        self._open: dict[bytes, tuple[OpenAward, int]] = {}
        self._tried: set[bytes] = set()
        self._wake = trio.Event()
        self._ended = metrics.counter(
            "keeper_awards_executed_total", "Awards this keeper tried, by rank.", ("rank", "status")
        )

    def on_state(self, state: AwardState) -> None:
        """Take the open awards of a final view."""
        self._open = {
            award.task.id: (award, award.ranks.index(self._address))
            for award in state.awards
            if self._address in award.ranks
        }
        self._tried &= set(self._open)
        self.poke()

    def poke(self) -> None:
        """Check again now, because a seal or a block has arrived."""
        self._wake.set()

    async def run(self) -> None:
        """Execute due awards until cancelled."""
        async with trio.open_nursery() as nursery:
            while True:
                self._wake = trio.Event()
                for task, (award, rank) in list(self._open.items()):
                    if task not in self._tried and self._due(award, rank):
                        self._tried.add(task)
                        nursery.start_soon(self._execute, award, rank)
                with trio.move_on_after(LOOK_S if self._open else math.inf):
                    await self._wake.wait()

    def _due(self, award: OpenAward, rank: int) -> bool:
        watcher = self._watchers[award.task.target.chain]
        head = watcher.head
        if head is None or self._clock(head.number, watcher.time) < window_start(award, rank):
            return False
        return self._view(award) is not None

    def _view(self, award: OpenAward) -> SealedView | None:
        return self._authorizations.deciding(award.task.target.chain, award.leaf, award.task.view)

    async def _execute(self, award: OpenAward, rank: int) -> None:
        view = self._view(award)
        if view is None:
            return
        certified = view.certify(award.leaf)
        call = execute(
            certified.decision, certified.seal, certified.proof, award.task.size, self._account
        )
        intent = EXECUTE.intent(
            named(award.task.id + bytes([rank]), view),
            call,
            window_end(award, rank),
            f"execute award of rank {rank}",
        )
        try:
            await self._authorizations.prepare(certified.decision, view, intent.deadline)
            outcome = await self._executor.submit(intent)
        except RemoteFault as fault:
            log.warning("award_failed", rank=rank, error=str(fault))
            self._tried.discard(award.task.id)
            return
        self._ended.labels(str(rank), outcome.status.value).inc()
        await self._on_outcome(award, rank, outcome)
        log.info("award_run", rank=rank, status=outcome.status.value, detail=outcome.detail)
