"""Execute the awards that rank this keeper: each in its rank's window.

Contracts accept it once it is sealed, that is, threshold-signed by the committee.

    open award, own rank i ─▶ sealed? ─▶ head ≥ start of own window ─▶ request (key = task, rank)

    rank 0   [start, start + exclusive)
    rank i   from start + exclusive + (i − 1) · step to the award's end, if still unexecuted

A winner whose transaction was not mined in its window tries once more, until the award's end. The
contract still accepts it, and the position would otherwise stay open if no other keeper executes.
That is a new request, so that it is simulated again and is not made for a voided award.

An award is skipped once a finalized view has voided it because the account is healthy again. The
winner can then no longer be slashed, and an execution would race with the transaction that voids
the award, so that one of them would revert.

The call names this keeper's own margin account, and the contract checks the sender, so another
account cannot reuse the calldata.

A sending account has at most `MAX_IN_FLIGHT` unmined transactions. Further awards wait here, where
the most pressing one is chosen next: those that this keeper has won, because a missed window costs
its bond.

`exclusive` is the length of the winner's window, and `step` the delay between later ranks.
"""

import math
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import replace

import structlog
import trio

from keeper.chain.index.watcher import Watcher
from keeper.common.errors import RemoteFault
from keeper.common.metrics import Metrics
from keeper.common.reasons import Reason
from keeper.common.units import ChainId
from keeper.contracts.calls import execute
from keeper.network.duties.authorization import Authorizations, submission_id
from keeper.network.duties.relayer import ALREADY_DONE
from keeper.settings.network import NetworkSpec
from keeper.snapshot.competition.state import AwardState, OpenAward
from keeper.snapshot.seals import SealedView
from keeper.transactions.executor import Executor
from keeper.transactions.lifecycle import MAX_IN_FLIGHT
from keeper.transactions.profiles import LIQUIDATION_PROFILE
from keeper.transactions.request import Status, TaskOutcome

log = structlog.get_logger(__name__)

POLL_S = 0.25
"""The poll interval for new heads while an award waits for its window."""
RETRY_S = 1.0
"""The pause after a simulation that reverted. The cause may pass, like an old price or an endpoint
that lags, and giving up would cost the winner its bond.
"""
_REVERSIBLE_STATUSES = (Status.SUCCEEDED, Status.REVERTED, Status.SUPERSEDED)
"""Outcomes that can still change until their block is final."""
_UNEXECUTED_STATUSES = (Status.DROPPED, Status.SUPERSEDED)
"""Outcomes of a stored request whose call was not mined."""


def window_start(award: OpenAward, rank: int) -> int:
    """Return the start of a rank's window, in seconds (in blocks for older contracts)."""
    if rank == 0:
        return award.start
    return award.start + award.exclusive + (rank - 1) * award.step


def window_end(award: OpenAward, rank: int) -> int:
    """Return the end of a rank's window."""
    if rank == 0:
        return award.start + award.exclusive - 1
    return award.last


