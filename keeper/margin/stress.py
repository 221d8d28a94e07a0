"""Compute the notional that a price drop x liquidates, LaR(x), and its feedback on prices.

    account i is liquidated above a drop of   x_i = (E − R) / (D − R)    D: exposure to prices
    account i is insolvent above a drop of    y_i = E / D
    sorted once, with prefix sums:            LaR(x) and bad debt(x) are binary searches
    cascade:                                  x = 1 − (1 − s) · exp(−LaR(x) / depth)
    multiplier:                               LaR′(x) / depth, stable while below one

LaR stands for Liquidation-at-Risk. E is an account's equity, R its maintenance margin, and s the
initial drop. Depth is the value of forced trades that moves the price by a factor e.

One factor moves all prices except those of stablecoins. For rising prices, D changes sign and R
grows, so D − R becomes −D + R. Thresholds, sums and the multiplier are integers because the
circuit breakers need consensus on them. Cascades and value at risk are floats, for monitoring only.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from math import exp

import numpy as np
import numpy.typing as npt

from keeper.common.units import PPM
from keeper.margin.columns import Margins
from keeper.margin.engine import HEALTH_LIMIT
from keeper.margin.marks import Marks
from keeper.margin.numpy_engine import health as ratio_ppm
from keeper.margin.positions import Bools, Ints

Floats = npt.NDArray[np.float64]
MAX_CASCADE_STEPS = 64
"""A cascade that has not converged after this many iterations counts as a 100 % drop."""
SLOPE_WIDTH_PPM = 10_000
"""The price move over which the slope of LaR is measured."""


@dataclass(frozen=True, slots=True)
class Curve:
    """Prefix sums over accounts sorted by threshold; one direction of the market.

    Args:
        liquidation_ppm: the drops x_i at which accounts are liquidated, ascending.
        notional: entry k is the gross notional of the first k of those accounts, in µUSD.
        insolvency_ppm: the drops y_i at which accounts become insolvent, ascending.
        directions, equities: entry k is Σ D, and Σ E, of the first k of those accounts.
    """

    liquidation_ppm: Ints
    notional: Ints
    insolvency_ppm: Ints
    directions: Ints
    equities: Ints

    def liquidated(self, fall_ppm: int) -> int:
        """Return LaR: the notional liquidated by a fall, µUSD."""
        return int(self.notional[np.searchsorted(self.liquidation_ppm, fall_ppm, side="right")])

    def bad_debt(self, fall_ppm: int) -> int:
        """Return the total negative equity after a price drop, in µUSD."""
        count = np.searchsorted(self.insolvency_ppm, fall_ppm, side="right")
        lost = int(self.directions[count]) * fall_ppm // PPM
        return max(0, lost - int(self.equities[count]))

    def multiplier_ppm(self, fall_ppm: int, depth: int) -> int:
        """Return LaR′ / depth after a drop, in ppm. Above one, a cascade is self-sustaining."""
        more = self.liquidated(fall_ppm + SLOPE_WIDTH_PPM) - self.liquidated(fall_ppm)
        return more * PPM * PPM // (SLOPE_WIDTH_PPM * depth)

    def cascade_ppm(self, shock_ppm: int, depth: int) -> int:
        """Return the total price drop after the liquidations that a first fall triggers.

        `depth` is the µUSD that move the price by a factor e.
        """
        fall = shock_ppm
        for _ in range(MAX_CASCADE_STEPS):
            left = (PPM - shock_ppm) * exp(-self.liquidated(fall) / depth)
            further = PPM - int(left)
            if further <= fall:
                return fall
            fall = further
        return PPM


def curve(margins: Margins, falling: bool = True) -> Curve:
    """Return the curve of falling or of rising prices; the requirement moves with them."""
    equity, requirement, gross = margins.equity, margins.requirement, margins.gross
    directions = margins.direction if falling else -margins.direction
    slack = equity - requirement
    slope = directions - requirement if falling else directions + requirement
    reached, liquidation_ppm = _by_threshold(slack, slope, gross > 0)
    insolvent, insolvency_ppm = _by_threshold(equity, directions, True)
    return Curve(
        liquidation_ppm=liquidation_ppm,
        notional=_sums(gross[reached]),
        insolvency_ppm=insolvency_ppm,
        directions=_sums(np.maximum(directions[insolvent], 0)),
        equities=_sums(equity[insolvent]),
    )


def _by_threshold(buffer: Ints, loss: Ints, eligible: Bools | bool) -> tuple[Ints, Ints]:
    """Return the accounts that a move below 100 % reaches, and those moves, in ascending order."""
    reached = ((buffer < np.maximum(loss, 0)) & eligible).nonzero()[0]
    moves = ratio_ppm(np.maximum(buffer[reached], 0), np.maximum(loss[reached], 1))
    # A move has 20 bits. Sorting it together with its account is faster than `argsort`.
    pairs = np.sort(moves << 32 | reached)
    return pairs & 0xFFFF_FFFF, pairs >> 32


def _sums(values: Ints) -> Ints:
    """Return prefix sums, in Python's integers where 64 bits might not hold them."""
    wide = float(np.abs(values.astype(np.float64)).sum()) >= HEALTH_LIMIT  # 2**62
    column = values.astype(object) if wide else values
    return np.concatenate([np.zeros(1, column.dtype), np.cumsum(column)])


def worst_multiplier_ppm(lar_curve: Curve, depth: int, to_ppm: int, steps: int = 60) -> int:
    """Return the largest `multiplier_ppm` over `steps` evenly spaced drops up to `to_ppm`."""
    falls = np.arange(steps) * to_ppm // steps
    low, high = (
        lar_curve.liquidation_ppm.searchsorted(falls + more, side="right")
        for more in (0, SLOPE_WIDTH_PPM)
    )
    largest = int((lar_curve.notional[high] - lar_curve.notional[low]).max())
    return largest * PPM * PPM // (SLOPE_WIDTH_PPM * depth)


def value_at_risk(losses: Floats, level: float) -> tuple[float, float]:
    """Return (VaR, expected shortfall) of losses at a level such as 0.99; for monitoring only.

    Raises:
        ValueError: there are no losses, or the level is not inside 0 … 1.
    """
    if not len(losses) or not 0 < level < 1:
        raise ValueError("value at risk needs losses, and a level between 0 and 1")
    ordered = np.sort(losses)
    first = min(len(ordered) - 1, int(np.ceil(level * len(ordered))) - 1)
    return float(ordered[first]), float(ordered[first:].mean())


def concentration(values: Ints | Floats) -> int:
    """Return the Herfindahl-Hirschman index of positive values: 10,000 for a single holder."""
    positive = np.maximum(values, 0).astype(np.float64)
    total = positive.sum()
    return round(float(((positive / total) ** 2).sum()) * 10_000) if total > 0 else 0


def shocked(marks: Marks, shocks: Mapping[int, int]) -> Marks:
    """Return the market data with prices moved by ppm per risk group (majors, alts, stables)."""
    parameters = marks.parameters
    groups = {u.symbol: u.group for u in parameters.underlyings}
    group_of = {asset.symbol: groups[asset.underlying] for asset in parameters.assets}
    group_of |= {market.symbol: groups[market.underlying] for market in parameters.markets}
    prices = {
        market: max(1, price * (PPM + shocks.get(group_of[market], 0)) // PPM)
        for market, price in marks.prices.items()
        if market in group_of
    }
    return marks.replace(prices=prices)
