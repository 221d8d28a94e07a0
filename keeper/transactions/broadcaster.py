"""Sign and broadcast a sender's transactions, and store the changes of their tasks."""

from collections.abc import Sequence
from dataclasses import dataclass, replace

import trio

from keeper.chain.port import Chain
from keeper.chain.preflight import RelayingChain
from keeper.chain.rejections import Rejection, rejection_of
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.transactions import admission
from keeper.transactions.fees import FeeOffer, FeeSchedule
from keeper.transactions.group_commit import GroupCommit
from keeper.transactions.ledger import (
    Attempt,
    LedgerTask,
    NonceReleased,
    SignedTransaction,
    StateChange,
)
from keeper.transactions.preparation import PreparedTransaction
from keeper.transactions.progress import SenderProgress
from keeper.transactions.request import TaskState, TransactionRequest
from keeper.transactions.signing.signer import Sender, UnsignedTransaction


@dataclass(frozen=True, slots=True)
class Hints:
    """Data from a task's submitter that the ledger does not store. A restart may safely lose it.

    Args:
        schedule: its fee schedule.
        prepared: the submitter's simulation, which is used once.
        after: the key of the task that must be mined first. Without this hint the task is
            simulated, and is dropped if it depends on a transaction that is not mined yet.
        gas: the gas limit of a task with `after`; 0 to estimate it once that task is mined.
        assumed_nonce: its nonce was not read just now. If the chain refuses it as used, the
            submitter learns that at once, and not when the other transaction is final.
        stake_uusd: that of its request.
        simulated_gas: the gas of the submitter's simulation; 0 if there was none.
    """

    schedule: FeeSchedule
    prepared: PreparedTransaction | None = None
    after: bytes = b""
    gas: int = 0
    assumed_nonce: bool = False
    stake_uusd: int | None = None
    simulated_gas: int = 0


class TaskBroadcaster:
    """Signs and broadcasts for one sender, and remembers the endpoints' answers."""

    def __init__(
        self,
        chain: Chain,
        signer: Sender,
        schedule: FeeSchedule,
        journal: GroupCommit,
        progress: SenderProgress,
        urgent_schedule: FeeSchedule,
    ) -> None:
        self.chain, self.signer, self.schedule = chain, signer, schedule
        self.journal, self.progress, self._urgent_schedule = journal, progress, urgent_schedule
        self.hints: dict[bytes, Hints] = {}
        self.accepted: set[bytes] = set()
        """Transactions whose last broadcast succeeded and that are not mined."""
        self.rejections: dict[bytes, RemoteFault] = {}
        """Unmined transaction → the fault of its last broadcast."""

    @property
    def has_relays(self) -> bool:
        """Whether transactions go to private relays instead of the endpoints."""
        return isinstance(self.chain, RelayingChain) and self.chain.has_relays

    def schedule_for(self, request: TransactionRequest) -> FeeSchedule:
        """Return the fee schedule that a request asks for."""
        schedule = self._urgent_schedule if request.urgent else self.schedule
        races = schedule.races and not request.exclusive  # alone, it needs no high tip
        return replace(schedule, races=races, gas_floor=request.min_gas)

    def hints_of(self, task: LedgerTask) -> Hints:
        """Return a task's hints, or those of its stored request if a restart has lost them."""
        return self.hints.get(task.request.key) or Hints(self.schedule_for(task.request))

    def later_gas(self, task: LedgerTask) -> int:
        """Return the gas limits of the open tasks that depend on this one, if they are known."""
        return sum(hints.gas for hints in self.hints.values() if hints.after == task.request.key)

    def keep_only(self, pending: set[bytes]) -> None:
        """Forget the answers to all but these transactions."""
        self.accepted &= pending
        self.rejections = {key: why for key, why in self.rejections.items() if key in pending}

    async def write_changes(self, *changes: StateChange | NonceReleased) -> None:
        """Store changes in one commit, and report the tasks that they close."""
        for task in await self.journal.write(*changes) if changes else ():
            if not task.open:
                self.hints.pop(task.outcome.key, None)
                self.progress.closed(task.outcome)
            elif task.state is TaskState.MINED and task.outcome.reason is not Reason.PAST_DEADLINE:
                self.progress.mined()

    async def sign(
        self,
        request: TransactionRequest,
        nonce: int,
        offer: FeeOffer,
        gas: int,
        block: int,
        *,
        cancels: bool = False,
    ) -> SignedTransaction:
        """Sign a request, or a self-transfer that cancels it. The caller stores the result."""
        to, data, value = (request.to, request.data, request.value)
        if cancels:
            to, data, value = self.signer.address, b"", 0
        unsigned = UnsignedTransaction(self.chain.id, nonce, to, data, value, gas, offer)
        transaction, raw = await self.signer.signed(unsigned)
        attempt = Attempt(transaction, raw, offer, gas, block, cancels)
        return SignedTransaction(request.key, self.signer.address, nonce, attempt)

    async def send_burst(self, burst: Sequence[tuple[LedgerTask, Attempt]]) -> None:
        """Broadcast new transactions, which are in the order of their nonces.

        A private relay refuses a nonce after a gap, so it gets each after the previous answer.
        """
        async with trio.open_nursery() as nursery:
            for task, attempt in burst:
                if not self.has_relays:
                    nursery.start_soon(self.send, task, attempt, True)
                elif not await self.send(task, attempt, fresh=True):
                    return

    async def send(self, task: LedgerTask, attempt: Attempt, fresh: bool) -> bool:
        """Broadcast a transaction. Return False after a refusal; a later round tries again.

        `fresh` means that the ledger does not list it as sent yet.
        """
        try:
            # A private relay treats a self-transfer as a withdrawal, and does not get it mined.
            if attempt.cancels and isinstance(self.chain, RelayingChain) and self.chain.has_relays:
                await self.chain.submit_publicly(attempt.raw)
            else:
                await self.chain.submit(attempt.raw)
        except RemoteFault as fault:
            self.accepted.discard(attempt.hash)
            if rejection_of(fault.detail) is Rejection.NONCE_USED:
                if not fresh:
                    return True  # it was probably mined just now, which the next round shows
                if not task.attempts and self.hints_of(task).assumed_nonce:
                    # The task stays open until finality, because a reorg can free its nonce.
                    await self.write_changes(
                        StateChange(
                            task.request.key, TaskState.SENT, Reason.NONCE_TAKEN, fault.detail
                        )
                    )
                    return True
            self.rejections[attempt.hash] = fault
            self.progress.obstruct(task, admission.reason_of_failed_broadcast(fault), fault.detail)
            self.progress.refused(fault)
            return False
        self.progress.refusal = ""
        self.rejections.pop(attempt.hash, None)
        self.progress.obstruct(task, None)
        self.accepted.add(attempt.hash)
        if fresh:
            outcome = task.outcome  # why a nonce was released is kept during its cancellation
            await self.write_changes(
                StateChange(
                    outcome.key,
                    TaskState.SENT,
                    outcome.reason,
                    outcome.detail if outcome.reason else "",
                )
            )
        return True
