"""One lane at work: its account's nonces have one owner, and every step is on disk first.

    each new head ─▶ receipts ─▶ lanes.decide ─▶ journal, chain          what is signed goes on
                  └▶ planned ─▶ simulate ─▶ journal(signed, raw) ─▶ broadcast ─▶ journal(sent)

A start and a round are the same code: what was open is looked up on the chain, never sent blindly.
"""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

import structlog
import trio

from keeper.chain.port import BlockRef, Call, Chain, Header, Level, Receipt, Simulation
from keeper.common.errors import RemoteFault
from keeper.common.metrics import Metrics
from keeper.common.reasons import Reason
from keeper.common.units import ppm_ceil
from keeper.transactions import fees, lifecycle
from keeper.transactions.fees import FeeOffer, Schedule
from keeper.transactions.group_commit import GroupCommit
from keeper.transactions.ledger import (
    Attempt,
    LedgerTask,
    SignedTransaction,
    StateChange,
    TransactionLedger,
)
from keeper.transactions.request import Intent, SenderRole, TaskState, passed
from keeper.transactions.signer import Envelope, Sender

log = structlog.get_logger(__name__)

_SIMULATIONS = 16
"""Rehearsals at once: as many as an endpoint has connections."""
_LAG_S = 3
"""By so much may lag behind the others who answers next under an endpoint's address."""
_PLAIN_GAS = 21_000
_MOST_GAS = 1 << 24
"""Of one transaction, wherever EIP-7825 is in force; none of ours comes near."""


class SenderTally:
    """What all lanes count."""

    def __init__(self, metrics: Metrics) -> None:
        self.closed = metrics.counter(
            "keeper_transactions_closed_total", "Tasks by how they ended.", ("lane", "status")
        )
        self.faults = metrics.counter(
            "keeper_lane_faults_total", "Rounds of a lane that a chain fault ended.", ("reason",)
        )


