"""Track the keeper's own bridge transfers from the request to a final outcome. Pure.

    WANTED (approved) ──▶ SENT ──▶ ARRIVED               stored states reflect only final blocks,
      │                     └────▶ RETURNED (expired)    so a reorg cannot invalidate them
      ▼
    DROPPED    never submitted, or its transaction ended without moving funds
    FORGOTTEN  written off by the operator, from WANTED or SENT

A shipment is stored before it is sent, and its executor task has a key derived from its ID. After a
crash the task shows the outcome, and a shipment without a task was never sent. Funds are in flight
if they have left but not arrived at the blocks where balances are read, so they count exactly once.
"""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, replace
from enum import StrEnum

from keeper.bridges.port import REFUND_S, Bridge, Crossing, Stage, Transfer
from keeper.bridges.tracking import transfers_in
from keeper.chain.port import Receipt
from keeper.common.hashing import keccak
from keeper.common.schedule import Backoff
from keeper.common.units import ChainId

MAX_PAYLOAD = 16 * 1024
"""The largest payload that is stored. The bridge determines the size; Hyperlane's is 141 bytes."""
AFTER_FAILURES = Backoff(15, 1_920)
"""The pauses after failed shipments. They end within about half an hour, because the cause may
be fixed."""

ChainAsset = tuple[ChainId, bytes]
"""(chain, asset)."""


class ShipmentState(StrEnum):
    """A shipment's state; the module docstring shows the transitions."""

    WANTED = "wanted"
    SENT = "sent"
    ARRIVED = "arrived"
    RETURNED = "returned"
    DROPPED = "dropped"
    FORGOTTEN = "forgotten"


@dataclass(frozen=True, slots=True)
class Shipment:
    """One transfer of the keeper's own funds.

    Args:
        id: 32 bytes.
        task: the policy's ID for it.
        crossing: the asset with its origin and destination chains.
        bridge, verifier: the bridge's address, and the party that secures it.
        amount: the amount sent.
        quoted_out: the amount that should arrive under the bridge's terms.
        value: of the amount in µUSD when it was decided, rounded up.
        decided_ms: Unix time by the node's clock.
        p95_ms: the lane's 95th-percentile latency when it was decided.
        first_block: the destination's newest final block at that time; no delivery can be earlier.
        left_ms: when its transaction was first seen mined, or 0.
        transfer: as the bridge logged it, once that is final.
        ended_ms: when its outcome was first seen, or 0.
        latency_measured: the bridge's time was observed live, so it is a measurement.
        why: the policy's reason, followed by the reason for its outcome.
        warned: it is late or inconsistent, and a warning about that has been issued.
        bridge_from_ms, bridge_until_ms: the bridge's time without the keeper's waits; 0: not yet.
        arrived_ms: when the destination's latest block first showed the arrival, or 0.
    """

    id: bytes
    task: bytes
    crossing: Crossing
    bridge: bytes
    verifier: bytes
    amount: int
    quoted_out: int
    value: int
    decided_ms: int
    p95_ms: int
    first_block: int
    why: str = ""
    state: ShipmentState = ShipmentState.WANTED
    left_ms: int = 0
    transfer: Transfer | None = None
    ended_ms: int = 0
    latency_measured: bool = False
    warned: bool = False
    bridge_from_ms: int = 0
    bridge_until_ms: int = 0
    arrived_ms: int = 0

    @property
    def open(self) -> bool:
        """Return whether the shipment has no final outcome yet."""
        return self.state in (ShipmentState.WANTED, ShipmentState.SENT)

    @property
    def origin(self) -> ChainAsset:
        """Return where it leaves."""
        return self.crossing.origin, self.crossing.asset

    @property
    def destination(self) -> ChainAsset:
        """Return where it arrives."""
        return self.crossing.destination, self.crossing.asset

    @property
    def expected_out(self) -> int:
        """Return the amount expected at the destination. A log cannot raise it above the input."""
        return self.quoted_out if self.transfer is None else min(self.transfer.amount, self.amount)

    def key(self, index: int, last: bool) -> bytes:
        """Return a transaction's idempotency key. The last moves funds, after any approval."""
        return keccak(b"shipment" + self.id + (b"" if last else index.to_bytes(4, "big")))

    @property
    def main_key(self) -> bytes:
        """Return the executor's key of the transaction that moves the funds."""
        return self.key(0, last=True)


