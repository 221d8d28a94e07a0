"""Send the transactions of the guard's rescues, deliver transfers, and determine their progress.

    rescue ─▶ executor ─▶ ledger ──────────────────────────────┬─▶ RescueProgress
    transfer ─▶ keeper/bridges/tracking.py ─▶ arrival ─────────┘

Progress is derived again at every reading (the guard's poll of a chain), so a reorg needs no
special handling. The executor sends one transaction per idempotency key, so after a crash the same
rescue is simply executed again.

The executor sends the keeper's transactions. An attestation is a bridge's signed proof that a
transfer left its origin. Only a transfer has a `crossing` (its origin, destination and asset) and a
`departure` (the hash of its origin transaction, once that is final). A rescue's `sends` are its
transactions, of which the last moves the money, and `key(index)` is the idempotency key of one of
them or of a later delivery.
"""

import math
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial

import structlog
import trio

from keeper.bridges.attestation_store import AttestationStore
from keeper.bridges.port import Bridge, BridgeCall, Stage, Transfer
from keeper.bridges.services import Fetch
from keeper.bridges.tracking import StepResult, TrackedTransfer, stage_of
from keeper.chain.gas_estimates import CallKind
from keeper.chain.port import Call, Level, Receipt
from keeper.common.chain_facts import FACTS
from keeper.common.clock import NEVER, Instant
from keeper.common.errors import RemoteFault
from keeper.common.observed import Observed
from keeper.common.units import ChainId, Wei
from keeper.guard.history import MIN_LATE_S, due_s
from keeper.guard.loans.balances import Balances, ChainFunds
from keeper.guard.loans.quotes import RouteQuotes, route_id
from keeper.guard.port import Phase, RescueProgress
from keeper.guard.rescue import Rescue, RescueMethod
from keeper.guard.stored_time import StoredTime
from keeper.transactions.executor import Executor
from keeper.transactions.ledger import LedgerTask
from keeper.transactions.lifecycle import OUT_OF_GAS
from keeper.transactions.request import Mode, SenderRole, Status, TaskState, TransactionRequest
from keeper.transactions.reservations import Reservation, TokenUse
from keeper.venues.reverts import explain_rescue_revert

log = structlog.get_logger(__name__)

LIFETIME_S = 300
"""A transaction that is not mined within this time is cancelled, and the guard decides again."""
_KINDS = {
    RescueMethod.REPAY: CallKind.REPAYMENT,
    RescueMethod.TRANSFER: CallKind.BRIDGE_SEND,
    RescueMethod.UNWIND: CallKind.UNWIND,
}
POLL_S, SLOW_POLL_S = 1.0, 10.0
FIRST_FINALITY_POLL_S = 2.5
"""After a transfer arrives, finality is read once this soon, for chains with fast finality."""
FINALITY_POLL_S = 10.0
STUCK_BLOCKS = 3
STANDBY_S = 8
"""The time in which only the keeper that sent a transfer delivers it, before another one does. It
counts from the last answer without an attestation."""
REREAD_S = 2.0
"""The time that a transfer waits for an origin on which another keeper may have sent one."""
SETTLED_S, SETTLED_BLOCKS = 10, 2
"""A refund or a cancellation that has lasted for both frees the daily limit, as does a revert under
an order, whose contract has its own limit. Finality takes a quarter of an hour on most chains."""
UNSENT_S = 60
"""The time for which a prepared rescue stays reserved, unless it is sent."""
FILL_LEAD_S, MAX_FILL_QUERIES = 20, 20
"""The search for a relayer's fill starts this long before its rescue, and fills take seconds."""
MINED = (TaskState.MINED, TaskState.FINAL)


@dataclass(slots=True)
class _TransferState:
    """What this process knows about a transfer.

    Args:
        sent_by_this_process: only then is the time of its arrival a measurement.
        tracked, block_hash: the transfer with its attestation, and the block in which it left.
        departure: the transaction in which another keeper sent it, once that is known.
        queried: the transfer that the current reading asks about; `execute` may change `tracked`
            while that reading waits for its answer.
        stage, stage_since_block: its stage at the last reading, and the block that first showed it.
        arrived: set by the reading that first shows the arrival.
        arrival_was_polled: the last reading could have shown an arrival.
        attempt: the index of its delivery transaction; earlier ones failed.
        unattested_at: the instant of the last answer without an attestation.
    """

    sent_by_this_process: bool = False
    tracked: TrackedTransfer = field(default_factory=TrackedTransfer)
    block_hash: bytes = b""
    departure: bytes = b""
    queried: Transfer | None = None
    stage: Stage | None = None
    stage_since_block: int = 0
    arrived: trio.Event = field(default_factory=trio.Event)
    arrival_was_polled: bool = False
    attempt: int = 0
    unattested_at: Instant = NEVER


