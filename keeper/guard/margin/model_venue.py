"""Model one venue of a backtest: its mark prices, its order book and its incidents. No I/O.

A tick is one price sample. docs/explanation/hedged-positions.md gives the source of each figure.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from decimal import Decimal

import numpy as np
from numpy.typing import NDArray

from keeper.common.units import PPM
from keeper.guard.margin.trigger import HALF_LIFE_S, WINDOW_S, rule_for
from keeper.guard.planner import REACTION_S
from keeper.venues.trading import MarketBook

TICK_S, RESERVE_DELAY_S = 3, 30
SPREAD = 0.0002
"""The distance of the best price from the mark in a calm market."""
CALM_DEPTH = 8e8
"""The dollars that rest on one side of a calm book per unit of distance: $8 million in 1 %."""
THINNEST, THINNEST_SWING = 0.02, 0.04
"""The book keeps this part of its depth from this swing on."""
_LEVELS = 0.001, 0.0025, 0.005, 0.01, 0.02, 0.04, 0.08
"""The distances from the best price at which the levels of a reported book end."""
Floats = NDArray[np.float64]


class PricePath:
    """Mark prices, `TICK_S` apart, and the distance of the best bid and ask from each of them."""

    def __init__(self, prices: Floats, slippage: Floats) -> None:
        from scipy.ndimage import maximum_filter1d, minimum_filter1d  # slow to import

        self.prices, self.slippage = prices, slippage
        # This computes `trigger.Swing` for all prices at once; the decay is linear in log space.
        ticks = WINDOW_S // TICK_S
        window = {"size": ticks + 1, "origin": ticks // 2, "mode": "nearest"}
        ranges = maximum_filter1d(prices, **window) / minimum_filter1d(prices, **window) - 1
        decay = np.arange(len(prices)) * TICK_S / HALF_LIFE_S
        self.swings: Floats = np.exp2(
            np.maximum.accumulate(np.log2(ranges + 1e-12) + decay) - decay
        )
        self._permille = np.minimum(np.rint(self.swings * 1_000), 1_000).astype(np.int16)

    def levels(self, *, isolated: bool) -> Floats:
        """Return two rows: the distances below which the guard reduces, and adds margin."""
        swings = range(int(self._permille.max()) + 1)
        rules = [rule_for(swing / 1_000, isolated=isolated) for swing in swings]
        levels = [
            (rule.unwind_below_ppm, rule.level(RESERVE_DELAY_S + REACTION_S)) for rule in rules
        ]
        return (1 - PPM / np.array(levels, np.float64)).T.take(self._permille, axis=1)

    def depth(self, tick: int) -> float:
        """Return the dollars that rest on one side of the book per unit of distance."""
        stress = min(float(self.swings[tick]) / THINNEST_SWING, 1.0) ** 2
        return CALM_DEPTH / (1 + (1 / THINNEST - 1) * stress)

    def book(self, tick: int, taken: float) -> MarketBook:
        """Return the book, of which earlier orders have taken some dollars."""
        mark, depth = float(self.prices[tick]), self.depth(tick)
        best = float(self.slippage[tick]) + taken / depth
        levels = [
            (best + end, Decimal(f"{(end - start) * depth / mark:.6g}"))
            for start, end in zip((0.0, *_LEVELS), _LEVELS, strict=False)
            if best + end < 1
        ]
        bids, asks = (
            tuple((Decimal(f"{mark * (1 + side * far):.7g}"), size) for far, size in levels)
            for side in (-1, 1)
        )
        return MarketBook(bids, asks)


def path_of(times: Floats, prices: Floats) -> PricePath:
    """Return the last known price at every tick, with slippage from the range of each minute."""
    ticks = np.arange(times[0], times[-1] + TICK_S, TICK_S)
    marks = prices[np.searchsorted(times, ticks, "right") - 1]
    _, starts, minute = np.unique(ticks // 60, return_index=True, return_inverse=True)
    ranges = np.maximum.reduceat(marks, starts) / np.minimum.reduceat(marks, starts) - 1
    return PricePath(marks, SPREAD + ranges[minute] / 4)


@dataclass(frozen=True, slots=True)
class ModelVenue:
    """The venue of one leg.

    Args:
        path: its prices.
        outages: the ticks in which it answers nothing. It still liquidates.
        refusals: the ticks in which it can be read, but fills no order.
        slow_transfers: the ticks in which no margin arrives. It arrives after them.
        deleveraging: by tick, the part of a leg with a profit that it closes at the mark price.
    """

    path: PricePath
    outages: Sequence[range] = ()
    refusals: Sequence[range] = ()
    slow_transfers: Sequence[range] = ()
    deleveraging: Mapping[int, float] = field(default_factory=dict)

    def is_down(self, tick: int) -> bool:
        """Return whether it cannot be read."""
        return any(tick in period for period in self.outages)

    def fills(self, tick: int) -> bool:
        """Return whether it takes orders."""
        return not any(tick in period for period in (*self.outages, *self.refusals))

    def arrival(self, tick: int) -> int:
        """Return the tick at which margin arrives that is due at another."""
        return next((period.stop for period in self.slow_transfers if tick in period), tick)
