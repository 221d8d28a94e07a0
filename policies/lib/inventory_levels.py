"""An (s, S) inventory rule that decides when to move funds, and how much.

The routing policy applies it to the keeper's balance of each asset on each chain. When the position
falls below s (`low`), the rule orders up to S (`high`).

    position = balance + in flight − promised
    s = demand during the lead time + safety stock
    S = s + max(√(2·K·D/h), s/2)        the root is the economic order quantity

The lead time is the duration of a bridge transfer. K is a transfer's fixed cost, h the cost of
holding funds, and D the demand: an exponentially weighted mean of the outflow.

Funds in flight count as present, so an order is placed once and not again until it arrives.
"""

from dataclasses import dataclass
from math import isqrt

from keeper.common.units import PPM, ceil_div

SECOND_MS = 1000


@dataclass(frozen=True, slots=True)
class Demand:
    """The net outflow of one asset on one chain.

    Args:
        mean: amount per 1000 s (more digits than per second).
        deviation: mean absolute deviation of it, the same unit.
    """

    mean: int = 0
    deviation: int = 0

    def updated(self, outflow: int, span_ms: int, weight_ppm: int) -> Demand:
        """Return the estimate after a period with a net outflow of `outflow`."""
        if span_ms <= 0:
            return self
        rate = outflow * 1000 * SECOND_MS // span_ms
        mean = self.mean + (rate - self.mean) * weight_ppm // PPM
        deviation = abs(rate - self.mean)
        return Demand(mean, self.deviation + (deviation - self.deviation) * weight_ppm // PPM)


@dataclass(frozen=True, slots=True)
class Stock:
    """One asset on one chain. `promised` is the part of the balance that is already committed."""

    balance: int
    in_flight: int = 0
    promised: int = 0

    @property
    def position(self) -> int:
        """Return the projected balance without further transfers."""
        return self.balance + self.in_flight - self.promised


@dataclass(frozen=True, slots=True)
class Levels:
    """The two levels of the rule: order below `low`, up to `high`."""

    low: int
    high: int


def levels(
    demand: Demand, lead_ms: int, fixed_cost: int, holding_ppm_per_day: int, safety: int = 3
) -> Levels:
    """Return s and S for a lead time.

    Args:
        demand: expected net outflow.
        lead_ms: 95th percentile latency of the bridge route that would refill the balance.
        fixed_cost: fee and gas of one transfer, in the asset's unit.
        holding_ppm_per_day: cost of funds that lie idle.
        safety: mean absolute deviations to cover, scaled by the root of the lead time.
    """
    mean_outflow = max(demand.mean, 0)
    lead_demand = ceil_div(mean_outflow * lead_ms, 1000 * SECOND_MS)
    safety_stock = ceil_div(safety * demand.deviation * isqrt(lead_ms * 1000), 1000 * SECOND_MS)
    low = lead_demand + safety_stock
    per_day = mean_outflow * 86_400 // 1000
    economic_quantity = isqrt(2 * fixed_cost * per_day * PPM // max(holding_ppm_per_day, 1))
    return Levels(low, low + max(economic_quantity, low // 2))


def order_quantity(stock: Stock, targets: Levels) -> int:
    """Return how much to bring in: nothing while the position is at `low` or above."""
    return targets.high - stock.position if stock.position < targets.low else 0


def spare(stock: Stock, targets: Levels) -> int:
    """Return how much may leave without going below `high`; funds in flight cannot leave."""
    return max(min(stock.balance, stock.position - targets.high), 0)