class RescueTracker:
    """Executes and follows the rescues on EVM chains. `role` is the account that sends them."""

    def __init__(
        self,
        executor: Executor,
        balances: Balances,
        routes: RouteQuotes,
        fetch: Fetch,
        role: SenderRole = SenderRole.SETTLEMENT,
        attestations: AttestationStore | None = None,
    ) -> None:
        self._executor, self._balances, self._routes = executor, balances, routes
        self._clock, self._fetch, self._role = balances.clock, fetch, role
        self._attestations = attestations
        self._transfer_states: dict[bytes, _TransferState] = {}
        self._refusals: dict[bytes, str] = {}
        self._send_errors: dict[bytes, str] = {}
        self._began: dict[bytes, StoredTime] = {}
        self._reverted_at: dict[bytes, Instant] = {}
        self._approvals: dict[tuple[str, bytes], bytes] = {}
        """By reserve and spender, the `Rescue.approval` that is in force."""
        self._exhausted: dict[tuple[ChainId, str], int] = {}
        """By chain and source id, the highest gas limit that a transaction has used up."""
        self._final_blocks = {
            chain: Observed(partial(self._read_final_block, chain), clock=self._clock)
            for chain in balances.chains
        }
        self._reserved: dict[bytes, tuple[ChainId, Reservation, float]] = {}
        """The rescues that no reading shows as paid, each with the end of its reservation."""
        balances.reservations.register(TokenUse.RESCUE, self._reservations)

    def reserve(self, rescue: Rescue, seconds: float = UNSENT_S) -> None:
        """Keep the account's other users from the keeper's own funds that a rescue takes."""
        is_own = rescue.token and rescue.sends and not rescue.order
        if is_own and self._executor.mode is Mode.LIVE:
            row = Reservation(rescue.id, rescue.token, rescue.units or rescue.amount + rescue.fee)
            now = self._clock.now()
            self._reserved = {key: one for key, one in self._reserved.items() if now < one[2]}
            self._reserved[rescue.id] = rescue.sends[-1].chain, row, now + seconds

    def _reservations(self, chain: ChainId) -> list[Reservation]:
        rows, now = self._reserved.values(), self._clock.now()
        return [row for at, row, until in rows if at == chain and now < until]

    def _update_reservation(self, progress: RescueProgress, entry: LedgerTask | None) -> None:
        if not progress.debited and progress.phase not in (Phase.FAILED, Phase.REVERTED):
            self.reserve(progress.rescue, math.inf)
        elif (held := self._reserved.pop(progress.rescue.id, None)) and progress.debited and entry:
            chain, row, _ = held
            table = self._balances.reservations
            table.record_payment(TokenUse.RESCUE, chain, row, entry.outcome.block)

    async def ledger_entry(self, rescue: Rescue) -> LedgerTask | None:
        """Return the ledger's entry for the transaction that moves the money."""
        # The ledger may have dropped the entry of a transfer whose departure is final.
        if rescue.departure or rescue.foreign:
            return None
        return await self._executor.find_task(rescue.key(len(rescue.sends) - 1))

    async def repayment_receipt(self, rescue: Rescue) -> Receipt | None:
        """Return the receipt of the transaction that applied a rescue, or raise `RemoteFault`."""
        if rescue.crossing is None:
            entry = await self.ledger_entry(rescue)
            chain = self._balances.chains[rescue.sends[-1].chain]
            return await chain.receipt(entry.outcome.transaction) if entry else None
        bridge = self._bridge(rescue)
        state = self._transfer_states.get(rescue.id)
        if not (bridge and state and (transfer := state.tracked.transfer)):
            return None
        chain = self._balances.chains[rescue.crossing.destination]
        head = (await chain.head()).ref
        age_s = self._clock.unix_s() - rescue.began_s + FILL_LEAD_S
        first = max(
            head.number - (FACTS[chain.id].blocks_in(age_s) if chain.id in FACTS else age_s), 0
        )
        for _ in range(MAX_FILL_QUERIES):
            if first > head.number:
                break
            end, logs = await chain.span(bridge.delivery_contracts(transfer), first, head)
            if delivery := bridge.delivery(transfer, logs):
                return await chain.receipt(delivery.transaction)
            first = end + 1
        return None

    async def execute(self, rescue: Rescue) -> None:
        """Send a rescue; for a transfer, go on until the guard closes it and cancels this call.

        Raises:
            RemoteFault: nothing was sent, because the chain cannot be reached.
        """
        self.reserve(rescue)
        if rescue.sends and rescue.approval in (b"", rescue.id):
            self._approvals[_spender(rescue)] = rescue.approval
        is_sent = rescue.departure or rescue.foreign
        is_new = not is_sent and await self.ledger_entry(rescue) is None
        state = self._transfer_state(rescue) if rescue.crossing is not None else None
        if is_new and self._executor.mode is Mode.LIVE:
            if state is not None:
                state.sent_by_this_process = self._age_s(rescue) < SLOW_POLL_S
            try:
                await self._send(rescue)
            except RemoteFault as fault:
                self._send_errors[rescue.id] = str(fault)
                raise
        while state is not None:
            try:
                await self._advance(rescue, state)
            except RemoteFault as fault:
                state.tracked.delay = str(fault)
            # READY: attested, but not delivered yet.
            waiting = state.stage in (None, Stage.SENT, Stage.READY)
            is_on_time = self._age_s(rescue) <= due_s(rescue) - rescue.began_s
            with trio.move_on_after(POLL_S if waiting and is_on_time else SLOW_POLL_S):
                await state.arrived.wait()
                state.arrived = trio.Event()
                await trio.sleep(FIRST_FINALITY_POLL_S)

    async def _send(self, rescue: Rescue) -> None:
        if rescue.sends[-1].chain not in self._balances.chains:
            raise ValueError(f"keeper.toml has no endpoint of chain {rescue.sends[-1].chain}")
        # An order's gas depends on its vault and its route, so it updates no estimate.
        last, kind = len(rescue.sends) - 1, None if rescue.order else _KINDS[rescue.method]
        requests = [
            _request(rescue, index, call, kind if index == last else None, self._role)
            for index, call in enumerate(rescue.sends)
        ]
        if exhausted := self._exhausted.get((rescue.chain, rescue.source)):
            need = self._balances.gas_need(rescue.chain, 2 * exhausted, rescue.sends[-1].value)
            requests[-1] = replace(requests[-1], min_gas=need.affordable(rescue.fee_cap))
        outcomes = await self._executor.submit_together(requests, wait_for_finality=False)
        if rescue.number and not outcomes[-1].succeeded:
            await self.read_origin(rescue.chain)
        refused = [outcome for outcome in outcomes if outcome.status is Status.REFUSED]
        if refused:
            self._refusals[rescue.id] = (
                explain_rescue_revert(refused[0].detail) or "the simulation failed"
            )

    async def read_origin(self, chain: ChainId) -> None:
        """Read a chain now, because another keeper may have used a bridge order there."""
        # After a fault, the orders on that chain are unusable, with the cause.
        with trio.move_on_after(REREAD_S), suppress(RemoteFault):
            await self._balances.read(chain)

    def _transfer_state(self, rescue: Rescue) -> _TransferState:
        tracked = TrackedTransfer(attestations=self._attestations)
        new = _TransferState(tracked=tracked, attempt=len(rescue.sends))
        return self._transfer_states.setdefault(rescue.id, new)

    def _age_s(self, rescue: Rescue) -> float:
        began = self._began.setdefault(rescue.id, StoredTime(rescue.began_s, self._clock))
        return began.certain_age_s

    def _bridge(self, rescue: Rescue) -> Bridge | None:
        assert rescue.crossing is not None
        route = self._routes.by_id.get(route_id(rescue.bridge, rescue.crossing))
        return None if route is None else route.bridge

    async def _advance(self, rescue: Rescue, state: _TransferState) -> None:
        """Take the next step of a transfer: find it, fetch its attestation, or deliver it."""
        assert rescue.crossing is not None
        bridge = self._bridge(rescue)
        if bridge is None:
            state.tracked.delay = "its bridge or one of its chains is no longer in keeper.toml"
            return
        if state.stage in (Stage.ARRIVED, Stage.RETURNED):  # RETURNED: expired, to be refunded
            await self._final_blocks[rescue.crossing.destination].refresh(FINALITY_POLL_S)
            return
        await self._find_transfer(rescue, bridge, state)
        is_left = state.stage is Stage.READY and self._clock.age_s(state.unattested_at) >= STANDBY_S
        # After a restart, the delivery waits one step, so that a reading can show an earlier one.
        ready = (
            self._executor.mode is Mode.LIVE
            and (state.sent_by_this_process or state.tracked.attested is not None)
            and (is_left or not rescue.foreign)
            and await self._needs_delivery(rescue, state)
        )
        send = partial(self._deliver, rescue, state.attempt)
        result = await state.tracked.advance(bridge, send, ready=ready, fetch=self._fetch)
        if state.tracked.sent is not None and state.tracked.attested is None:
            state.unattested_at = self._clock.now()
        if result is StepResult.RENEWING:  # the delivery failed; a new attestation was requested
            log.warning("guard_proof_ran_out", rescue=rescue.id.hex())

    async def _find_transfer(self, rescue: Rescue, bridge: Bridge, state: _TransferState) -> None:
        """Read the transfer from its receipt, and again if a reorg moved the transaction."""
        assert rescue.crossing is not None
        entry = await self.ledger_entry(rescue)
        if entry is not None and not (entry.state in MINED and entry.outcome.succeeded):
            return
        if state.tracked.sent and (entry is None or entry.outcome.block_hash == state.block_hash):
            return
        departure = rescue.departure or state.departure
        transaction = departure if entry is None else entry.outcome.transaction
        if not transaction:
            return
        receipt = await self._balances.chains[rescue.crossing.origin].receipt(transaction)
        if state.tracked.read_receipt(bridge, rescue.crossing, receipt) and receipt is not None:
            state.block_hash = receipt.block.hash

    async def _needs_delivery(self, rescue: Rescue, state: _TransferState) -> bool:
        """Skip the keys of failed deliveries, and return whether none is pending or succeeded."""
        while (entry := await self._executor.find_task(rescue.key(state.attempt))) is not None:
            if not had_no_effect(entry):
                return False
            state.attempt += 1
        return True

    async def _deliver(self, rescue: Rescue, attempt: int, call: BridgeCall) -> str | None:
        delivery = rescue.changed(
            deadline=self.deadline(call.chain),
            fee_cap=self._balances.to_wei(call.chain, rescue.amount),
        )
        request = _request(delivery, attempt, call, CallKind.BRIDGE_DELIVERY, self._role)
        outcome = await self._executor.submit(request, wait_for_finality=False)
        log.info("guard_delivery", rescue=rescue.id.hex(), status=outcome.status.value)
        return None if outcome.succeeded else outcome.detail

    async def _read_final_block(self, chain: ChainId) -> int:
        return (await self._balances.chains[chain].head(Level.FINAL)).ref.number

    def deadline(self, chain: ChainId) -> int:
        """Return the deadline of a new transaction, by the chain's own clock."""
        funds = self._balances.funds[chain]
        age = self._clock.age_s(funds.read_at) if funds.read_at > NEVER else 0
        return funds.timestamp + int(age) + LIFETIME_S

    def arrival_reads(self, rescue: Rescue) -> list[Call]:
        """Return the view calls on the destination that show a transfer's stage."""
        state = self._transfer_states.get(rescue.id)
        bridge = self._bridge(rescue) if state is not None else None
        if state is None or state.tracked.transfer is None or bridge is None:
            return []
        state.queried = state.tracked.transfer
        return [read.call for read in bridge.arrival_reads(state.queried)]

    def progress(
        self, rescue: Rescue, entry: LedgerTask | None, funds: ChainFunds, arrival: Sequence[bytes]
    ) -> RescueProgress:
        """Return a rescue's progress. APPLIED and REVERTED become DONE and FAILED at finality.

        APPLIED means that the reading shows the rescue's effect, and REVERTED that it had none.
        An `entry` is `open` while its state can still change.

        Args:
            rescue: an open one.
            entry: its transaction in the ledger.
            funds: the balances on the position's chain, at the block `funds.number`.
            arrival: the outputs of `arrival_reads` in that reading.
        """
        chain = rescue.chain
        origin = funds if rescue.crossing is None else self._balances.funds.get(chain, ChainFunds())
        if rescue.departure or rescue.foreign:
            self._transfer_state(rescue).departure = rescue.departure
            progress = self._transfer_progress(rescue, funds, arrival, debited=True)
        elif entry is None:
            refusal = self._refusals.get(rescue.id)
            if refusal is None and origin.timestamp > rescue.deadline + LIFETIME_S:
                refusal = "it was not sent before its deadline"
            error = self._send_errors.get(rescue.id, "")
            rescue = rescue.changed(refused=True) if refusal else rescue
            progress = RescueProgress(
                rescue, Phase.FAILED if refusal else Phase.SENDING, detail=refusal or error,
                blocked=bool(error) or self._is_stuck(rescue),
            )  # fmt: skip
        elif had_no_effect(entry) and self._awaits_reading(rescue, entry, origin):
            self._balances.poll_faster()
            progress = RescueProgress(rescue, Phase.SENDING, blocked=self._is_stuck(rescue))
        elif had_no_effect(entry):
            cause = explain_rescue_revert(entry.outcome.detail)
            cause = cause or f"the transaction was {entry.outcome.status.value}"
            if cause == OUT_OF_GAS:
                key = chain, rescue.source
                self._exhausted[key] = max(self._exhausted.get(key, 0), entry.attempts[-1].gas)
            progress = RescueProgress(
                rescue, Phase.REVERTED if entry.open else Phase.FAILED, detail=cause
            )
        elif entry.state not in MINED:
            obstacle = self._obstacle(rescue, range(len(rescue.sends)))
            waits = f"its transaction is not {'signed' if entry.nonce is None else 'mined'} yet"
            blocked = bool(obstacle) or self._is_stuck(rescue)
            progress = RescueProgress(
                rescue, Phase.SENDING, detail=obstacle or waits, blocked=blocked
            )
        elif rescue.crossing is not None:
            debited = entry.outcome.block <= origin.number
            if not debited:
                self._balances.poll_faster()
            elif entry.state is TaskState.FINAL:
                rescue = rescue.changed(departure=entry.outcome.transaction)
            progress = self._transfer_progress(rescue, funds, arrival, debited=debited)
        elif entry.outcome.block > funds.number:
            progress = RescueProgress(rescue, Phase.SENDING)
        else:
            phase = Phase.DONE if entry.state is TaskState.FINAL else Phase.APPLIED
            progress = RescueProgress(rescue, phase, True, "0x" + entry.outcome.transaction.hex())
        self._update_reservation(progress, entry)
        if progress.phase in (Phase.DONE, Phase.FAILED):
            self.forget(rescue)
        if progress.phase is Phase.REVERTED:
            if entry and entry.outcome.status is Status.REVERTED and not rescue.order:
                in_force = self._approvals.get(_spender(rescue))
                return replace(progress, retryable=bool(in_force) and in_force == rescue.approval)
            return replace(progress, settled=self._has_settled(rescue))
        self._reverted_at.pop(rescue.id, None)
        return progress

    def _awaits_reading(self, rescue: Rescue, entry: LedgerTask, origin: ChainFunds) -> bool:
        """Return whether an order's revert waits for a reading of its block.

        Only that shows whether another keeper has used the order first. A transfer waits for a
        short time only, because it keeps the guard from using funds on other chains.
        """
        is_late = rescue.method is RescueMethod.TRANSFER and self._is_stuck(rescue)
        return bool(rescue.order) and entry.outcome.block > origin.number and not is_late

    def drop_approval(self, approval: bytes) -> None:
        """Note that an approval is not in force, so that no retry counts on it."""
        self._approvals = {key: one for key, one in self._approvals.items() if one != approval}

    def forget(self, rescue: Rescue) -> None:
        """Drop what is known about a rescue that has ended."""
        for known in (
            self._transfer_states, self._refusals, self._send_errors, self._began,
            self._reverted_at, self._reserved,
        ):  # fmt: skip
            known.pop(rescue.id, None)

    def _has_settled(self, rescue: Rescue) -> bool:
        """Note that a rescue is REVERTED, and return whether it has been so for long enough."""
        now, crossing = self._clock.now(), rescue.crossing
        chains = (crossing.origin, crossing.destination) if crossing else (rescue.sends[-1].chain,)
        block_s = max((FACTS[chain].block_s for chain in chains if chain in FACTS), default=0)
        since = self._reverted_at.setdefault(rescue.id, now)
        return now - since >= max(SETTLED_S, SETTLED_BLOCKS * block_s)

    def _is_stuck(self, rescue: Rescue) -> bool:
        """Return whether a rescue's transactions should have been mined by now."""
        facts = FACTS.get(rescue.sends[-1].chain)
        allowed_s = max(MIN_LATE_S, STUCK_BLOCKS * facts.block_s if facts else 0)
        return self._age_s(rescue) > allowed_s

    def _obstacle(self, rescue: Rescue, indexes: Iterable[int]) -> str:
        """Return why one of a rescue's transactions is not on its way into a block, if so."""
        obstacles = (self._executor.obstacle(rescue.key(index)) for index in indexes)
        return next((obstacle.detail for obstacle in obstacles if obstacle), "")

    def _transfer_progress(
        self, rescue: Rescue, funds: ChainFunds, arrival: Sequence[bytes], *, debited: bool
    ) -> RescueProgress:
        assert rescue.crossing is not None
        state, crossing = self._transfer_state(rescue), rescue.crossing
        bridge, transfer = self._bridge(rescue), state.tracked.transfer
        if (
            bridge is None
            or transfer is None
            or transfer != state.queried
            or (stage := stage_of(bridge, transfer, arrival)) is None
        ):
            state.arrival_was_polled = False
            phase = Phase.APPLIED if rescue.delivered else Phase.IN_TRANSIT
            return RescueProgress(rescue, phase, debited, state.tracked.delay)
        if stage is not state.stage:
            state.stage, state.stage_since_block = stage, funds.number
            if stage is Stage.ARRIVED:
                state.arrived.set()
        if stage is Stage.ARRIVED and not rescue.delivered:
            balance = funds.tokens.get(bridge.tokens(crossing)[1], transfer.amount)
            # A delivery should raise the balance, unless it repays the debt or goes to the owner.
            expected = state.arrival_was_polled and not (rescue.repays_on_arrival or rescue.order)
            rescue = rescue.changed(
                delivered=True,
                arrived_s=self._clock.unix_s() if state.sent_by_this_process else 0,
                missing=expected and balance < transfer.amount,
            )
        state.arrival_was_polled = True
        # The stage has held since a block that is final now, so no archive state is needed.
        final = (self._final_blocks[crossing.destination].value or 0) >= state.stage_since_block
        if stage is Stage.ARRIVED:
            phase = Phase.DONE if final and rescue.departure else Phase.APPLIED
            return RescueProgress(rescue, phase, debited, "0x" + rescue.departure.hex())
        if stage is Stage.RETURNED:
            cause = "no relayer filled it, and the bridge refunds it on its origin within hours"
            phase = Phase.FAILED if final else Phase.REVERTED
            return RescueProgress(rescue.changed(returned=True), phase, debited, cause)
        obstacle = self._obstacle(rescue, [state.attempt])  # of its delivery
        return RescueProgress(
            rescue, Phase.IN_TRANSIT, debited, obstacle or state.tracked.delay, bool(obstacle)
        )


def _spender(rescue: Rescue) -> tuple[str, bytes]:
    return rescue.reserve, rescue.sends[-1].to


def had_no_effect(entry: LedgerTask) -> bool:
    """Return whether a transaction reverted, was dropped, or released its nonce to another one."""
    return (
        entry.state in MINED or not entry.open or entry.released
    ) and not entry.outcome.succeeded


def _request(
    rescue: Rescue, index: int, call: BridgeCall, kind: CallKind | None, role: SenderRole
) -> TransactionRequest:
    return TransactionRequest(
        key=rescue.key(index), chain=call.chain, role=role, to=call.to,
        data=call.data, deadline=rescue.deadline, fee_cap=Wei(rescue.fee_cap), value=call.value,
        why=rescue.why, kind=kind, bridge=rescue.bridge if rescue.crossing else b"", urgent=True,
    )  # fmt: skip
