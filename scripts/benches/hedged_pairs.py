"""The dollars that hedged pairs lose with the guard, with no guard, and with a fixed-distance rule.

A pair has $1 million in each leg and 5 % of that in reserve for each. A crash day is also mirrored
into a squeeze (price becomes 1 / price). An ordinary period is a week of March to August 2024
without a crash day. Days and weeks alternate by date between the tuning half and the reported half.
`--tuning` measures the tuning half. docs/explanation/hedged-positions.md has the sources.
"""

import json
import lzma
import sys
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from decimal import Decimal
from pathlib import Path
from statistics import fmean

import numpy as np

from keeper.devnet.exchanges.ledger import LARGE_COIN
from keeper.guard.margin.backtest import GuardedPair
from keeper.guard.margin.model_pair import (
    FLAT,
    BaselinePair,
    FixedDistancePair,
    PairResult,
    PairTerms,
)
from keeper.guard.margin.model_venue import SPREAD, TICK_S, Floats, ModelVenue, PricePath
from tests.support.figures import at_least, at_most, exit_by_goals, figure

DATA = Path(__file__).resolve().parents[3] / "shared" / "data"
MONTHS = "coinbase_ETH_USD_2024-03_to_2024-08.jsonl.xz"
CRASH_DAYS = (
    "2021-05-19", "2022-06-13", "2024-04-13", "2024-08-05", "2025-02-03", "2025-10-10",
    "2026-01-31",
)  # fmt: skip
"""The wick of 2021-10-21 is left out. It was on one exchange, and no mark price followed it."""
SEEDS, LEVERAGES, TICKS = range(1, 6), (3, 5, 10), 60 // TICK_S
PATHS, STARTS = 4, 3
"""The paths of a crash day for each seed and direction, and the pairs that open on each path."""
TERMS = PairTerms(value=1_000_000, shared_reserve=False)
BINANCE = tuple((Decimal(rate), Decimal(deduction)) for _, rate, deduction in LARGE_COIN)
VARIANTS = {
    "shared_reserve": replace(TERMS, shared_reserve=True),
    "brackets": replace(TERMS, tiers=(BINANCE, FLAT)),
    "isolated": replace(TERMS, isolated=True, tiers=(BINANCE, FLAT)),
}
"""With brackets, the long has Binance's for ETH. The flat 2 % is Hyperliquid's first tier."""
FIXED_RULE, EARLY_RULE = (0.05, 0.002), (0.11, 0.002)
"""The distance and the order depth of the simple rule. That depth lost least on the tuning half,
and so did the second distance. At leverage 10, it closes every pair after a move of 2 %."""
BASELINES = "unguarded", "fixed", "early"
CALM_GAP, GAP_PER_SWING = 0.0001, 0.05
"""The standard deviation of a venue's mark from the common price. It is drawn for each minute."""
OUTAGE_CHANCE, OUTAGE_S = 0.2, (60, 300)
DELEVERAGING_CHANCE, DELEVERAGED = 0.2, (0.1, 0.5)
"""Each chance is for one venue and one crash day. Incidents start at times of a high swing."""
Venues = Sequence[ModelVenue]


def candles_in(pattern: str) -> Floats:
    """Return rows of (milliseconds, open, high, low, close)."""
    with lzma.open(next(DATA.glob(pattern)), "rt") as lines:
        return np.array([json.loads(line)[:5] for line in lines], np.float64)


def path_through(candles: Floats, rng: np.random.Generator, *, mirrored: bool = False) -> PricePath:
    """Return prices that reach the nearer extreme of each minute first, and then the other one."""
    _, opens, high, low, close = candles.T
    down = opens - low > high - opens
    levels = np.stack([opens, np.where(down, high, low), np.where(down, low, high), close], 1)
    inner = np.sort(rng.random((len(candles), TICKS - 2)).argsort(1)[:, :2] + 1, 1)
    first = np.arange(len(candles))[:, None] * TICKS
    knots = np.hstack([first, first + inner, first + TICKS - 1])
    ticks = np.arange(len(candles) * TICKS, dtype=np.float64)
    prices = np.interp(ticks, knots.ravel(), levels.ravel())
    slippage = np.repeat(SPREAD + (high / low - 1) / 4, TICKS)
    return PricePath(opens[0] ** 2 / prices if mirrored else prices, slippage)


