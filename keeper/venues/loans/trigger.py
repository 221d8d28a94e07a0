"""Compute the health factors at which the guard acts on a loan. No I/O.

A level is 1.01 / (1 − J), rounded up to a hundredth. J is the worst price fall within the time that
the funds need, and within no less than a minute. docs/explanation/guard.md gives the data.
"""

from dataclasses import dataclass
from functools import cache

from keeper.common.units import PPM, ceil_div

WORST_FALLS = ((60, 93_000), (180, 128_000), (1_200, 190_000))
"""(seconds, J in ppm) of ETH and BTC in one-minute candles, from October 2023 to December 2024."""
MARGIN_PPM = 10_000
"""Health that should remain above 1 when the funds take effect."""


@dataclass(frozen=True, slots=True)
class TriggerRule:
    """The levels for one kind of account; all values are health factors in ppm.

    Args:
        levels: (seconds, level), ascending. The level is the trigger if the funds need at most that
            time. Slower funds use the last level.
        step_ppm: how far above the level a rescue restores the health factor.
        unwind_below_ppm, unwind_to_ppm: where selling collateral starts, and what it restores.
    """

    levels: tuple[tuple[int, int], ...]
    step_ppm: int
    unwind_below_ppm: int
    unwind_to_ppm: int

    @property
    def is_mostly_correlated(self) -> bool:
        """Whether a loan's levels are nearer to a correlated pair's than to the ordinary ones."""
        return 2 * self.step_ppm < CORRELATED_RULE.step_ppm + VOLATILE_RULE.step_ppm

    def level(self, seconds: int) -> int:
        """Return the automatic trigger for funds that need `seconds`."""
        return next((ppm for limit, ppm in self.levels if seconds <= limit), self.levels[-1][1])

    def survives_s(self, health_ppm: int) -> int:
        """Return the longest time of `levels` whose worst fall does not liquidate an account."""
        return max((seconds for seconds, ppm in self.levels if health_ppm >= ppm), default=0)


def _levels(fall_divisor: int) -> tuple[tuple[int, int], ...]:
    return tuple(
        (seconds, ceil_div((PPM + MARGIN_PPM) * 100, PPM - fall // fall_divisor) * 10_000)
        for seconds, fall in WORST_FALLS
    )


VOLATILE_RULE = TriggerRule(
    _levels(fall_divisor=1), step_ppm=100_000, unwind_below_ppm=1_100_000, unwind_to_ppm=1_150_000
)
"""Its triggers are 1.12, 1.16 and 1.25."""
CORRELATED_RULE = TriggerRule(
    _levels(fall_divisor=10), step_ppm=20_000, unwind_below_ppm=1_015_000, unwind_to_ppm=1_030_000
)
"""For collateral that tracks its debt. It assumes a tenth of each fall, because pegs can break."""


@cache
def weighted_rule(correlated_percent: int) -> TriggerRule:
    """Return the levels of a loan whose collateral tracks a share of its debt, from 0 to 100."""
    low, high = CORRELATED_RULE, VOLATILE_RULE
    if correlated_percent in (0, 100):
        return low if correlated_percent else high

    def weighted(correlated: int, volatile: int) -> int:
        return volatile - (volatile - correlated) * correlated_percent // 100

    return TriggerRule(
        tuple((seconds, weighted(ppm, high.level(seconds))) for seconds, ppm in low.levels),
        weighted(low.step_ppm, high.step_ppm),
        weighted(low.unwind_below_ppm, high.unwind_below_ppm),
        weighted(low.unwind_to_ppm, high.unwind_to_ppm),
    )