def _retry_until(award: OpenAward, rank: int, revert: str) -> int:
    """Return until when a simulation that reverted is repeated, or 0 if it is not."""
    if rank:
        return award.last if revert.endswith(("too early", "not your turn")) else 0
    return window_end(award, rank) if revert.endswith(ALREADY_DONE) else award.last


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
        on_outcome: Callable[[OpenAward, int, TaskOutcome], Awaitable[None]],
    ) -> None:
        self._authorizations, self._executor = authorizations, executor
        self._watchers, self._address = watchers, address
        self._clock = network.clock
        self._account, self._on_outcome = network.account(address), on_outcome
        self._open: dict[bytes, tuple[OpenAward, int]] = {}
        self._tried: set[bytes] = set()
        self._unmined = Counter[ChainId]()
        self._wake = trio.Event()
        self._ended = metrics.counter(
            "keeper_awards_executed_total",
            "Awards this keeper tried to execute; rank 0 is the auction's winner.",
            ("rank", "status"),
        )

    def on_state(self, state: AwardState) -> None:
        """Store the open awards of a final view that rank this keeper."""
        ranked = [
            (award, award.ranks.index(self._address))
            for award in state.awards
            if self._address in award.ranks and not award.void_until
        ]
        ranked.sort(key=lambda entry: (entry[1], entry[0].start))
        self._open = {award.task.id: (award, rank) for award, rank in ranked}
        self._tried &= set(self._open)
        self.wake()

    def wake(self) -> None:
        """Check again now, because a seal or a block has arrived."""
        self._wake.set()

    async def run(self) -> None:
        """Execute due awards until cancelled."""
        self._tried.clear()  # after a restart, resubmit the attempts that were cancelled
        async with trio.open_nursery() as nursery:
            while True:
                self._wake = trio.Event()
                for task, (award, rank) in list(self._open.items()):
                    chain = award.task.target.chain
                    waits = task in self._tried or self._unmined[chain] >= MAX_IN_FLIGHT
                    if not waits and self._due(award, rank):
                        self._tried.add(task)
                        self._unmined[chain] += 1
                        nursery.start_soon(self._execute, award, rank)
                with trio.move_on_after(POLL_S if self._open else math.inf):
                    await self._wake.wait()

    def _due(self, award: OpenAward, rank: int) -> bool:
        return self._now(award) >= window_start(award, rank) and self._view(award) is not None

    def _now(self, award: OpenAward) -> int:
        """Return the time on the clock of an award's chain, or -1 while it has no head."""
        watcher = self._watchers[award.task.target.chain]
        return -1 if watcher.head is None else self._clock(watcher.head.number, watcher.time)

    def _view(self, award: OpenAward) -> SealedView | None:
        return self._authorizations.view_for_leaf(
            award.task.target.chain, award.leaf, award.task.view
        )

    async def _execute(self, award: OpenAward, rank: int) -> None:
        try:
            outcome = await self._submit(award, rank)
            is_unexecuted = outcome is not None and outcome.status in _UNEXECUTED_STATUSES
            if rank == 0 and is_unexecuted and award.task.id in self._open:
                outcome = await self._submit(award, rank, is_late=True)
        except RemoteFault as fault:
            log.warning("award_failed", rank=rank, error=str(fault))
            self._tried.discard(award.task.id)
            return
        finally:
            self._unmined[award.task.target.chain] -= 1
        self.wake()
        if outcome is None:
            return
        if (outcome.status, outcome.reason) == (Status.REFUSED, Reason.REVERTED) and (
            until := _retry_until(award, rank, outcome.detail)
        ):
            await trio.sleep(RETRY_S)
            if award.task.id in self._open and self._now(award) < until:
                log.debug("award_retried", detail=outcome.detail)
                self._tried.discard(award.task.id)
                return
        if outcome.status in _REVERSIBLE_STATUSES:
            outcome = await self._executor.wait(outcome.key)
        self._ended.labels(str(rank), outcome.status.value).inc()
        await self._on_outcome(award, rank, outcome)
        log.info("award_run", rank=rank, status=outcome.status.value, detail=outcome.detail)

    async def _submit(
        self, award: OpenAward, rank: int, *, is_late: bool = False
    ) -> TaskOutcome | None:
        """Return the outcome as soon as the transaction is mined; None without a sealed view."""
        view = self._view(award)
        if view is None:
            return None
        proven = view.prove(award.leaf)
        call = execute(proven.decision, proven.seal, proven.proof, award.task.size, self._account)
        request = LIQUIDATION_PROFILE.earning(award.task.bonus).request(
            submission_id(award.task.id + bytes([rank]) + (b"late" if is_late else b""), view),
            call,
            award.last if is_late else window_end(award, rank),
            f"execute award of rank {rank}",
        )
        # A chain that does not accept the seal first needs the root, proven by the view's votes.
        await self._authorizations.store_root_if_needed(proven.decision, view, request.deadline)
        # `exclusive`: other keepers wait for their windows, so the place in the block is irrelevant
        return await self._executor.submit(
            replace(request, exclusive=True), wait_for_finality=False
        )
