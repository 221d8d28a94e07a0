"""Track this keeper's bridge transfers: poll them all, store their state changes, and report.

    executor's tasks ─▶ receipts ─▶ the bridges' send events ──┐
    latest heads ─▶ balances, stages ──────────────────────────┼─▶ observation ─▶ advance ─▶ disk
    finalized blocks ─▶ logs that prove the delivery ──────────┘

Balances and stages are read at the same blocks, so funds never count both as held and as in
transit. An unreachable chain yields no update and does not affect the others.

A shipment's stage is its progress at the bridge. A task here is the executor's record of one
transaction. An `AttestedBridge` requires the sender to deliver a signed proof.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

import structlog
import trio

from keeper.bridges.port import AttestedBridge, Bridge, BridgeRead, Stage, Transfer
from keeper.bridges.reader import ChainFaults, read_all, read_heads
from keeper.bridges.shipment_store import ShipmentStore
from keeper.bridges.shipment_times import DELIVERY_MS, delay_reason, with_times
from keeper.bridges.shipments import (
    NO_OBSERVATION,
    ChainAsset,
    Shipment,
    ShipmentObservation,
    ShipmentState,
    advance,
    balance_changes,
    transfer_of,
)
from keeper.bridges.tracking import TrackedTransfer, stage_of
from keeper.chain.port import BlockRef, Call, Chain, IncompleteReceipts, Level, Receipt
from keeper.common.abi import balance_of
from keeper.common.condition import Remedy
from keeper.common.errors import RemoteFault
from keeper.common.json_object import Json
from keeper.common.metrics import Metrics
from keeper.common.pending_work import SEND_S, PendingWork
from keeper.common.units import ChainId, symbol_text
from keeper.network.objects import ShipmentRow
from keeper.network.runners.routing import inventory
from keeper.network.runners.routing.deliveries import ShipmentDeliveries
from keeper.network.runners.routing.delivery_proofs import DeliveryProofs
from keeper.network.runners.routing.final_stages import FinalStages
from keeper.settings.sections import RoutingLimits
from keeper.transactions.executor import Executor
from keeper.transactions.ledger import LedgerTask
from keeper.transactions.request import TaskState
from keeper.transactions.reservations import Reservation, TokenUse

log = structlog.get_logger(__name__)

GRACE_MS = 10_000
"""A shipment without a task this long after its decision counts as never sent. The executor stores
it within milliseconds, even if the sender was cancelled.
"""
MAX_STATUS_ROWS = 20
"""Shipments in the status."""


@dataclass(frozen=True, slots=True)
class PollResult:
    """The result of one poll.

    Args:
        heads, finals: the latest and the latest finalized block of each responding chain.
        balances: of own tokens at the heads.
        observations: of open shipments, by id.
        faults: why a chain could not be read.
    """

    heads: Mapping[ChainId, BlockRef]
    finals: Mapping[ChainId, BlockRef]
    balances: Mapping[ChainAsset, int]
    observations: Mapping[bytes, ShipmentObservation]
    faults: Mapping[ChainId, RemoteFault]


@dataclass(frozen=True, slots=True)
class _MinedShipment:
    """The executor's task and the origin's receipt for the transaction that moves the funds."""

    task: LedgerTask | None
    receipt: Receipt | None


class ShipmentTracker:
    """All shipments of this keeper and their states.

    Args:
        executor: holds their tasks.
        chains: all chains of the network.
        bridges: the configured bridges.
        account: the sender and receiver.
        limits: define when a shipment is late, and how long ended ones count.
        store: stores the shipments.
        tokens: the token address for each own chain and asset.
        metrics: the metrics registry.
    """

    def __init__(
        self,
        executor: Executor,
        chains: Mapping[ChainId, Chain],
        bridges: Sequence[Bridge],
        account: bytes,
        limits: RoutingLimits,
        store: ShipmentStore,
        tokens: Mapping[ChainAsset, bytes],
        metrics: Metrics,
    ) -> None:
        self._executor, self._chains, self._account = executor, chains, account
        self._limits, self._store, self._tokens = limits, store, tokens
        self._bridges = {
            (bridge.address(crossing), crossing): bridge
            for bridge in bridges
            for crossing in bridge.crossings()
        }
        self._shipments = {shipment.id: shipment for shipment in store.all()}
        executor.reservations.register(TokenUse.TRANSFER, self._reservations)
        self._deliveries = ShipmentDeliveries(executor, chains)
        self._tracked: dict[bytes, TrackedTransfer] = {}
        self._sending: set[bytes] = set()
        self._started_ms = 0
        self._written_off = False
        self._effects: dict[bytes, tuple[int, int]] | None = None
        self._proofs = DeliveryProofs(chains, account)
        self._final_stages = FinalStages()
        self._faults: ChainFaults = {}
        self._errors: dict[bytes, str] = {}
        self._ended = metrics.counter(
            "keeper_shipments_total", "Own transfers over bridges by how they ended.", ("state",)
        )
        self._open = metrics.gauge("keeper_shipments_open", "Own transfers in transit.")
        self._late = metrics.gauge(
            "keeper_shipments_late",
            "Own transfers that are overdue or inconsistent.",
        )

    @property
    def shipments(self) -> tuple[Shipment, ...]:
        """The stored shipments, in the order of their decisions."""
        return tuple(self._shipments.values())

    async def begin(self, shipment: Shipment) -> None:
        """Store a shipment. This must happen before any of its transactions is sent."""
        self._shipments[shipment.id] = shipment  # it is reserved while it is written
        try:
            await trio.to_thread.run_sync(self._store.put, shipment)
        except BaseException:
            del self._shipments[shipment.id]
            raise
        self._sending.add(shipment.id)

    def mark_submitted(self, shipment: Shipment) -> None:
        """Record that sending has finished, so that the executor's task now decides its state."""
        self._sending.discard(shipment.id)

    def _reservations(self, chain: ChainId) -> list[Reservation]:
        """Return the rows of the shipments that have not left their origin."""
        return [
            self._reservation(shipment)
            for shipment in self._shipments.values()
            if shipment.open and shipment.left_ms == 0 and shipment.crossing.origin == chain
        ]

    def _reservation(self, shipment: Shipment) -> Reservation:
        return Reservation(shipment.id, self._tokens.get(shipment.origin, b""), shipment.amount)

    def known_problem(self, bridge: Bridge) -> str:
        """Return a late or inconsistent transfer as a reason to avoid a bridge, or an empty text.

        Otherwise a bridge that fails to deliver would keep receiving funds.
        """
        for shipment in self._shipments.values():
            if shipment.open and shipment.warned and self._bridge(shipment) is bridge:
                name = f"bridge transfer {shipment.id.hex()[:16]} over {bridge.name}"
                return f"{name} is overdue or inconsistent"
        return ""

    def balance_changes_since(self, poll: PollResult) -> dict[ChainAsset, int] | None:
        """Return the net change that shipments caused per place since the last call.

        The first call returns None, because changes before this run are unknown.
        """
        before, changes = self._effects, dict[ChainAsset, int]()
        now = {
            shipment.id: balance_changes(
                shipment, poll.observations.get(shipment.id, NO_OBSERVATION)
            )
            for shipment in self._shipments.values()
        }
        self._effects = now
        if before is None:
            return {} if self._written_off else None
        for shipment_id, (debited, credited) in now.items():
            changed = self._shipments[shipment_id]
            (was_debited, was_credited) = before.get(shipment_id, (0, 0))
            changes[changed.origin] = changes.get(changed.origin, 0) + was_debited - debited
            changes[changed.destination] = (
                changes.get(changed.destination, 0) + credited - was_credited
            )
        return changes

    def deliver(self, poll: PollResult, nursery: trio.Nursery) -> None:
        """Start the next step of each shipment that its sender has to deliver."""
        for shipment in self._shipments.values():
            bridge = self._bridge(shipment)
            if shipment.state is not ShipmentState.SENT or bridge is None:
                continue
            if isinstance(bridge, AttestedBridge):
                new = TrackedTransfer(shipment.transfer, attestations=self._store.attestations)
                tracked = self._tracked.setdefault(shipment.id, new)
                stage = poll.observations.get(shipment.id, NO_OBSERVATION).head_stage
                nursery.start_soon(self._deliveries.advance, shipment, tracked, bridge, stage)

    # polling

    async def poll(self, now_ms: int) -> PollResult:
        """Poll all shipments once, and store their changes."""
        self._faults, self._started_ms = {}, self._started_ms or now_ms
        heads = await read_heads(self._chains, self._faults)
        finals = await read_heads(self._chains, self._faults, Level.FINAL)
        open_shipments = [shipment for shipment in self._shipments.values() if shipment.open]
        mined = {shipment.id: await self._mined(shipment) for shipment in open_shipments}
        transfers = {
            shipment.id: self._transfer(shipment, mined[shipment.id].receipt)
            for shipment in open_shipments
        }
        newest, balances = await self._read_at(heads, open_shipments, transfers)
        observations = {}
        for shipment in open_shipments:
            sent, destination = transfers[shipment.id], shipment.crossing.destination
            observation = self._observe(shipment, mined[shipment.id], heads, now_ms)
            stage = newest[shipment.id]
            observation = replace(observation, head_stage=stage)
            if sent is not None and stage in (Stage.ARRIVED, Stage.RETURNED):
                observation = await self._with_outcome(
                    shipment, sent, observation, heads[destination], finals.get(destination), now_ms
                )
            elif stage is Stage.SENT and shipment.arrived_ms and self._is_attested(shipment):
                # After a restart, the arrival cannot be read until the attestation is back.
                observation = replace(observation, head_stage=Stage.ARRIVED)
            observations[shipment.id] = observation
        await self._apply(open_shipments, observations, transfers, now_ms)
        for shipment in open_shipments:
            chain, receipt = shipment.crossing.origin, mined[shipment.id].receipt
            has_left = self._shipments.get(shipment.id, shipment).left_ms > shipment.left_ms == 0
            if has_left and (block := receipt.block if receipt else heads.get(chain)):
                table, row = self._executor.reservations, self._reservation(shipment)
                table.record_payment(TokenUse.TRANSFER, chain, row, block.number)
        return PollResult(heads, finals, balances, observations, self._faults)

    async def _with_outcome(
        self,
        shipment: Shipment,
        transfer: Transfer,
        observation: ShipmentObservation,
        head: BlockRef,
        final: BlockRef | None,
        now_ms: int,
    ) -> ShipmentObservation:
        """Add whether the arrival or expiry that the destination's head shows is final."""
        stage = observation.head_stage
        self._final_stages.record(shipment.id, transfer, stage, head)
        paid = None
        if stage is Stage.ARRIVED:
            paid = await self._is_delivery_proven(shipment, transfer, head, now_ms)
            observation = replace(observation, head_stage=stage if paid else Stage.SENT)
        if final is None:
            return observation
        if paid:
            is_final = await self._is_delivery_proven(shipment, transfer, final, now_ms)
        else:
            try:
                chain = self._chains[final.chain]
                is_final = await self._final_stages.is_final(shipment.id, chain, final)
            except RemoteFault as fault:
                self._faults[final.chain] = fault
                return observation
        return replace(observation, final_stage=stage, paid=paid) if is_final else observation

    async def _mined(self, shipment: Shipment) -> _MinedShipment:
        """Get the executor's task and, until the transfer is known, the origin's receipt."""
        task = await self._executor.find_task(shipment.main_key)
        if shipment.transfer is not None or task is None or not task.attempts:
            return _MinedShipment(task, None)
        hashes = [attempt.hash for attempt in task.attempts if not attempt.cancels]
        try:
            receipts = await self._chains[shipment.crossing.origin].receipts(hashes)
        except RemoteFault as fault:
            receipts = fault.receipts if isinstance(fault, IncompleteReceipts) else ()
            if not any(receipts):
                self._faults[shipment.crossing.origin] = fault
        except KeyError:  # the chain is no longer in the network
            return _MinedShipment(task, None)
        return _MinedShipment(
            task, next((receipt for receipt in receipts if receipt is not None), None)
        )

    def _observe(
        self,
        shipment: Shipment,
        mined: _MinedShipment,
        heads: Mapping[ChainId, BlockRef],
        now_ms: int,
    ) -> ShipmentObservation:
        task, receipt, head = mined.task, mined.receipt, heads.get(shipment.crossing.origin)
        waiting = shipment.id in self._sending or now_ms - shipment.decided_ms < GRACE_MS
        if task is None:
            return ShipmentObservation(planned=waiting)
        done = task.state is TaskState.FINAL and task.outcome.succeeded
        left = receipt is not None and receipt.succeeded
        if left and head is not None and receipt is not None:
            left = receipt.block.number <= head.number
        return ShipmentObservation(
            failed=not task.open and not task.outcome.succeeded,
            succeeded=done,
            left=left,
            receipt=receipt,
        )

    def _transfer(self, shipment: Shipment, receipt: Receipt | None) -> Transfer | None:
        if tracked := self._tracked.get(shipment.id):
            return tracked.transfer
        if (bridge := self._bridge(shipment)) is None:
            return shipment.transfer
        return transfer_of(shipment, bridge, receipt, self._account)

    def _bridge(self, shipment: Shipment) -> Bridge | None:
        return self._bridges.get((shipment.bridge, shipment.crossing))

    def _is_attested(self, shipment: Shipment) -> bool:
        return isinstance(self._bridge(shipment), AttestedBridge)

    async def _read_at(
        self,
        heads: Mapping[ChainId, BlockRef],
        open_shipments: Sequence[Shipment],
        transfers: Mapping[bytes, Transfer | None],
    ) -> tuple[dict[bytes, Stage], dict[ChainAsset, int]]:
        """Return stages and balances at the given blocks, with one batch of reads per chain."""
        places = sorted(self._tokens)
        balance_call = balance_of(self._account)
        reads = [BridgeRead(place[0], Call(self._tokens[place], balance_call)) for place in places]
        queries: list[tuple[Shipment, Bridge, Transfer, int]] = []
        for shipment in open_shipments:
            bridge, transfer = self._bridge(shipment), transfers[shipment.id]
            if bridge is not None and transfer is not None:
                arrival_reads = bridge.arrival_reads(transfer)
                queries.append((shipment, bridge, transfer, len(arrival_reads)))
                reads += arrival_reads
        replies = await read_all(self._chains, reads, heads, self._faults)
        balances = {
            place: int.from_bytes(reply, "big")
            for place, reply in zip(places, replies, strict=False)
            if reply is not None and len(reply) == 32
        }
        stages = {shipment.id: Stage.SENT for shipment in open_shipments}
        replies = replies[len(places) :]
        for queried, bridge, transfer, count in queries:
            own_replies, replies = replies[:count], replies[count:]
            stages[queried.id] = stage_of(bridge, transfer, own_replies) or Stage.SENT
        return stages, balances

    async def _is_delivery_proven(
        self, shipment: Shipment, transfer: Transfer, last: BlockRef, now_ms: int
    ) -> bool | None:
        if (bridge := self._bridge(shipment)) is None:
            return None
        try:
            return await self._proofs.is_proven(shipment, bridge, transfer, last, now_ms)
        except RemoteFault as fault:
            self._faults[last.chain] = fault
            return None

    # state changes

    async def _apply(
        self,
        open_shipments: Sequence[Shipment],
        observations: Mapping[bytes, ShipmentObservation],
        transfers: Mapping[bytes, Transfer | None],
        now_ms: int,
    ) -> None:
        changed = [
            replace(shipment, ended_ms=now_ms)
            for shipment in self._shipments.values()
            if shipment.state is ShipmentState.FORGOTTEN and shipment.ended_ms == 0
        ]
        self._written_off |= bool(changed)  # FORGOTTEN: the operator wrote its funds off
        errors = dict[bytes, str]()
        for shipment in open_shipments:
            seen, is_attested = observations[shipment.id], self._is_attested(shipment)
            advanced = advance(shipment, seen, transfers[shipment.id], now_ms)
            after = with_times(
                advanced, seen.head_stage, now_ms, self._started_ms, is_attested=is_attested
            )
            has_moved = after != advanced
            text = self._delay_reason(after, seen, now_ms)
            if text:
                errors[shipment.id] = text
            if text and not after.warned:
                log.warning("shipment_late", trouble=text, **_log_fields(after))
            # A warning lasts until the shipment's next step, also across a restart.
            after = replace(after, warned=bool(text) or (after.warned and not has_moved))
            if after.state is ShipmentState.ARRIVED:  # the fee may have been below its maximum
                after = replace(after, transfer=self._proofs.delivered(shipment.id))
            if not after.open:
                self._log_end(after)
            if after != shipment:
                changed.append(after)
        if changed:
            await trio.to_thread.run_sync(lambda: self._store.put(*changed))
            self._shipments |= {shipment.id: shipment for shipment in changed}
            self._prune(now_ms)
        self._errors = errors
        self._open.set(sum(shipment.open for shipment in self._shipments.values()))
        self._late.set(len(errors))

    def _delay_reason(
        self, shipment: Shipment, observations: ShipmentObservation, now_ms: int
    ) -> str:
        if (bridge := self._bridge(shipment)) is None:
            untracked = "its bridge is no longer configured, so it is not tracked"
            return untracked if shipment.open else ""
        # An attestation is fetched and delivered only while the keeper runs and reads the chain.
        started_ms = self._started_ms if isinstance(bridge, AttestedBridge) else 0
        if shipment.crossing.destination in self._faults:
            started_ms = now_ms
        text = delay_reason(
            shipment,
            observations,
            now_ms,
            self._limits.late_after,
            advertised_ms=bridge.timing.p95_ms,
            started_ms=started_ms,
        )
        tracked = self._tracked.get(shipment.id)
        return f"{text}; {tracked.delay}" if text and tracked and tracked.delay else text

    def _log_end(self, shipment: Shipment) -> None:
        self._sending.discard(shipment.id)
        self._proofs.forget(shipment.id)
        self._final_stages.forget(shipment.id)
        self._tracked.pop(shipment.id, None)
        self._ended.labels(shipment.state.value).inc()
        emit = log.info if shipment.state is ShipmentState.ARRIVED else log.warning
        emit("shipment", state=shipment.state.value, **_log_fields(shipment))

    def _prune(self, now_ms: int) -> None:
        """Delete shipments that neither the value limit per `window_s` nor lane statistics need."""
        if self._store.prune(now_ms - self._limits.window_s * 1000):
            self._shipments = {shipment.id: shipment for shipment in self._store.all()}

    def pending(self, observations: Mapping[bytes, ShipmentObservation]) -> Iterator[PendingWork]:
        """Yield the shipments that await their delivery, or that are late or inconsistent."""
        for shipment in self._shipments.values():
            expected_s = self._expected_s(shipment, observations.get(shipment.id, NO_OBSERVATION))
            if expected_s is not None:
                tracked = self._tracked.get(shipment.id)
                yield PendingWork(
                    name="bridge transfer",
                    chain=shipment.crossing.origin,
                    id=shipment.id,
                    expected_s=expected_s,
                    cause=self._errors.get(shipment.id) or (tracked.delay if tracked else ""),
                    about=shipment.id,
                    remedy=Remedy("See the keeper's transfers:", "keeper bridge transfers"),
                )

    def _expected_s(self, shipment: Shipment, seen: ShipmentObservation) -> float | None:
        """Return how long a shipment may be pending. None: it waits in time, or for finality."""
        if not (shipment.open and seen.succeeded):
            return None
        is_late, is_attested = shipment.id in self._errors, self._is_attested(shipment)
        if seen.head_stage in (Stage.ARRIVED, Stage.RETURNED):
            return SEND_S if is_late and seen.paid is False else None
        if is_attested and shipment.bridge_until_ms:
            return DELIVERY_MS / 1000
        if not is_late:
            return None
        # Only an attested bridge's time begins when the origin is final. Another's begins again.
        return SEND_S + (0 if is_attested else self._limits.late_after * shipment.p95_ms / 1000)

    def status(self, now_ms: int) -> list[Json[ShipmentRow]]:
        """Return the open shipments and the most recently ended ones."""
        rows = sorted(
            self._shipments.values(), key=lambda shipment: (shipment.open, shipment.decided_ms)
        )[-MAX_STATUS_ROWS:]
        return [
            ShipmentRow(
                shipment=row.id.hex(),
                asset=symbol_text(row.crossing.asset),
                origin=row.crossing.origin,
                destination=row.crossing.destination,
                amount=row.amount,
                why=row.why,
                state=row.state.value,
                age_s=(now_ms - row.decided_ms) // 1000 if row.open else None,
                error=self._errors.get(row.id, ""),
            ).json()
            for row in reversed(rows)
        ]


def _log_fields(shipment: Shipment) -> dict[str, Any]:
    route = inventory.log_fields(shipment.crossing)
    return {"shipment": shipment.id.hex(), **route, "amount": shipment.amount, "why": shipment.why}