@dataclass(frozen=True, slots=True)
class ShipmentObservation:
    """One observation of an open shipment.

    Args:
        planned: the executor has its task, or is about to.
        failed: the task has ended finally, and moved nothing.
        succeeded: the task has ended finally, with success.
        left: the funds are gone from the origin's balance at the head that was read.
        receipt: of its transaction, where it is mined and could be read.
        head_stage: the transfer's progress at the head blocks where balances are read.
        final_stage: its progress at final blocks.
        paid: the logs of final blocks prove the delivery; None: not looked for.
    """

    planned: bool = True
    failed: bool = False
    succeeded: bool = False
    left: bool = False
    receipt: Receipt | None = None
    head_stage: Stage = Stage.SENT
    final_stage: Stage = Stage.SENT
    paid: bool | None = None


NO_OBSERVATION = ShipmentObservation()


def has_left(shipment: Shipment, observed: ShipmentObservation) -> bool:
    """Return whether the funds are no longer in the origin's balance."""
    return observed.left or observed.succeeded or shipment.state is ShipmentState.SENT


def transfer_of(
    shipment: Shipment, bridge: Bridge, receipt: Receipt | None, account: bytes
) -> Transfer | None:
    """Return the transfer to the keeper's account that a receipt shows, or None."""
    if shipment.transfer is not None:
        return shipment.transfer
    for transfer in transfers_in(bridge, shipment.crossing, receipt):
        if (
            transfer.recipient == account
            and transfer.amount > 0
            and len(transfer.payload) <= MAX_PAYLOAD
        ):
            return transfer
    return None


def advance(
    shipment: Shipment, observed: ShipmentObservation, transfer: Transfer | None, now_ms: int
) -> Shipment:
    """Return an open shipment updated by an observation, and by the result of `transfer_of`."""
    if shipment.left_ms == 0 and has_left(shipment, observed):
        shipment = replace(shipment, left_ms=now_ms)
    if shipment.state is ShipmentState.WANTED:
        if not observed.planned:
            return _ended(shipment, ShipmentState.DROPPED, now_ms, "it was never sent")
        if observed.failed:
            return _ended(shipment, ShipmentState.DROPPED, now_ms, "its transaction moved nothing")
        if not observed.succeeded or transfer is None:
            return shipment  # if no log shows the transfer, `delay_reason` warns about it
        shipment = replace(shipment, state=ShipmentState.SENT, transfer=transfer)
    if observed.final_stage is Stage.ARRIVED and observed.paid:
        return _ended(shipment, ShipmentState.ARRIVED, now_ms, "")
    if observed.final_stage is Stage.RETURNED:
        return _ended(shipment, ShipmentState.RETURNED, now_ms, "the bridge gave it back")
    return shipment


def _ended(shipment: Shipment, state: ShipmentState, now_ms: int, reason: str) -> Shipment:
    text = f"{shipment.why}; {reason}" if reason else shipment.why
    return replace(shipment, state=state, ended_ms=now_ms, why=text)


@dataclass(frozen=True, slots=True)
class AssetInventory:
    """The inventory of one asset on one chain, as a policy sees it."""

    available: int
    in_flight: int = 0
    reserved: int = 0


