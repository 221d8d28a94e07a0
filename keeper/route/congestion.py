"""Estimate a lane's current fee and latency from recent deliveries and its queue.

    observed deliveries ─▶ the last `RETAINED_DELIVERIES` ─▶ nearest-rank quantiles ─┐
    queue, throughput per second ──▶ waiting time ──────────────────────┴─▶ the updated lane

A lane with too few observations keeps its advertised figures. Quantiles are observed integers, so
keepers with the same observations have the same estimates.
"""

from dataclasses import dataclass, replace

from keeper.common.formulas.quantile import P50, P95, quantile
from keeper.common.units import ceil_div
from keeper.route.graph import Lane

RETAINED_DELIVERIES = 256
"""Deliveries kept per lane: enough for a 95th percentile, and few enough to track congestion."""
MIN_DELIVERIES = 8
"""Quantiles of fewer deliveries are not used."""


@dataclass(frozen=True, slots=True)
class ObservedDelivery:
    """The fee and latency of one completed transfer."""

    fee_ppm: int
    latency_ms: int


@dataclass(frozen=True, slots=True)
class LaneHistory:
    """The observed state of a lane.

    Args:
        deliveries: at most `RETAINED_DELIVERIES`, oldest first.
        queue: the amount that is waiting.
        cleared_per_s: the lane's throughput per second; 0 while it is stalled.
        cursed: the bridge itself or a circuit breaker has halted the lane.
    """

    deliveries: tuple[ObservedDelivery, ...] = ()
    queue: int = 0
    cleared_per_s: int = 0
    cursed: bool = False


def waiting_ms(history: LaneHistory) -> int:
    """Return how long the queue ahead takes, or 0 if there is none."""
    if history.queue <= 0:
        return 0
    return ceil_div(history.queue * 1000, max(history.cleared_per_s, 1))


def with_observations(lane: Lane, history: LaneHistory) -> Lane:
    """Return the lane with its observed figures, and the queue's waiting time added."""
    wait_ms = waiting_ms(history)
    fee, p50, p95 = lane.fee_ppm, lane.p50_ms, lane.p95_ms
    if len(history.deliveries) >= MIN_DELIVERIES:
        latencies = [delivery.latency_ms for delivery in history.deliveries]
        fee = quantile([delivery.fee_ppm for delivery in history.deliveries], P50)
        p50, p95 = quantile(latencies, P50), quantile(latencies, P95)
    return replace(
        lane,
        fee_ppm=fee,
        p50_ms=p50 + wait_ms,
        p95_ms=p95 + wait_ms,
        queue=max(history.queue, 0),
        cursed=lane.cursed or history.cursed,
    )
