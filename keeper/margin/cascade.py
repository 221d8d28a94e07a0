"""Compute the cascade breaker's reading: whether liquidations would trigger more liquidations.

    depth_u   agreed parameter: µUSD of forced trades that move underlying u by a factor e
    G_u       notional of all positions in the underlying u, and G = Σ G_u

    liquidating a share f moves u by f·G_u/depth_u, and the market, weighted by G_u, by
        f · Σ G_u²/depth_u / G  =  f·G / depth        depth = G² / Σ (G_u²/depth_u) ≤ Σ depth_u

    multiplier = worst LaR′(x)/depth over moves x in both directions; bad debt at the probe drop

LaR(x) is the notional that a price move x liquidates, and LaR′ its slope (stress.py). The probe
drop is a simulated price fall. The book holds the legs of all accounts.

Depths are governance parameters and not live data, because a flash loan can inflate a pool for one
block. By the Cauchy-Schwarz inequality, opening positions cannot raise the combined depth above the
sum of the depths. All arithmetic is in integers, rounded so that the depth is never overstated.
"""

from collections.abc import Mapping

from keeper.common.units import ceil_div
from keeper.margin import stress
from keeper.margin.columns import LEG_SIZE, Margins, sum_by
from keeper.margin.marks import Marks, RateKey
from keeper.margin.positions import Positions
from keeper.margin.readings import CascadeReading
from keeper.margin.stress import Curve
from keeper.settings.parameters import BreakerParameters, MarginParameters

SCALE = 10**18
"""Extra precision below 1 µUSD of impact, so that the depth is accurate for small positions."""


def book_sizes(book: Positions, margins: Margins) -> dict[RateKey, int]:
    """Return Σ |size| of perps per key of an evaluated book."""
    totals = sum_by(book.key, margins.legs[LEG_SIZE], len(book.keys))
    return {key: total for key, total in zip(book.keys, totals, strict=True) if total}


def market_depth(open_sizes: Mapping[RateKey, int], marks: Marks) -> int:
    """Return the market depth weighted by open interest, in µUSD; without any, the sum of depths.

    Args:
        open_sizes: Σ |size| per key of a perp.
        marks: the prices, and the parameters with each underlying's depth.

    Raises:
        Unpriced: a key has no price or parameters.
    """
    underlyings = marks.parameters.underlyings
    notional = [0] * len(underlyings)
    for key, size in sorted(open_sizes.items()):
        # A rate holds the key's price, and the divisor that turns size · price into µUSD.
        rate = marks.rate_of(key)
        notional[rate.underlying] += size * rate.price // rate.divisor
    traded = [(g, u.depth) for g, u in zip(notional, underlyings, strict=True) if g and u.depth]
    if not traded:
        return sum_of_depths(marks.parameters)
    total = sum(g for g, _ in traded)
    impact = sum(ceil_div(g * g * SCALE, depth) for g, depth in traded)
    return max(1, total * total * SCALE // impact)


def sum_of_depths(parameters: MarginParameters) -> int:
    """Return the upper bound of the market depth, in µUSD."""
    return max(1, sum(u.depth for u in parameters.underlyings))


def curves(margins: Margins) -> tuple[Curve, Curve]:
    """Return the liquidated notional and bad debt by price move, for falls and for rises."""
    return stress.curve(margins), stress.curve(margins, falling=False)


def reading(
    curve_pair: tuple[Curve, Curve], depth: int, limits: BreakerParameters, insurance: int
) -> CascadeReading:
    """Return the reading for the cascade breaker.

    Args:
        curve_pair: curves of falling and rising prices.
        depth: µUSD that moves the market by a factor e.
        limits: the price moves to simulate.
        insurance: the insurance fund, in µUSD.
    """
    worst = max(
        stress.worst_multiplier_ppm(curve, depth, limits.cascade_probe_ppm) for curve in curve_pair
    )
    return CascadeReading(worst, curve_pair[0].bad_debt(limits.insurance_probe_ppm), insurance)
