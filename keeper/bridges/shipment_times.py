"""Separate a bridge's time from the keeper's own waits, and say when a shipment is late. Pure.

    sent ─▶ final on the origin ─▶ attested ─▶ delivered ─▶ final on the destination
        own wait           the bridge's   own wait      own wait

That is the order for an `AttestedBridge`. Any other bridge's time runs from the mined transaction
until the arrival in the destination's latest block.
"""

from dataclasses import replace

from keeper.bridges.port import Stage
from keeper.bridges.shipments import Shipment, ShipmentObservation, ShipmentState
from keeper.common.pending_work import SEND_S

DELIVERY_MS = int(2 * SEND_S * 1000)
"""The time for the keeper's own delivery, with a second attempt."""
MAX_OWN_WAIT_MS = 2 * 3_600_000
"""A wait for finality beyond this time makes a shipment late, so that it can be written off."""


def with_times(
    shipment: Shipment, stage: Stage, now_ms: int, started_ms: int, *, is_attested: bool
) -> Shipment:
    """Return a shipment with the times of the steps that it has reached.

    Args:
        shipment: its state after the latest observation.
        stage: its progress in the destination's latest block.
        now_ms: the node's clock.
        started_ms: when this process began to watch. An earlier start gives no measurement.
        is_attested: the keeper fetches an attestation once the transfer is final, and delivers it.
    """
    has_begun = shipment.state is not ShipmentState.WANTED or not is_attested
    if not (shipment.left_ms and has_begun):
        return shipment
    if not shipment.bridge_from_ms:
        shipment = replace(shipment, bridge_from_ms=now_ms if is_attested else shipment.left_ms)
    is_done = stage is Stage.ARRIVED or (is_attested and stage is Stage.READY)
    if is_done and not shipment.bridge_until_ms:
        is_measured = started_ms <= shipment.left_ms
        shipment = replace(shipment, bridge_until_ms=now_ms, latency_measured=is_measured)
    if stage is Stage.ARRIVED:
        return replace(shipment, arrived_ms=shipment.arrived_ms or now_ms)
    return replace(shipment, arrived_ms=0) if stage is Stage.READY else shipment  # after a reorg


def delay_reason(
    shipment: Shipment,
    observed: ShipmentObservation,
    now_ms: int,
    late_multiple: int,
    *,
    advertised_ms: int = 0,
    started_ms: int = 0,
) -> str:
    """Return a warning about an open shipment, or an empty string.

    Args:
        shipment: the shipment.
        observed: the newest observation.
        now_ms: the node's clock.
        late_multiple: the bridge is late after this multiple of the lane's 95th percentile.
        advertised_ms: the least value of that percentile.
        started_ms: when this process began to watch. The time before it makes nothing late.
    """
    if not shipment.open:
        return ""
    if observed.final_stage is Stage.ARRIVED and observed.paid is False:
        return "the bridge reports its arrival, but no log shows that it was paid"
    if observed.succeeded and observed.receipt is not None and shipment.transfer is None:
        return "its transaction succeeded, and no log shows a transfer to this keeper"
    if shipment.arrived_ms:
        since_ms, limit_ms = shipment.arrived_ms, MAX_OWN_WAIT_MS
        text = "its arrival is not final after {} s"
    elif shipment.bridge_until_ms:
        since_ms, limit_ms = shipment.bridge_until_ms, DELIVERY_MS
        text = "it is not delivered {} s after its attestation"
    elif shipment.bridge_from_ms:
        since_ms = shipment.bridge_from_ms
        limit_ms = late_multiple * max(shipment.p95_ms, advertised_ms)
        text = f"it takes {{}} s, more than {late_multiple} times the lane's p95 latency"
    else:
        since_ms, limit_ms = shipment.decided_ms, MAX_OWN_WAIT_MS
        text = "it is not final on its origin after {} s"
    watched_ms = now_ms - (since_ms if shipment.warned else max(since_ms, started_ms))
    return text.format((now_ms - since_ms) // 1000) if watched_ms > limit_ms else ""
