"""Compute the borrowing rate of a liquidity pool, for the rules and for a trader's quote.

    utilization    0 ──────── the kink ──────── 100 % and above
    rate           0 ──── the kink's rate ───── the highest rate       linear in between

A rate is in ppm of a position's notional per year. Longs and shorts pay the same rate, because
either side can close first and leave the other's risk to the pool.
"""

from dataclasses import dataclass

from keeper.common.units import PPM, ceil_div
from keeper.settings.parameters import ClearingParameters

YEAR_S = 365 * 86_400
RISE_S = 12 * 3_600
"""The time in which a rate rises from the kink's to the highest. It outlasts a night."""


def utilization_ppm(reserved: int, capacity: int) -> int:
    """Return the reserved share of a pool's capacity, rounded up and at most 100 %."""
    return min(PPM, ceil_div(reserved * PPM, max(1, capacity)))


@dataclass(frozen=True, slots=True)
class RateCurve:
    """The kink, which lies between 0 and 100 %, and the two rates of the module's drawing."""

    kink_ppm: int
    kink_rate_ppm: int
    max_rate_ppm: int

    @classmethod
    def of(cls, clearing: ClearingParameters) -> RateCurve:
        """Return the curve that governance has set."""
        rates = clearing.borrowing_kink_rate_ppm, clearing.borrowing_max_rate_ppm
        return cls(clearing.borrowing_kink_ppm, *rates)

    def rate_ppm(self, utilization: int) -> int:
        """Return the rate at a utilization in ppm, rounded up."""
        kink, at_kink = self.kink_ppm, self.kink_rate_ppm
        if utilization <= kink:
            return ceil_div(at_kink * utilization, kink)
        return at_kink + ceil_div((self.max_rate_ppm - at_kink) * (utilization - kink), PPM - kink)

    def rise_ppm(self, start_s: int, end_s: int) -> int:
        """Return the most that a rate above the kink's rises between two unix times."""
        span = self.max_rate_ppm - self.kink_rate_ppm
        return span * end_s // RISE_S - span * start_s // RISE_S  # short steps lose no remainder


def borrowing_fee(notional: int, ppm_seconds: int) -> int:
    """Return the µUSD that a notional pays for a rate multiplied by a time, rounded up."""
    return ceil_div(notional * ppm_seconds, PPM * YEAR_S)
