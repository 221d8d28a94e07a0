"""Compute a risk report over all positions, for `keeper audit risk` and the metrics.

    Book + Marks ─▶ report(…) ─▶ Report ─┬─ keeper risk (table, JSON, SVG)
                                         └─ export(report, metrics)

The report is for monitoring only. It shares the `cascade` module with the circuit breakers.

The book is all accounts' positions. VaR is value at risk, and ES is expected shortfall.
"""

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from keeper.common.legs import LegKind
from keeper.common.metrics import Metrics
from keeper.common.units import PPM, ChainId
from keeper.margin import cascade, stress
from keeper.margin.batch import NUMPY, evaluate_book
from keeper.margin.columns import sum_by
from keeper.margin.marks import Marks
from keeper.margin.positions import SCALE, Positions
from keeper.margin.readings import CascadeReading
from keeper.margin.stress import Curve, Floats
from keeper.settings.parameters import BreakerParameters, BridgeClass, RiskGroup

HEALTH_EDGES = (
    0,
    500_000,
    900_000,
    1_000_000,
    1_050_000,
    1_200_000,
    1_500_000,
    2_000_000,
    5_000_000,
)
"""Bounds of the health histogram, ppm."""
FALLS_PPM = (10_000, 20_000, 50_000, 100_000, 150_000, 200_000, 300_000, 500_000)
STRESSES: dict[str, dict[int, int]] = {
    "all -10 %": {RiskGroup.MAJOR: -100_000, RiskGroup.ALT: -100_000},
    "majors -30 %, alts -50 %": {RiskGroup.MAJOR: -300_000, RiskGroup.ALT: -500_000},
    "majors +30 %, alts +50 %": {RiskGroup.MAJOR: 300_000, RiskGroup.ALT: 500_000},
    "stables -5 %": {RiskGroup.STABLE: -50_000},
    "stables -5 %, rest -20 %": {
        RiskGroup.MAJOR: -200_000,
        RiskGroup.ALT: -200_000,
        RiskGroup.STABLE: -50_000,
    },
}


@dataclass(frozen=True, slots=True)
class LiquidationCurvePoint:
    """A point of the curve: price drop, µUSD liquidated, µUSD of bad debt, drop after a cascade."""

    fall_ppm: int
    liquidated: int
    bad_debt: int
    cascade_ppm: int


@dataclass(frozen=True, slots=True)
class StressResult:
    """The result of one stress scenario: liquidatable accounts, and bad debt in µUSD."""

    name: str
    unhealthy: int
    bad_debt: int


@dataclass(frozen=True, slots=True)
class Report:
    """All figures; money is µUSD, ratios ppm.

    Args:
        imr, mmr, gross: the sums of initial margin, of maintenance margin and of notional.
        watched: the number of accounts near liquidation.
        histogram: accounts per bin of `HEALTH_EDGES`, one more than edges.
        points, rising: one point per move of `FALLS_PPM`, for falling and for rising prices.
        multiplier_ppm: the largest further fall that liquidations cause, per unit of fall.
        probe_bad_debt: bad debt after the fall that the breaker tests the insurance fund with.
        var, shortfall: of bad debt, over the given returns at 99 %; 0 without returns.
        hhi: concentration of notional over accounts, 10,000 for one.
        exposure: collateral by the trust model of its chain's bridge.
        ages: state age per chain, s.
    """

    count: int
    equity: int
    imr: int
    mmr: int
    gross: int
    unhealthy: int
    watched: int
    histogram: tuple[int, ...]
    points: tuple[LiquidationCurvePoint, ...]
    rising: tuple[LiquidationCurvePoint, ...]
    stresses: tuple[StressResult, ...]
    multiplier_ppm: int
    probe_bad_debt: int
    depth: int
    var: int
    shortfall: int
    hhi: int
    exposure: tuple[int, ...]
    ages: tuple[tuple[ChainId, int], ...]


def report(
    book: Positions,
    marks: Marks,
    limits: BreakerParameters,
    depth: int = 0,
    returns: Sequence[float] = (),
    engine: str = "",
) -> Report:
    """Return the risk of a book.

    Args:
        book: the accounts.
        marks: the prices and margin parameters.
        limits: the breakers' parameters, which give the price falls to simulate.
        depth: µUSD that moves the price by a factor e; 0: that of the parameters (cascade.py).
        returns: price moves to take VaR and ES over (−0.1 is a fall of a tenth).
        engine: one of `batch.ENGINES`; by default the vectorised one.

    Raises:
        Unpriced: a leg has no price or parameters.
        ValueError: there is no such engine, or the depth is negative.
    """
    if depth < 0:
        raise ValueError(f"a market depth of {depth} µUSD is negative")
    chosen = engine or NUMPY
    margins = evaluate_book(book, marks, chosen)
    for key in np.unique(book.key[~margins.priced[book.owner]]):
        marks.rate_of(book.keys[key])  # the error names the market
    depth = depth or cascade.market_depth(cascade.book_sizes(book, margins), marks)
    falling, rising = cascade.curves(margins)
    reading = cascade.reading((falling, rising), depth, limits, insurance=0)
    var, shortfall = _tail(falling, rising, returns)
    equity, imr, mmr = margins.totals()
    edges = np.array(HEALTH_EDGES)
    bins = np.bincount(
        np.searchsorted(edges, margins.health, side="right"), minlength=len(edges) + 1
    )
    return Report(
        count=len(book),
        equity=equity,
        imr=imr,
        mmr=mmr,
        gross=int(margins.gross.astype(object).sum()) if len(book) else 0,
        unhealthy=int(margins.unhealthy.sum()),
        watched=int((margins.health < marks.parameters.near_ppm).sum()),
        histogram=tuple(int(n) for n in bins),
        points=_points(falling, depth),
        rising=_points(rising, depth),
        stresses=tuple(_stressed(book, marks, name, chosen) for name in STRESSES),
        multiplier_ppm=reading.multiplier_ppm,
        probe_bad_debt=reading.bad_debt,
        depth=depth,
        var=int(var),
        shortfall=int(shortfall),
        hhi=stress.concentration(margins.gross),
        exposure=exposure(book, marks),
        ages=tuple(sorted(marks.ages.items())),
    )