@dataclass(slots=True)
class SenderWorker:
    """One account on one chain.

    Args:
        chain: where it acts.
        lane: which one it is.
        signer: the account.
        schedule: how eager it is.
        ledger: where its tasks are read.
        journal: where they are written.
        tally: what is counted.
        poll_s: how often to look when nothing wakes it.
    """

    chain: Chain
    lane: SenderRole
    signer: Sender
    schedule: Schedule
    ledger: TransactionLedger
    journal: GroupCommit
    tally: SenderTally
    poll_s: float
    wake: trio.Event = field(default_factory=trio.Event)
    rounds: int = 0
    busy: bool = True
    """Whether something was open at the last look; if not, only `wake` brings the next."""
    trouble: str = ""
    first: Header | None = None
    seen: tuple[BlockRef, BlockRef, Mapping[bytes, TaskState]] | None = None
    accepted: set[bytes] = field(default_factory=set)
    """Transactions that were taken when they were sent last, and are not mined."""
    used: dict[bytes, Header] = field(default_factory=dict)
    """Task → the head at which its nonce was first found used, by none of its transactions."""

    async def run(self) -> None:
        """Work until cancelled."""
        while True:
            self.wake = trio.Event()
            try:
                await self._round()
                self.trouble = ""
            except RemoteFault as fault:
                self._fault(fault)
            self.rounds += 1
            with trio.move_on_after(self.poll_s if self.busy else math.inf):
                await self.wake.wait()

    def _fault(self, fault: RemoteFault) -> None:
        """Count every fault; warn once until another one or a good round."""
        self.tally.faults.labels(fault.reason.value).inc()
        if self.trouble != str(fault):
            self.trouble = str(fault)
            log.warning("lane_waits", chain=self.chain.id, lane=self.lane.value, error=self.trouble)

    async def _round(self) -> None:
        tasks = await trio.to_thread.run_sync(self.ledger.open_tasks, self.chain.id, self.lane)
        self.busy = bool(tasks)
        if not tasks:
            return
        final = await self.chain.head(Level.FINAL)
        head = await self.chain.head()
        now = head.ref, final.ref, {task.intent.key: task.state for task in tasks}
        if now == self.seen and TaskState.PLANNED not in now[2].values():
            return  # nothing has happened since the last look
        signed = [task for task in tasks if task.attempts]
        await self._advance(signed, head, final)
        planned = [task for task in tasks if not task.attempts]
        if planned:
            waiting = sum(task.state is not TaskState.MINED for task in signed)
            await self._start(planned, lifecycle.MAX_IN_FLIGHT - waiting, head)
        self.seen = now

    # signed tasks ----------------------------------------------------------------------------

    async def _advance(self, tasks: Sequence[LedgerTask], head: Header, final: Header) -> None:
        """Look at every signed task, and do what `lanes.decide` says."""
        if not tasks:
            return
        chain, address = self.chain, self.signer.address
        hashes = [attempt.hash for task in tasks for attempt in task.attempts]
        found = dict(zip(hashes, await chain.receipts(hashes), strict=True))
        receipts = [_receipt(task, found) for task in tasks]
        open_hashes = [
            task.attempts[-1].hash
            for task, receipt in zip(tasks, receipts, strict=True)
            if receipt is None
        ]
        self.accepted.intersection_update(open_hashes)
        known = dict(zip(open_hashes, await chain.known(open_hashes), strict=True))
        nonce = await chain.nonce(address, head.ref)
        used = [
            task.intent.key
            for task, receipt in zip(tasks, receipts, strict=True)
            if receipt is None and (task.nonce or 0) < nonce
        ]
        taken = await self._taken(used, head, final)
        market = fees.cautious(await chain.fees(), head.base_fee)
        for task, receipt in zip(tasks, receipts, strict=True):
            facts = lifecycle.Facts(
                head.ref.number,
                head.timestamp,
                final.ref.number,
                nonce,
                nonce if task.intent.key in taken else 0,
                receipt,
                known.get(task.attempts[-1].hash, False),
                market,
                self._block_ms(head),
                task.attempts[-1].hash in self.accepted,
            )
            await self._act(task, lifecycle.decide(task, facts, self.schedule), head)

    async def _taken(self, used: Sequence[bytes], head: Header, final: Header) -> set[bytes]:
        """Return the tasks whose nonce went to a stranger for good.

        That is so once the block at which it was found used is final, and no receipt has come
        meanwhile. The state of the final block itself is not asked for: a rollup's lies thousands
        of blocks below the head, where many endpoints have none any more.
        """
        self.used = {key: self.used.get(key, head) for key in used}
        due = {
            key: found.ref
            for key, found in self.used.items()
            if found.ref.number <= final.ref.number and found.timestamp + _LAG_S <= head.timestamp
        }
        if not due:
            return set()
        numbers = sorted({ref.number for ref in due.values()})
        stands = {header.ref for header in await self.chain.by_number(numbers)}
        taken = {key for key, ref in due.items() if ref in stands}
        self.used |= dict.fromkeys(due.keys() - taken, head)  # a reorg has replaced that block
        return taken

    async def _act(self, task: LedgerTask, action: lifecycle.Action, head: Header) -> None:
        match action:
            case lifecycle.Wait():
                pass
            case lifecycle.WriteDown(change):
                await self._move(change)
            case lifecycle.Resend(attempt):
                await self._send(task.intent.key, attempt, fresh=task.state is TaskState.SIGNED)
            case lifecycle.Replace(offer, gas):
                await self._sign(task, offer, gas, head)
            case lifecycle.Cancel(offer):
                await self._sign(task, offer, await self._cancel_gas(), head, cancels=True)

    def _block_ms(self, head: Header) -> int:
        """Return the mean time of a block since the first one seen."""
        first = self.first = self.first or head
        blocks = head.ref.number - first.ref.number
        return max(1, 1000 * (head.timestamp - first.timestamp) // blocks) if blocks > 0 else 1000

    async def _cancel_gas(self) -> int:
        """Return what a plain self-transfer needs here: a rollup may charge its data as gas."""
        ran = await self.chain.simulate(Call(self.signer.address, sender=self.signer.address))
        if not ran.ok:
            raise RemoteFault(f"chain {self.chain.id}", Reason.REVERTED, "a plain self-transfer")
        if ran.gas <= _PLAIN_GAS:
            return _PLAIN_GAS
        return ppm_ceil(ran.gas, self.schedule.gas_ppm)

    async def _move(self, change: StateChange) -> None:
        await self.journal.write(change)
        task = await self.journal.task(change.key)
        if task is not None and not task.open:
            self.tally.closed.labels(self.lane.value, task.outcome.status.value).inc()
            self._tell(task)

    def _tell(self, task: LedgerTask) -> None:
        """Log how a task ended, in one line."""
        outcome = task.outcome
        log.info(
            "task_closed",
            task=outcome.key.hex(),
            chain=self.chain.id,
            lane=self.lane.value,
            status=outcome.status.value,
            reason=outcome.reason.value if outcome.reason else None,
            transaction=outcome.transaction.hex(),
            fee_wei=outcome.fee,
        )

    async def _sign(
        self,
        task: LedgerTask,
        offer: FeeOffer,
        gas: int,
        head: Header,
        *,
        cancels: bool = False,
    ) -> None:
        """Sign in place of the last attempt, write it, send it."""
        assert task.nonce is not None, "only a signed task is replaced"
        attempt = await self._attempt(task.intent, task.nonce, offer, gas, head, cancels)
        signed = SignedTransaction(task.intent.key, self.signer.address, task.nonce, attempt)
        await self.journal.write(signed)
        await self._send(task.intent.key, attempt, fresh=True)

    async def _send(self, key: bytes, attempt: Attempt, *, fresh: bool) -> None:
        """Broadcast; a refusal stays in the story, and the next round looks again."""
        try:
            await self.chain.submit(attempt.raw)
        except RemoteFault as fault:
            self.accepted.discard(attempt.hash)
            self._fault(fault)
            return
        self.accepted.add(attempt.hash)
        if fresh:
            await self._move(StateChange(key, TaskState.SENT))

    # starting planned tasks ------------------------------------------------------------------

    async def _start(self, planned: Sequence[LedgerTask], room: int, head: Header) -> None:
        """Give nonces to planned tasks that still make sense, in order, then send them."""
        market = fees.cautious(await self.chain.fees(), head.base_fee)
        opening = fees.first(self.schedule, market)
        ran = await self._simulations([task.intent for task in planned[: max(room, 0)]])
        nonce = max(
            await self.chain.nonce(self.signer.address, head.ref),
            self.ledger.next_nonce(self.chain.id, self.signer.address),
        )
        signed: list[SignedTransaction] = []
        for task in planned:
            intent = task.intent
            simulation = ran.get(intent.key)
            gas = 0 if simulation is None else ppm_ceil(simulation.gas, self.schedule.gas_ppm)
            gas = min(gas, head.gas_limit, _MOST_GAS)  # an estimate is a hint, these are agreed
            offer = fees.within(opening, gas, intent.fee_cap, market) if gas else None
            refusal = await self._refusal(intent, simulation, offer, head)
            if refusal is not None:
                await self._move(refusal)
            elif offer is not None and gas:
                attempt = await self._attempt(intent, nonce, offer, gas, head, False)
                signed.append(SignedTransaction(intent.key, self.signer.address, nonce, attempt))
                nonce += 1
        if not signed:
            return
        await self.journal.write(*signed)
        async with trio.open_nursery() as nursery:
            for transaction in signed:
                nursery.start_soon(self._send_fresh, transaction)

    async def _send_fresh(self, signed: SignedTransaction) -> None:
        await self._send(signed.key, signed.attempt, fresh=True)

    async def _refusal(
        self,
        intent: Intent,
        simulation: Simulation | None,
        offer: FeeOffer | None,
        head: Header,
    ) -> StateChange | None:
        """Return why a task will never be signed, or None; a high fee may still fall."""
        if passed(intent.deadline, head.ref.number, head.timestamp):
            dear = simulation is not None and simulation.ok and offer is None
            return StateChange(
                intent.key, TaskState.DROPPED, Reason.OVER_CAP if dear else Reason.PAST_DEADLINE
            )
        if simulation is None:
            return None
        effect = intent.effect
        if effect is not None:
            (shown,) = await self.chain.calls([Call(effect.to, effect.data)], head.ref)
            if shown.ok and shown.output == effect.expect:
                return StateChange(
                    intent.key,
                    TaskState.SUPERSEDED,
                    Reason.DUPLICATE,
                    "the effect is there already",
                )
        if not simulation.ok:
            return StateChange(intent.key, TaskState.DROPPED, Reason.REVERTED, simulation.reason)
        return None

    async def _simulations(self, intents: Sequence[Intent]) -> dict[bytes, Simulation]:
        """Return a fresh simulation of each; one that cannot be had now is left out."""
        found: dict[bytes, Simulation] = {}
        limit = trio.CapacityLimiter(_SIMULATIONS)

        async def one(intent: Intent) -> None:
            async with limit:
                try:
                    call = Call(intent.to, intent.data, self.signer.address, intent.value)
                    found[intent.key] = await self.chain.simulate(call)
                except RemoteFault as fault:
                    self.tally.faults.labels(fault.reason.value).inc()

        async with trio.open_nursery() as nursery:
            for intent in intents:
                nursery.start_soon(one, intent)
        return found

    async def _attempt(
        self, intent: Intent, nonce: int, offer: FeeOffer, gas: int, head: Header, cancels: bool
    ) -> Attempt:
        to, data, value = (intent.to, intent.data, intent.value)
        if cancels:
            to, data, value = self.signer.address, b"", 0
        envelope = Envelope(self.chain.id, nonce, to, data, value, gas, offer)
        transaction, raw = await self.signer.signed(envelope)
        return Attempt(transaction, raw, offer, gas, head.ref.number, cancels)


def _receipt(task: LedgerTask, found: Mapping[bytes, Receipt | None]) -> Receipt | None:
    """Return the receipt of whichever attempt is mined."""
    mined = (found[attempt.hash] for attempt in task.attempts)
    return next((receipt for receipt in mined if receipt is not None), None)
