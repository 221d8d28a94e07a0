"""Record why a sender's tasks make no progress, for the status, the log and the metrics."""

import math
import re
from collections.abc import Mapping

import structlog
import trio

from keeper.chain.port import Fees
from keeper.common.errors import RemoteFault
from keeper.common.metrics import Metrics
from keeper.common.reasons import Reason
from keeper.common.schedule import Backoff, Schedule
from keeper.common.units import ChainId
from keeper.transactions import admission
from keeper.transactions.ledger import LedgerTask
from keeper.transactions.preparation import STALL_S
from keeper.transactions.request import Obstacle, SenderRole, TaskOutcome, TaskState

log = structlog.get_logger(__name__)

ROUND_BACKOFF = Backoff(0, 10, share=1)
"""A failed round, a lost transaction, or a signed task that is too expensive is tried again at
doubling intervals."""
_SUCCESSOR_S = 2 * STALL_S
"""A task that gets stuck this soon after a stuck one has expired continues that one's time."""


class SenderMetrics:
    """The metrics of all senders."""

    def __init__(self, metrics: Metrics) -> None:
        self.closed = metrics.counter(
            "keeper_transactions_closed_total",
            "Transaction requests, by outcome.",
            ("lane", "status"),
        )
        self.faults = metrics.counter(
            "keeper_lane_faults_total",
            "Chain errors that interrupted a sending account.",
            ("reason",),
        )


class SenderProgress:
    """The faults of one sender, and the obstacles of its tasks."""

    def __init__(
        self, chain: ChainId, role: SenderRole, address: bytes, metrics: SenderMetrics
    ) -> None:
        self._chain, self._role, self._address, self.metrics = chain, role, address, metrics
        self.states: Mapping[bytes, TaskState] = {}
        """The state of each open task."""
        self.overdue: set[bytes] = set()
        """The tasks whose transactions several blocks have not included."""
        self.has_faulted = False
        self.rounds = Schedule(ROUND_BACKOFF)
        """A round with any fault counts as failed. `failure` is the newest fault."""
        self.refusal = ""
        """The cause of failed broadcasts since the last accepted one, with its numbers removed."""
        self._is_unread = False
        """Whether a fault has interrupted the reads of the last round."""
        self._obstacles: dict[bytes, Obstacle] = {}
        self._stuck: dict[bytes, tuple[float, str]] = {}
        """Task → since when it has been overdue or has had an obstacle, and the newest cause."""
        self._expired_at, self._expired_stuck_s = -math.inf, 0.0
        """When a stuck task last expired, and for how long it was stuck."""

    @property
    def obstacles(self) -> dict[bytes, Obstacle]:
        """Return the obstacle of each task that is not on its way into a block, by its key."""
        unread = Obstacle(self._chain, Reason.ENDPOINT_DOWN, self.rounds.failure)
        return {
            key: self._obstacles.get(key, unread)
            for key, state in self.states.items()
            if state is not TaskState.MINED and (self._is_unread or key in self._obstacles)
        }

    @property
    def stall(self) -> str:
        """Return why this sender's transactions have not been mined for too long, or nothing."""
        if not self._stuck:
            return ""
        since, cause = min(self._stuck.values())
        return cause if trio.current_time() - since >= STALL_S else ""

    def set_states(self, states: Mapping[bytes, TaskState]) -> None:
        """Record the open tasks, and forget the obstacles of all others."""
        self.states = states
        self._obstacles = {key: why for key, why in self._obstacles.items() if key in states}

    def end_round(self, read_fault: RemoteFault | None) -> None:
        """Record the end of a round, with the fault that interrupted it, if any."""
        self._is_unread = read_fault is not None
        if read_fault is not None:
            self.fault(read_fault)
        if self.has_faulted:
            self.rounds.fail(self.rounds.failure)
        else:
            self.rounds.succeed()
        self.has_faulted = False
        self._update_stuck()

    def _update_stuck(self) -> None:
        """Record the tasks that make no progress. Waiting for a fee below the cap is intended."""
        now, obstacles, stuck = trio.current_time(), self.obstacles, {}
        earlier_s = self._expired_stuck_s if now - self._expired_at <= _SUCCESSOR_S else 0.0
        for key in obstacles.keys() | (self.overdue & self.states.keys()):
            obstacle = obstacles.get(key)
            if obstacle is None or obstacle.reason is not Reason.OVER_CAP:
                cause = obstacle and obstacle.detail
                since = self._stuck[key][0] if key in self._stuck else now - earlier_s
                stuck[key] = since, cause or "a transaction was accepted, but no block includes it"
        self._stuck = stuck

    def expired(self, key: bytes) -> None:
        """Record that a task has missed its deadline, which may be shorter than `STALL_S`."""
        if key in self._stuck:
            self._expired_at = trio.current_time()
            self._expired_stuck_s = self._expired_at - self._stuck[key][0]

    def mined(self) -> None:
        """Record that a task's own transaction is mined, so that expired tasks no longer count."""
        self._expired_stuck_s = 0.0

    def fault(self, fault: RemoteFault) -> None:
        """Count every fault, and log it unless it repeats the previous one."""
        self.metrics.faults.labels(fault.reason.value).inc()
        repeats = _cause(self.rounds.failure) == _cause(str(fault))
        self.rounds.failure, self.has_faulted = str(fault), True
        if not repeats:
            log.warning("lane_waits", chain=self._chain, lane=self._role.value, error=str(fault))

    def refused(self, fault: RemoteFault) -> None:
        """Count a failed broadcast, and log its cause once. A lack of gas can last for days."""
        cause = _cause(str(fault))
        if cause == self.refusal:
            self.rounds.failure = str(fault)
        self.refusal = cause
        self.fault(fault)
        if not self._stuck:  # the round may wait for more unanswered broadcasts before it ends
            self._update_stuck()

    def obstruct(self, task: LedgerTask, reason: Reason | None, detail: str = "") -> None:
        """Set or clear a task's obstacle."""
        if reason is None:
            self._obstacles.pop(task.request.key, None)
        else:
            self._obstacles[task.request.key] = Obstacle(self._chain, reason, detail)

    def too_expensive(self, task: LedgerTask, reason: Reason, market: Fees) -> None:
        """Record that the fee is too high for a task, and log a lack of gas when it begins."""
        before = self._obstacles.get(task.request.key)
        detail = admission.describe(reason, self._chain, self._address, market)
        if reason is Reason.NO_GAS and (before is None or before.reason is not reason):
            log.warning("lane_waits", chain=self._chain, lane=self._role.value, error=detail)
        self.obstruct(task, reason, detail)

    def closed(self, outcome: TaskOutcome) -> None:
        """Count and log the outcome of a task."""
        if outcome.reason is Reason.PAST_DEADLINE:
            self.expired(outcome.key)
        self.metrics.closed.labels(self._role.value, outcome.status.value).inc()
        log.info(
            "task_closed",
            task=outcome.key.hex(),
            chain=self._chain,
            lane=self._role.value,
            status=outcome.status.value,
            reason=outcome.reason.value if outcome.reason else None,
            transaction=outcome.transaction.hex(),
            fee_wei=outcome.fee,
        )


def _cause(error: str) -> str:
    """Return an error without its numbers and hashes, which change from block to block."""
    return re.sub(r"0x\w+|\d+", "", error)