def cascade_reading(risk: Report, insurance: int) -> CascadeReading:
    """Return the reading for the cascade breaker."""
    return CascadeReading(risk.multiplier_ppm, risk.probe_bad_debt, insurance)


def _points(curve: Curve, depth: int) -> tuple[LiquidationCurvePoint, ...]:
    return tuple(
        LiquidationCurvePoint(
            fall, curve.liquidated(fall), curve.bad_debt(fall), curve.cascade_ppm(fall, depth)
        )
        for fall in FALLS_PPM
    )


def _stressed(book: Positions, marks: Marks, name: str, engine: str) -> StressResult:
    margins = evaluate_book(book, stress.shocked(marks, STRESSES[name]), engine)
    below = -np.minimum(margins.equity, 0)
    return StressResult(name, int(margins.unhealthy.sum()), int(below.astype(np.float64).sum()))


def _tail(falling: Curve, rising: Curve, returns: Sequence[float]) -> tuple[float, float]:
    if not len(returns):
        return 0.0, 0.0
    losses: Floats = np.array(
        [(falling if r < 0 else rising).bad_debt(int(abs(r) * PPM)) for r in returns], np.float64
    )
    return stress.value_at_risk(losses, 0.99)


def export(risk: Report, metrics: Metrics) -> None:
    """Set the gauges of a report."""
    dollars = [
        ("keeper_risk_equity_usd", "Sum of equity over accounts.", risk.equity),
        ("keeper_risk_imr_usd", "Sum of initial margin requirements.", risk.imr),
        ("keeper_risk_mmr_usd", "Sum of maintenance margin requirements.", risk.mmr),
        (
            "keeper_risk_var_usd",
            "Value at risk: bad debt at the 99 % quantile of price moves.",
            risk.var,
        ),
        (
            "keeper_risk_shortfall_usd",
            "Mean bad debt in the worst 1 % of price moves.",
            risk.shortfall,
        ),
        ("keeper_risk_depth_usd", "Market depth, weighted by open interest.", risk.depth),
        (
            "keeper_risk_probe_bad_debt_usd",
            "Bad debt after the simulated price fall that tests the insurance fund.",
            risk.probe_bad_debt,
        ),
    ]
    for name, text, value in dollars:
        metrics.gauge(name, text).set(value / PPM)
    numbers = [
        ("keeper_risk_accounts", "Accounts in the snapshot.", risk.count),
        ("keeper_risk_unhealthy_accounts", "Accounts that may be liquidated.", risk.unhealthy),
        ("keeper_risk_watched_accounts", "Accounts that are near liquidation.", risk.watched),
        (
            "keeper_risk_cascade_ratio",
            "Further liquidations that a dollar of liquidations causes, at worst.",
            risk.multiplier_ppm / PPM,
        ),
        ("keeper_risk_concentration_hhi", "Herfindahl index of notional, 0 to 10000.", risk.hhi),
    ]
    for name, text, number in numbers:
        metrics.gauge(name, text).set(number)
    health = metrics.gauge(
        "keeper_risk_health_accounts", "Histogram of the accounts' health factors.", ["below"]
    )
    names = [f"{edge / PPM:g}" for edge in HEALTH_EDGES] + ["inf"]
    for label, count in zip(names, risk.histogram, strict=True):
        health.labels(label).set(count)
    curve = metrics.gauge(
        "keeper_risk_liquidated_usd", "Value that a price fall would liquidate.", ["fall"]
    )
    for point in risk.points:
        curve.labels(f"{point.fall_ppm / PPM:g}").set(point.liquidated / PPM)
    bridges = metrics.gauge(
        "keeper_risk_exposure_usd",
        "Collateral by the trust model of its chain's bridge.",
        ["class"],
    )
    for bridge_class, value in zip(BridgeClass, risk.exposure, strict=True):
        bridges.labels(bridge_class.name.lower()).set(value / PPM)
    age = metrics.gauge("keeper_risk_state_age_seconds", "Age of the agreed state.", ["chain"])
    for chain, seconds in risk.ages:
        age.labels(str(chain)).set(seconds)


def exposure(book: Positions, marks: Marks) -> tuple[int, ...]:
    """Return collateral before haircuts per bridge class: the sum of sizes of each key, once."""
    parameters = marks.parameters
    high, low = (sum_by(book.key, column, len(book.keys)) for column in (book.size, book.quote))
    sizes = [a * SCALE + b for a, b in zip(high, low, strict=True)]
    for leg, (size, _, _) in book.wide.items():  # legs that do not fit the 64-bit columns
        sizes[book.key[leg]] += size
    classes = [0] * len(parameters.bridge_class_ppm)
    for key, size in zip(book.keys, sizes, strict=True):
        if key.kind == LegKind.COLLATERAL and size:
            rate = marks.rate_of(key)
            classes[parameters.chain_of[key.chain].bridge_class] += (
                size * rate.price // rate.divisor
            )
    return tuple(classes)
