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

from collections.abc import Iterable, Mapping, Sequence

import numpy as np

from keeper.common.legs import Leg, LegKind
from keeper.common.units import ceil_div
from keeper.margin import stress
from keeper.margin.columns import Margins
from keeper.margin.engine import HEALTH_LIMIT, AccountMargin
from keeper.margin.exposure import sum_by_key
from keeper.margin.marks import Marks, RateKey
from keeper.margin.positions import Positions
from keeper.margin.readings import CascadeReading
from keeper.margin.stress import Curve
from keeper.settings.parameters import BreakerParameters, MarginParameters

SCALE = 10**18
"""Extra precision below 1 µUSD of impact, so that the depth is accurate for small positions."""


def sizes(legs: Iterable[Leg]) -> dict[RateKey, int]:
    """Return Σ |size| of perps per key."""
    totals: dict[RateKey, int] = {}
    perp = int(LegKind.PERP)
    for leg in legs:
        if leg.kind == perp and leg.size:
            key = (perp, leg.chain, leg.venue, leg.market)
            totals[key] = totals.get(key, 0) + abs(leg.size)
    return totals


def book_sizes(book: Positions) -> dict[RateKey, int]:
    """Return Σ |size| of perps per key of a book."""
    totals = sum_by_key(book, np.abs(np.frombuffer(book.size, np.int64)))
    for leg, (size, _, _) in book.wide.items():  # legs that do not fit the 64-bit columns
        totals[book.key[leg]] += abs(size)
    pairs = zip(book.keys, totals, strict=True)
    return {key: total for key, total in pairs if key[0] == LegKind.PERP and total}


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


def margins_of(accounts: Sequence[tuple[AccountMargin, int, int]]) -> Margins:
    """Convert margins, each with its gross notional and net price exposure, to arrays."""
    count = len(accounts)
    # `imr` and `mmr` are the initial and maintenance margin, summed over venues.
    # `initial_requirement` and `requirement` are the same after offsets between venues and price
    # scenarios. `initial_equity` counts only a part of unrealised profit.
    cells: list[int] = []
    for m, gross, direction in accounts:
        cells += m.equity, m.initial_equity, m.imr, m.mmr, m.requirement, m.initial_requirement
        cells += m.health_ppm, gross, direction
    if max(map(abs, cells), default=0) <= HEALTH_LIMIT:  # fits int64
        values = np.array(cells, np.int64).reshape(count, 9).T
        # `healthy_local`: each venue holds the share of its own margin that must be held there.
        local = np.array([margin.healthy_local for margin, _, _ in accounts], np.bool_)
        return Margins.of(np.ascontiguousarray(values), local)
    out = Margins.empty(count)
    for index, account in enumerate(accounts):
        out.put(index, *account)
    return out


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
