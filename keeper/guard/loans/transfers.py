"""Follow the rescues that cross a bridge: find each transfer, deliver it, and read its arrival.

An attestation is a bridge's signed proof that a transfer left its origin. A rescue's `crossing` is
its origin, destination and asset, and its `departure` is the hash of its origin transaction, once
that is final. `keeper/bridges/tracking.py` has the steps that the guard shares with routing.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial

import structlog
import trio

from keeper.bridges.attestation_store import AttestationStore
from keeper.bridges.port import Bridge, BridgeCall, Stage, Transfer
from keeper.bridges.services import Fetch
from keeper.bridges.tracking import StepResult, TrackedTransfer, stage_of
from keeper.chain.gas_estimates import CallKind
from keeper.chain.port import Call, Level, Receipt
from keeper.common.chains.facts import FACTS
from keeper.common.errors import RemoteFault
from keeper.common.observed import Observed
from keeper.common.timing.clock import NEVER, Instant
from keeper.common.units import ChainId
from keeper.guard.history import due_s
from keeper.guard.loans.quotes import RouteQuotes, route_id
from keeper.guard.loans.tasks import MINED, RescueTasks, had_no_effect
from keeper.guard.port import Phase, RescueProgress
from keeper.guard.rescue import Rescue
from keeper.transactions.executor import Executor
from keeper.transactions.request import Mode
from keeper.venues.loans.balances import Balances, ChainFunds

log = structlog.get_logger(__name__)

POLL_S, SLOW_POLL_S = 1.0, 10.0
FIRST_FINALITY_POLL_S = 2.5
"""After a transfer arrives, finality is read once this soon, for chains with fast finality."""
FINALITY_POLL_S = 10.0
STANDBY_S = 8
"""The time in which only the keeper that sent a transfer delivers it, before another one does. It
counts from the last answer without an attestation."""
FILL_LEAD_S, MAX_FILL_QUERIES = 20, 20
"""The search for a relayer's fill starts this long before its rescue, and fills take seconds."""


@dataclass(slots=True)
class TransferState:
    """What this process knows about a transfer.

    Args:
        sent_by_this_process: only then is the time of its arrival a measurement.
        tracked, block_hash: the transfer with its attestation, and the block in which it left.
        departure: the transaction in which another keeper sent it, once that is known.
        queried: the transfer that the current reading asks about; `follow` may change `tracked`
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


class RescueTransfers:
    """The transfers of the open rescues. `tasks` belongs to the same executor."""

    def __init__(
        self,
        executor: Executor,
        tasks: RescueTasks,
        balances: Balances,
        routes: RouteQuotes,
        fetch: Fetch,
        attestations: AttestationStore | None,
    ) -> None:
        self._executor, self._tasks, self._balances = executor, tasks, balances
        self._routes, self._fetch, self._clock = routes, fetch, balances.clock
        self._attestations = attestations
        self._states: dict[bytes, TransferState] = {}
        self._final_blocks = {
            chain: Observed(partial(self._read_final_block, chain), clock=self._clock)
            for chain in balances.chains
        }

    def state_of(self, rescue: Rescue) -> TransferState:
        """Return what is known about a transfer, from now on until `forget`."""
        tracked = TrackedTransfer(attestations=self._attestations)
        new = TransferState(tracked=tracked, attempt=len(rescue.sends))
        return self._states.setdefault(rescue.id, new)

    def forget(self, rescue: Rescue) -> None:
        """Drop what is known about a rescue that has ended."""
        self._states.pop(rescue.id, None)

    async def follow(self, rescue: Rescue, state: TransferState) -> None:
        """Take a transfer's steps until this call is cancelled."""
        while True:
            try:
                await self._advance(rescue, state)
            except RemoteFault as fault:
                state.tracked.delay = str(fault)
            # READY: attested, but not delivered yet.
            waiting = state.stage in (None, Stage.SENT, Stage.READY)
            is_on_time = self._tasks.age_s(rescue) <= due_s(rescue) - rescue.began_s
            with trio.move_on_after(POLL_S if waiting and is_on_time else SLOW_POLL_S):
                await state.arrived.wait()
                state.arrived = trio.Event()
                await trio.sleep(FIRST_FINALITY_POLL_S)

    async def delivery_receipt(self, rescue: Rescue) -> Receipt | None:
        """Return the receipt of a transfer's delivery, or raise `RemoteFault`."""
        assert rescue.crossing is not None
        bridge = self._bridge(rescue)
        state = self._states.get(rescue.id)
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

    def _bridge(self, rescue: Rescue) -> Bridge | None:
        assert rescue.crossing is not None
        route = self._routes.by_id.get(route_id(rescue.bridge, rescue.crossing))
        return None if route is None else route.bridge

    async def _advance(self, rescue: Rescue, state: TransferState) -> None:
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
            self._tasks.executor_for(rescue).mode is Mode.LIVE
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

    async def _find_transfer(self, rescue: Rescue, bridge: Bridge, state: TransferState) -> None:
        """Read the transfer from its receipt, and again if a reorg moved the transaction."""
        assert rescue.crossing is not None
        entry = await self._tasks.ledger_entry(rescue)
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

    async def _needs_delivery(self, rescue: Rescue, state: TransferState) -> bool:
        """Skip the keys of failed deliveries, and return whether none is pending or succeeded."""
        while (entry := await self._executor.find_task(rescue.key(state.attempt))) is not None:
            if not had_no_effect(entry):
                return False
            state.attempt += 1
        return True

    async def _deliver(self, rescue: Rescue, attempt: int, call: BridgeCall) -> str | None:
        delivery = rescue.changed(
            deadline=self._tasks.deadline(call.chain),
            fee_cap=self._balances.to_wei(call.chain, rescue.amount),
        )
        request = self._tasks.request(delivery, attempt, call, CallKind.BRIDGE_DELIVERY)
        outcome = await self._tasks.executor_for(rescue).submit(request, wait_for_finality=False)
        log.info("guard_delivery", rescue=rescue.id.hex(), status=outcome.status.value)
        return None if outcome.succeeded else outcome.detail

    async def _read_final_block(self, chain: ChainId) -> int:
        return (await self._balances.chains[chain].head(Level.FINAL)).ref.number

    def arrival_reads(self, rescue: Rescue) -> list[Call]:
        """Return the view calls on the destination that show a transfer's stage."""
        state = self._states.get(rescue.id)
        bridge = self._bridge(rescue) if state is not None else None
        if state is None or state.tracked.transfer is None or bridge is None:
            return []
        state.queried = state.tracked.transfer
        return [read.call for read in bridge.arrival_reads(state.queried)]

    def progress(
        self, rescue: Rescue, funds: ChainFunds, arrival: Sequence[bytes], *, debited: bool
    ) -> RescueProgress:
        """Return the progress of a transfer that has left. `arrival` answers `arrival_reads`."""
        assert rescue.crossing is not None
        state, crossing = self.state_of(rescue), rescue.crossing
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
            detail = "0x" + rescue.departure.hex() if rescue.departure else ""
            return RescueProgress(rescue, phase, debited, detail)
        if stage is Stage.RETURNED:
            cause = "no relayer filled it, and the bridge refunds it on its origin within hours"
            phase = Phase.FAILED if final else Phase.REVERTED
            return RescueProgress(rescue.changed(returned=True), phase, debited, cause)
        obstacle = self._tasks.obstacle(rescue, [state.attempt])  # of its delivery
        return RescueProgress(
            rescue, Phase.IN_TRANSIT, debited, obstacle or state.tracked.delay, bool(obstacle)
        )