def inventories(
    balances: Mapping[ChainAsset, int],
    shipments: Iterable[Shipment],
    observed: Mapping[bytes, ShipmentObservation],
    promised: Mapping[ChainAsset, int],
) -> dict[ChainAsset, AssetInventory]:
    """Return the available and incoming amounts for each chain and asset.

    Funds that are about to leave are already unavailable, and funds that have arrived at the heads
    of the balances are no longer in flight. A refund stays in flight until it is final.

    Args:
        balances: at those heads.
        shipments: ended ones are ignored.
        observed: by ID, at those heads.
        promised: amounts that other components are about to spend.
    """
    available, incoming = dict(balances), dict.fromkeys(balances, 0)
    for shipment in shipments:
        if not shipment.open:
            continue
        observation = observed.get(shipment.id, NO_OBSERVATION)
        left, stage = has_left(shipment, observation), observation.head_stage
        if shipment.origin in available and (not left or stage is Stage.RETURNED):
            available[shipment.origin] -= shipment.amount
        if shipment.destination in incoming and not (left and stage is Stage.ARRIVED):
            incoming[shipment.destination] += shipment.expected_out
    return {
        place: AssetInventory(max(available[place], 0), incoming[place], promised.get(place, 0))
        for place in sorted(balances)
    }


def balance_changes(shipment: Shipment, observed: ShipmentObservation) -> tuple[int, int]:
    """Return the amounts that a shipment removed at its origin and added at its destination."""
    never_left = shipment.state is ShipmentState.FORGOTTEN and shipment.left_ms == 0
    refunded = shipment.state in (ShipmentState.DROPPED, ShipmentState.RETURNED) or never_left
    arrived_at_head = (
        shipment.open and has_left(shipment, observed) and observed.head_stage is Stage.ARRIVED
    )
    return (
        0 if refunded else shipment.amount,
        shipment.expected_out if arrived_at_head or shipment.state is ShipmentState.ARRIVED else 0,
    )


def backoff_until(shipments: Iterable[Shipment], crossing: Crossing) -> int:
    """Return the end of a crossing's backoff in Unix ms, or 0. Shipments are oldest first."""
    failures, backoff_start_ms = 0, 0
    for shipment in shipments:
        if shipment.crossing == crossing and not shipment.open:
            dropped = shipment.state in (ShipmentState.DROPPED, ShipmentState.RETURNED)
            failures, backoff_start_ms = (failures + 1, shipment.ended_ms) if dropped else (0, 0)
            if shipment.state is ShipmentState.RETURNED:
                backoff_start_ms += REFUND_S * 1_000  # the time that a refund may take
    return backoff_start_ms + int(AFTER_FAILURES.pause_s(failures) * 1000) if failures else 0


def dropped_in_a_row(shipments: Iterable[Shipment], crossing: Crossing) -> int:
    """Return how many of a crossing's last shipments ended without leaving; oldest first."""
    dropped = 0
    for shipment in shipments:
        if shipment.crossing == crossing and (shipment.left_ms or not shipment.open):
            dropped = dropped + 1 if shipment.state is ShipmentState.DROPPED else 0
    return dropped


def exposure(shipments: Iterable[Shipment], verifier: bytes) -> int:
    """Return the µUSD in flight over the bridges that one verifier secures."""
    return sum(
        shipment.value for shipment in shipments if shipment.open and shipment.verifier == verifier
    )


def sent_since(shipments: Iterable[Shipment], since_ms: int) -> tuple[int, int]:
    """Return the number of shipments decided since a time, and the µUSD of those not dropped."""
    recent = [shipment for shipment in shipments if shipment.decided_ms > since_ms]
    return len(recent), sum(
        shipment.value for shipment in recent if shipment.state is not ShipmentState.DROPPED
    )


def busy_chains(
    shipments: Iterable[Shipment], observed: Mapping[bytes, ShipmentObservation]
) -> Collection[ChainId]:
    """Return the chains with a shipment about to leave; another would overwrite its allowance."""
    return {
        shipment.crossing.origin
        for shipment in shipments
        if shipment.open and not has_left(shipment, observed.get(shipment.id, NO_OBSERVATION))
    }
