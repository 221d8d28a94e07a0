"""Judge tuning on worlds that it did not see: a guided search, and `pacing` against a fixed bid.

Both use the default world, and the tuner and the comparison that users have.
"""

from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from statistics import fmean
from tempfile import TemporaryDirectory
from typing import Any

from scipy.stats import ttest_1samp

from policies.api import PPM, USD
from policies.backtest.commands import name_of
from policies.backtest.compare import compare
from policies.backtest.crash_worlds import read_crashes
from policies.backtest.sweeps.results import Sweep
from policies.backtest.sweeps.search import UNSEEN_SEED, sweep
from policies.backtest.sweeps.setting_ranges import parse_range
from policies.backtest.trial import Settings
from policies.backtest.verdict import PolicyVerdict
from policies.data.initial_state import PRICE_UNIT
from policies.data.series import ReadOptions
from scripts.benches._figure import at_least, figure
from tests.support.shared_data import shared_path

TUNING_DAYS = {
    "2024-04-13": "coinbase",
    "2024-08-05": "coinbase",
    "2025-02-03": "kraken",
    "2025-10-10": "coinbase",
    "2026-01-31": "kraken",
}
HALF_YEAR = "data/coinbase_ETH_USD_2024-03_to_2024-08.jsonl.xz"
FIXED_BID = "closer@min_profit=0"
"""It bids `bid_share_ppm` of the profit."""
PERCENTS = (10, 30, 50, 70, 90, 99, 100)
DAY_WORLDS = 60
RANGES = ("bid_share_ppm=500000..1000000", "forecast_ppm=0..400000", "step_ppm=0..2000000")
GUIDED_TRIALS, RANDOM_TRIALS = 40, 120
SEARCH_WORLDS, UNSEEN_WORLDS = 10, 60
SEARCHES, SEED_STEP = 4, 1_000
"""Each pair of searches has its own worlds."""


def tuning_days() -> list[Path]:
    """Return the files of the days on which `pacing` was tuned."""
    names = (f"{exchange}_ETH_USD_{date}.jsonl.xz" for date, exchange in TUNING_DAYS.items())
    return [shared_path(f"data/{name}") for name in names]


def unseen_days(folder: Path) -> list[Path]:
    """Write each crash of a half year that touches no tuning day, and return the files."""
    files: list[Path] = []
    for crash in read_crashes([shared_path(HALF_YEAR)], ReadOptions(), "")[0]:
        candles = list(crash.series)
        dates = {f"{datetime.fromtimestamp(one.at_ms / 1000, UTC):%F}" for one in candles}
        if dates.isdisjoint(TUNING_DAYS):
            lines = ["time,open,high,low,close"]
            for one in candles:
                prices = (price / PRICE_UNIT for price in (one.open, one.high, one.low, one.close))
                lines.append(",".join(map(str, (one.at_ms, *prices))))
            files.append(folder / f"ETH-USD-{len(files)}.csv")
            files[-1].write_text("\n".join(lines))
    return files


def _means(verdict: PolicyVerdict) -> list[float]:
    return [fmean(one.profits) / USD for one in verdict.outcomes]


def _with_best_settings(found: Sweep) -> str:
    assert found.policy is not None
    return name_of(found.policy)


def pacing() -> None:
    """Print the profit of `pacing` on unseen days, against the fixed bid that tuned best."""
    shares = {"bid_share_ppm": [percent * PPM // 100 for percent in PERCENTS]}
    found = sweep(None, FIXED_BID, shares, prices=tuning_days(), worlds=DAY_WORLDS, test_worlds=0)
    best_percent = found.best()[0]["bid_share_ppm"] * 100 / PPM
    for row in found.best():
        figure(f"on the tuning days: {row['bid_share_ppm']} ppm", row["total"] / USD, "USD a world")
    figure("verdict_best_fixed_bid_on_the_tuning_days", best_percent, "%")
    with TemporaryDirectory() as folder:
        days, best = unseen_days(Path(folder)), _with_best_settings(found)
        highest = [f"{FIXED_BID},bid_share_ppm={share}" for share in shares["bid_share_ppm"][-2:]]
        names = list(dict.fromkeys(("pacing", best, *highest)))
        verdict = compare(*names, prices=days, worlds=DAY_WORLDS, seed=UNSEEN_SEED)
    means = dict(zip(names, _means(verdict), strict=True))
    paced, fixed = means["pacing"], means[best]
    figure("verdict_unseen_crashes", len(days), "crashes")
    for name, mean in means.items():
        figure(f"on unseen days: {name}", mean, "USD a world")
    at_least("verdict_pacing_on_unseen_days", paced / fixed, "of the fixed bid", 1)


def _searched(seed: int) -> list[float]:
    """Return the unseen profit after a guided search, after a random one, and without any."""
    ranges = [parse_range(text) for text in RANGES]
    options: dict[str, Any] = {"worlds": SEARCH_WORLDS, "settings": Settings(seed=seed)}
    search = partial(sweep, None, "pacing", ranges, test_worlds=0, **options)
    bests = map(_with_best_settings, (search(guided=GUIDED_TRIALS), search(draw=RANDOM_TRIALS)))
    return _means(compare(*bests, "pacing", worlds=UNSEEN_WORLDS, seed=UNSEEN_SEED + seed))


def guided(first_seed: int) -> None:
    """Print what the best settings of guided and of random searches earn in unseen worlds."""
    ratios = []
    for seed in range(first_seed, first_seed + SEARCHES * SEED_STEP, SEED_STEP):
        by_guide, by_chance, untuned = _searched(seed)
        for name, mean in (("guided", by_guide), ("random", by_chance), ("untuned", untuned)):
            figure(f"seed {seed}: {name}", mean, "USD a world")
        ratios.append(by_guide / by_chance)
    name, unit = f"verdict_guided_search_of_{GUIDED_TRIALS}", "of the random search"
    interval = ttest_1samp(ratios, 1).confidence_interval()
    figure(f"{name}_at_least", interval.low, unit)
    figure(f"{name}_at_most", interval.high, unit)
    at_least(name, fmean(ratios), unit, 1)
