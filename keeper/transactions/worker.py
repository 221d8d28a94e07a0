"""Run the rounds of one sender, the only code that assigns the nonces of its account on its chain.

Logs and metrics call the sender's role `lane`.

    planned_tasks.py   preflight ─▶ sign ─▶ ledger ─▶ broadcast
    signed_tasks.py    receipts and nonce ─▶ `lifecycle.decide` ─▶ ledger ─▶ broadcast

Every transaction is in the ledger before it is broadcast. A restart runs the same code as any other
round: open tasks are looked up on the chain before anything is sent again.
"""

import math
from collections.abc import Container, Mapping, Sequence
from dataclasses import replace

import trio

from keeper.chain.port import BlockRef, Chain, Header
from keeper.chain.rate_limit import Priority, priority
from keeper.chain.reads import head_age
from keeper.common.errors import RemoteFault
from keeper.common.schedule import Schedule
from keeper.transactions.broadcaster import TaskBroadcaster
from keeper.transactions.fees import FeeSchedule
from keeper.transactions.group_commit import GroupCommit
from keeper.transactions.ledger import LedgerTask, TransactionLedger
from keeper.transactions.observer import SenderObserver
from keeper.transactions.planned_tasks import PlannedTasks
from keeper.transactions.preparation import Preparer
from keeper.transactions.progress import ROUND_BACKOFF, SenderMetrics, SenderProgress
from keeper.transactions.request import MIN_TIMESTAMP, SenderRole, TaskState
from keeper.transactions.signed_tasks import SignedTasks
from keeper.transactions.signing.signer import Sender

_MAX_POLL_S, _MAX_FINALITY_POLL_S = 2.0, 60.0
"""Polling slows down while nothing changes. The first limit applies while a transaction is
pending, and the second while all of them only wait for a slow chain's finality.
"""


class SenderWorker:
    """Signs, sends and tracks the transactions of one account on one chain.

    An idle worker makes no RPC calls. `poll_s` is the shortest time between rounds that nothing
    has woken. `journal` writes to the ledger, and commits concurrent changes together.
    `urgent_schedule` replaces `schedule` for urgent requests. Unless `permitted` is None, a
    task whose key it lacks counts as past its deadline, and so is dropped or cancelled.
    """

    def __init__(
        self,
        chain: Chain,
        role: SenderRole,
        signer: Sender,
        schedule: FeeSchedule,
        ledger: TransactionLedger,
        journal: GroupCommit,
        metrics: SenderMetrics,
        poll_s: float,
        urgent_schedule: FeeSchedule | None = None,
    ) -> None:
        self.chain, self.role, self.signer = chain, role, signer
        self.ledger, self.poll_s = ledger, poll_s
        self.permitted: Container[bytes] | None = None
        self.preparer = Preparer(chain, signer.address)
        self.progress = SenderProgress(chain.id, role, signer.address, metrics)
        self._broadcaster = TaskBroadcaster(
            chain, signer, schedule, journal, self.progress, urgent_schedule or schedule
        )
        self._planned = PlannedTasks(self._broadcaster, self.preparer, ledger)
        self._signed = SignedTasks(self._broadcaster)
        self.observer = SenderObserver(chain, signer.address)
        self.hints, self.schedule_for = self._broadcaster.hints, self._broadcaster.schedule_for
        self.wake, self.rounds = trio.Event(), 0
        self._reading: trio.CancelScope | None = None
        self._interrupted, self._busy, self._changed_at = False, True, 0.0
        self._whole_rounds = Schedule(ROUND_BACKOFF)
        self._last_handled: tuple[BlockRef, BlockRef, Mapping[bytes, TaskState]] | None = None
        """The head, final block and task states of the last complete round."""

    def start_new_tasks(self) -> None:
        """Start new tasks now, interrupting reads for older tasks at most every second round."""
        self.wake.set()
        if self._reading is not None and not self._interrupted:
            self._reading.cancel()

    async def run(self) -> None:
        """Work until cancelled."""
        with priority(Priority.EXECUTOR):
            while True:
                self.wake = trio.Event()
                try:
                    await self._round()
                except RemoteFault as fault:
                    self.progress.end_round(fault)
                else:
                    self.progress.end_round(None)
                self.rounds += 1
                with trio.move_on_after(self._poll_delay()):
                    await self.wake.wait()

    def _poll_delay(self) -> float:
        if not self._busy:
            return math.inf
        slow = self._signed.awaits_finality and self.observer.slow_finality
        unchanged_s = trio.current_time() - self._changed_at
        delay_s = min(unchanged_s / 8, _MAX_FINALITY_POLL_S if slow else _MAX_POLL_S)
        return max(self.poll_s, delay_s, self.progress.rounds.retry_s, self._signed.lookups.retry_s)

    async def _open_tasks(self) -> list[LedgerTask]:
        tasks = await trio.to_thread.run_sync(self.ledger.open_tasks, self.chain.id, self.role)
        states = {task.request.key: task.state for task in tasks}
        if states != self.progress.states:
            self.progress.set_states(states)
            self._changed_at, self._signed.awaits_finality = trio.current_time(), False
        self._busy = bool(tasks)
        return [self._expired_unless_permitted(task) for task in tasks]

    def _expired_unless_permitted(self, task: LedgerTask) -> LedgerTask:
        if self.permitted is None or task.request.key in self.permitted:
            return task
        return replace(task, request=replace(task.request, deadline=MIN_TIMESTAMP))

    def _waits_for_endpoint(self, tasks: Sequence[LedgerTask], head: Header) -> bool:
        """Return whether to end a round because the head is stale and precedes every signing.

        Such a node can show no receipt. Another node behind the same endpoint may, so whole rounds
        still run at growing intervals.
        """
        precedes = all(task.attempts and head.ref.number < task.attempts[0].block for task in tasks)
        stale = head_age(self.chain).stale if precedes else ""
        if stale and not self._whole_rounds.is_due():
            return True
        self._whole_rounds.finish(stale)
        return False

    async def _round(self) -> None:
        tasks = await self._open_tasks()
        if prepared := self._planned.take_prepared(tasks):
            newest = max(prepared.values(), key=lambda transaction: transaction.at)
            await self._planned.start(tasks, newest.state, prepared)
            if not any(task.attempts for task in tasks):
                return
            tasks = await self._open_tasks()
        if not tasks:
            return
        signed = [task for task in tasks if task.attempts]
        with trio.CancelScope() as self._reading:
            head, final = await self.observer.heads()
            now = head.ref, final.ref, self.progress.states
            if now == self._last_handled or self._waits_for_endpoint(tasks, head):
                self._interrupted = False
                return
            observations = await self.observer.observe(
                signed, head, final, self._broadcaster.accepted
            )
        self._interrupted = self._reading.cancelled_caught
        if self._interrupted:
            return
        if cap := self._planned.queued_cap(tasks, head.base_fee):
            observations = [
                (task, replace(one, blocked_cap=max(one.blocked_cap, cap)))
                for task, one in observations
            ]
        await self._signed.advance(observations, head)
        complete = len(signed) == len(tasks)
        if not complete:
            complete = await self._planned.simulate_and_start(await self._open_tasks(), head)
        if self.observer.undecided:  # the other tasks have had their turn
            raise next(iter(self.observer.undecided.values()))
        if any(observation.would_revert for _, observation in observations):
            self.wake.set()  # a nonce that no task has taken may have to be cancelled
        elif complete and not self.progress.has_faulted:
            self._last_handled = now
