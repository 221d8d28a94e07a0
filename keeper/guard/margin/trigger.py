"""Compute the distances to liquidation at which the guard acts on a margin account. No I/O.

A distance is the fraction by which prices must move to liquidate the account. The guard first adds
margin (a top-up). Closer to liquidation, it reduces both sides of a hedged pair.

Fixed distances either lose pairs in a crash or close them in calm markets. The levels therefore
follow the *swing*: the widest range of the mark price within a minute, which then halves every ten
minutes. docs/explanation/hedged-positions.md gives the data.
"""

import math
from collections import deque
from decimal import Decimal
from functools import lru_cache

from keeper.common.units import PPM
from keeper.venues.loans.trigger import TriggerRule

WINDOW_S, HALF_LIFE_S = 60, 600
REDUCE_BASE, SWING_FACTOR, REDUCE_MIN, REDUCE_MAX, REDUCE_STEP = 0.02, 2.5, 0.03, 0.14, 0.005
"""A pair is reduced below the distance clamp(BASE + FACTOR · swing, MIN, MAX), to that + STEP."""
ISOLATED_FACTOR = 1.25
"""Multiplies FACTOR and MAX for an isolated position. Its reduction helps only one poll later, when
the released margin is back."""
TOP_UP_LEVELS = ((90, 0.05, 0.015), (1_200, 0.12, 0.05))
"""(seconds that the funds need, minimum, lead). A top-up starts below the distance
max(minimum, distance of reducing + lead)."""
TOP_UP_STEP = 0.03
BASE_RATE, MAX_SCALE = 0.02, 3.0
"""A venue sets a higher maintenance rate for a more volatile market. The bounds grow with it."""
MAX_DISTANCE = Decimal("0.99")


def health_at(distance: Decimal | float) -> int:
    """Convert a distance to liquidation to a health factor in ppm."""
    return int(PPM / (1 - min(Decimal(distance), MAX_DISTANCE)))


def distance_at(health_ppm: int) -> Decimal:
    """Convert a health factor to a distance to liquidation."""
    return 1 - Decimal(PPM) / health_ppm


def rule_for(swing: float, rate: float = BASE_RATE, *, isolated: bool = False) -> TriggerRule:
    """Return the levels for a swing and a market's maintenance rate."""
    scale = round(min(max(rate / BASE_RATE, 1.0), MAX_SCALE), 1)
    return _rule(round(swing, 3), scale, ISOLATED_FACTOR if isolated else 1.0)


@lru_cache(maxsize=1_024)
def _rule(swing: float, scale: float, factor: float) -> TriggerRule:
    wanted = REDUCE_BASE + SWING_FACTOR * factor * swing
    reduce = min(max(wanted, REDUCE_MIN * scale), REDUCE_MAX * factor * scale)
    levels = tuple(
        (seconds, health_at(max(lowest * scale, reduce + lead)))
        for seconds, lowest, lead in TOP_UP_LEVELS
    )
    step = health_at(float(distance_at(levels[0][1])) + TOP_UP_STEP) - levels[0][1]
    # The fields are the top-up levels, the gain of a top-up, and where reducing starts and ends.
    return TriggerRule(levels, step, health_at(reduce), health_at(reduce + REDUCE_STEP))


class Swing:
    """Measures the swing of one mark price. `peak` is the last (time, swing) that raised it."""

    def __init__(self, peak: tuple[float, float] = (0.0, 0.0)) -> None:
        self._recent: deque[tuple[float, float]] = deque()
        self.peak = peak

    def add(self, now: float, price: float) -> float:
        """Record a price, and return the swing as a fraction."""
        while self._recent and abs(now - self._recent[0][0]) > WINDOW_S:
            self._recent.popleft()
        if not self._recent or self._recent[-1] != (now, price):
            self._recent.append((now, price))
        prices = [seen for _, seen in self._recent]
        decayed = self.peak[1] * math.exp2(min(self.peak[0] - now, 0) / HALF_LIFE_S)
        if (latest := max(prices) / min(prices) - 1) > decayed:
            self.peak = now, latest
        return max(latest, decayed)
