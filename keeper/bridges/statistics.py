"""Estimate each bridge lane's latency, fee and amount in flight from observed transfers. Pure.

    own shipments: the bridge's time, without own waits ────────┐
    other messages that the relayer saw arrive ─────────────────┼─▶ LaneHistory ─▶ current_lane
    own overdue shipments: a lower bound ───────────────────────┘

Transfers in flight use capacity but add no delay, because these bridges carry messages in parallel.
Another sender's undeliverable message is ignored; otherwise a dust transfer could make a lane look
too slow to use.

Only a transfer can correct a measurement that keeps transfers away. Samples therefore expire, and a
timely transfer ends an outage: the late samples from before its start no longer count.
"""

import math
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field, replace

from keeper.bridges.port import Bridge, Crossing, LaneTerms, build_lane
from keeper.bridges.shipments import Shipment
from keeper.common.timing.clock import CLOCK, Clock
from keeper.common.units import PPM, ceil_div
from keeper.route.congestion import (
    RETAINED_DELIVERIES,
    LaneHistory,
    ObservedDelivery,
    with_observations,
)
from keeper.route.graph import Lane

SAMPLE_LIFE_MS = 6 * 3_600_000
"""Long enough to collect a sample at the default limits, which allow five transfers an hour."""


@dataclass(slots=True)
class LaneTraffic:
    """Other senders' deliveries that the relayer saw.

    It keeps at most `RETAINED_DELIVERIES` per kind of bridge (such as "ccip") and crossing.
    """

    latencies: dict[tuple[str, Crossing], deque[tuple[int, int]]] = field(default_factory=dict)
    """The time of each delivery, and its latency."""
    clock: Clock = CLOCK

    def record(self, kind: str, crossing: Crossing, latency_ms: int) -> None:
        """Record one delivery over a configured crossing of a kind of bridge."""
        self.latencies.setdefault((kind, crossing), deque(maxlen=RETAINED_DELIVERIES)).append(
            (self.clock.unix_ms(), latency_ms)
        )

    def latencies_of(self, kind: str, crossing: Crossing) -> tuple[int, ...]:
        """Return the recent latencies of a kind's crossing, oldest first."""
        oldest_ms = self.clock.unix_ms() - SAMPLE_LIFE_MS
        samples = self.latencies.get((kind, crossing), ())
        return tuple(latency_ms for at_ms, latency_ms in samples if at_ms > oldest_ms)


def lane_history(
    shipments: Sequence[Shipment],
    terms: LaneTerms,
    other_latencies: Sequence[int],
    now_ms: int,
    late_ms: float = math.inf,
) -> LaneHistory:
    """Return a lane's observed history.

    Args:
        shipments: the lane's stored shipments, in decision order.
        terms: the current terms, whose fixed fee is excluded from the observed fee rate.
        other_latencies: latencies of other senders' transfers, ms.
        now_ms: the node's clock.
        late_ms: a transfer that takes longer counts only until a later one is timely.
    """
    samples = [(one, ms) for one in shipments if (ms := _latency_ms(one, now_ms)) is not None]
    timely = (one.bridge_from_ms for one, ms in samples if one.bridge_until_ms and ms <= late_ms)
    recovered_ms = max(timely, default=0)
    deliveries = [ObservedDelivery(terms.fee_ppm, latency) for latency in other_latencies]
    for shipment, latency_ms in samples:
        if latency_ms <= late_ms or shipment.bridge_from_ms + latency_ms > recovered_ms:
            fee = max(shipment.amount - shipment.expected_out - terms.fee_fixed, 0)
            deliveries.append(ObservedDelivery(ceil_div(fee * PPM, shipment.amount), latency_ms))
    in_flight = sum(shipment.amount for shipment in shipments if shipment.open)
    return LaneHistory(tuple(deliveries[-RETAINED_DELIVERIES:]), in_flight)


def _latency_ms(shipment: Shipment, now_ms: int) -> int | None:
    """Return the bridge's recent time for a shipment, or its lower bound while it is overdue."""
    elapsed_ms = max((shipment.bridge_until_ms or now_ms) - shipment.bridge_from_ms, 0)
    if shipment.bridge_until_ms:
        counts = shipment.latency_measured and now_ms - shipment.bridge_until_ms < SAMPLE_LIFE_MS
    else:
        counts = shipment.open and shipment.bridge_from_ms > 0 and elapsed_ms > shipment.p95_ms
    return elapsed_ms if counts else None


def current_lane(
    bridge: Bridge, crossing: Crossing, terms: LaneTerms, history: LaneHistory
) -> Lane:
    """Return a lane's current state, with a fee of at least the bridge's current quote."""
    # `queue` is the amount in flight. It is left out here so that it adds no delay.
    lane = with_observations(build_lane(bridge, crossing, terms), replace(history, queue=0))
    return replace(lane, fee_ppm=max(lane.fee_ppm, terms.fee_ppm), queue=history.queue)