def venue_near(common: PricePath, rng: np.random.Generator) -> ModelVenue:
    """Return a venue whose marks differ from the common prices, the more the higher the swing."""
    minutes = np.arange(0, len(common.prices), TICKS)
    gaps = rng.normal(0, CALM_GAP + GAP_PER_SWING * common.swings[minutes])
    marks = common.prices * (1 + np.interp(np.arange(len(common.prices)), minutes, gaps))
    return ModelVenue(PricePath(marks, common.slippage))


def with_incidents(venue: ModelVenue, rng: np.random.Generator) -> ModelVenue:
    """Draw a venue's outage and its deleveraging."""
    weights = venue.path.swings**2
    down, closed = map(int, rng.choice(len(weights), 2, p=weights / weights.sum()))
    outage = range(down, down + int(rng.uniform(*OUTAGE_S)) // TICK_S)
    part = float(rng.uniform(*DELEVERAGED))
    return replace(
        venue, outages=[outage] if rng.random() < OUTAGE_CHANCE else [],
        deleveraging={closed: part} if rng.random() < DELEVERAGING_CHANCE else {},
    )  # fmt: skip


def crash_days(*, tuning: bool, paths: int = PATHS) -> Iterator[Venues]:
    """Yield the two venues of each path through a half's crash days and their squeezes."""
    for index in range(not tuning, len(CRASH_DAYS), 2):
        candles = candles_in(f"*_USD_{CRASH_DAYS[index]}.json*")
        for seed in SEEDS:
            for number in range(2 * paths):
                rng = np.random.default_rng((seed, index, number))
                common = path_through(candles, rng, mirrored=bool(number % 2))
                yield [with_incidents(venue_near(common, rng), rng) for _ in range(2)]


def ordinary_weeks(*, tuning: bool) -> Iterator[Venues]:
    """Yield the two venues of each path through a half's ordinary weeks."""
    candles = candles_in(MONTHS)
    days = candles[:, 0].astype(np.int64).astype("datetime64[ms]").astype("datetime64[D]")
    crashes = np.array(CRASH_DAYS, "datetime64[D]")
    firsts = [day for day in np.unique(days)[:-6:7] if not any(abs(crashes - day - 3) <= 3)]
    for index in range(not tuning, len(firsts), 2):
        week = candles[(firsts[index] <= days) & (days < firsts[index] + 7)]
        for seed in SEEDS:
            rng = np.random.default_rng((seed, index))
            common = path_through(week, rng)
            yield [venue_near(common, rng) for _ in range(2)]


def tenth_of_october(*, refusing: bool) -> Iterator[Venues]:
    """Yield the long at Binance and the short at Hyperliquid, with that day's reported events."""

    def tick(hour: int, minute: int) -> int:
        return (hour * 60 + minute) * TICKS

    candles = candles_in("*_USD_2025-10-10.json*")
    slow, refusals = range(tick(21, 18), tick(21, 51)), range(tick(21, 18), tick(23, 4))
    half_in_steps = dict.fromkeys(range(tick(21, 16), tick(21, 27), TICKS), 1 - 0.5 ** (1 / 11))
    for seed in SEEDS:
        rng = np.random.default_rng(seed)
        common = path_through(candles, rng)
        long, short = venue_near(common, rng), venue_near(common, rng)
        yield [
            replace(long, slow_transfers=[slow], refusals=[refusals] if refusing else []),
            replace(short, deleveraging=half_in_steps),
        ]


@dataclass(frozen=True, slots=True)
class Trial:
    """One pair under each rule. `prompt` has no guard, but an owner who reacts in ten minutes."""

    guard: PairResult
    unguarded: PairResult
    fixed: PairResult
    early: PairResult
    prompt: PairResult
    has_outage: bool


def trials(cases: Iterator[Venues], all_terms: Sequence[PairTerms]) -> list[list[Trial]]:
    """Return the trials for each of some terms. Pairs open during the first fifth of a case."""
    found = defaultdict(list)
    for venues in cases:
        for start in np.linspace(0, len(venues[0].path.prices) // 5, STARTS):
            for terms in all_terms:
                pair = venues, int(start), terms
                results = (
                    GuardedPair(*pair), BaselinePair(*pair), FixedDistancePair(*pair, *FIXED_RULE),
                    FixedDistancePair(*pair, *EARLY_RULE), BaselinePair(*pair, delay_s=600),
                )  # fmt: skip
                guard, unguarded, fixed, early, prompt = (one.run() for one in results)
                has_outage = any(venue.outages for venue in venues)
                found[terms].append(Trial(guard, unguarded, fixed, early, prompt, has_outage))
    return [found[terms] for terms in all_terms]


def mean(rows: Sequence[Trial], rule: str, measure: str = "loss") -> float:
    """Return the mean of one field of a rule's results."""
    return fmean([getattr(getattr(row, rule), measure) for row in rows] or [0])


def show(name: str, rows: Sequence[Trial]) -> None:
    """Print each rule's mean loss with its parts, its worst loss, and the pairs that it lost."""
    for rule in ("guard", *BASELINES):
        for measure in ("loss", "penalties", "trading"):
            figure(f"pairs_{name}_{rule}_{measure}", round(mean(rows, rule, measure)), "USD")
        worst = max(getattr(row, rule).loss for row in rows)
        figure(f"pairs_{name}_{rule}_worst_loss", round(worst), "USD")
        lost = sum(getattr(row, rule).liquidated for row in rows)
        figure(f"pairs_{name}_{rule}_liquidated", lost, f"of {len(rows)}")
        figure(f"pairs_{name}_{rule}_size_kept", round(100 * mean(rows, rule, "size_kept")), "%")
    figure(f"pairs_{name}_prompt_owner_loss", round(mean(rows, "prompt")), "USD")


def survival(name: str, rows: Sequence[Trial]) -> None:
    """Print how many guarded pairs were liquidated, and the size that the others kept."""
    alive = [row for row in rows if not row.guard.liquidated]
    answered = [row for row in rows if not row.has_outage]
    figure(f"{name}_liquidated_without_outage", 100 * mean(answered, "guard", "liquidated"), "%")
    at_most(f"{name}_liquidated", 100 * mean(rows, "guard", "liquidated"), "%", 0.5)
    at_least(f"{name}_size_kept", 100 * mean(alive, "guard", "size_kept"), "%", 40)


def main() -> None:
    """Print the figures."""
    if not (DATA / MONTHS).exists():
        figure("pairs_data", 0, "files", f"{MONTHS} in ../shared/data", ok=False)
        return
    tuning, all_terms = "--tuning" in sys.argv, [replace(TERMS, leverage=n) for n in LEVERAGES]
    crashes = dict(zip(LEVERAGES, trials(crash_days(tuning=tuning), all_terms), strict=True))
    weeks = dict(zip(LEVERAGES, trials(ordinary_weeks(tuning=tuning), all_terms), strict=True))
    for leverage in LEVERAGES:
        show(f"crash_{leverage}x", crashes[leverage])
        show(f"ordinary_{leverage}x", weeks[leverage])
        survival(f"pairs_{leverage}x", crashes[leverage])
    survivors = [row for row in crashes[5] if not row.unguarded.liquidated]
    reduced = 100 * mean(survivors, "guard", "reduced")
    at_most("pairs_crash_5x_reduced_needlessly", reduced, "%", 25)
    variants = trials(crash_days(tuning=tuning, paths=1), list(VARIANTS.values()))
    for name, rows in zip(VARIANTS, variants, strict=True):
        show(name, rows)
        survival(f"pairs_{name}", rows)
    for name, refusing in (("october", False), ("october_refusing", True)):
        show(name, *trials(tenth_of_october(refusing=refusing), [TERMS]))


if __name__ == "__main__":
    main()
    exit_by_goals()
