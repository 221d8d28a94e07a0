"""Backtest `pacing` against fixed bids, and measure the bonuses that the network collects.

A run covers the three hours around a day's worst fall, with random accounts. The two rivals run
`closer`, and all keepers have the same bond. The defaults of `pacing` were tuned with other
accounts on `LARGE_DAYS`, on 2024-04-13, and on 22 smaller falls that were deepened. The tuning used
neither `TEST_DAYS` nor `FURTHER_DAYS`. Those are milder, so the goal applies to all three sets.
"""

import sys
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np

from policies.api import USD, LiquidationPolicy, MarketView, TaskQuote, setting
from policies.backtest.in_process import LocalPolicies
from policies.backtest.network_terms import FINALITY_S, bond_value
from policies.backtest.notebook import NETWORK_RIVALS
from policies.backtest.parallel import Run
from policies.backtest.rival_policies import RivalPolicy
from policies.backtest.score import Score
from policies.backtest.trial import Settings
from policies.closer import Closer
from policies.data import convert, series
from policies.pacing import Pacing
from scripts.benches._figure import at_least, figure
from tests.support.shared_data import shared_path

HALF_YEAR = "coinbase_ETH_USD_2024-03_to_2024-08.jsonl.xz"
TEST_DAYS = ("2024-03-05", "2024-04-12", "2024-05-23", "2024-07-05")
"""The largest falls in `HALF_YEAR` that the tuning did not use: 6 to 8 % in 16 minutes."""
FURTHER_DAYS = ("2023-12-11", "2024-01-03", "2024-02-28", "2024-12-09", "2025-06-21")
"""Coinbase's other unused falls of over 6 % in 16 minutes, from October 2023 to October 2025."""
LARGE_DAYS = {
    "2024-08-05": "coinbase",
    "2025-02-03": "kraken",
    "2025-10-10": "coinbase",
    "2026-01-31": "kraken",
}
BONDS_ETHER = (1, 4, 16)
BIDS_PERCENT = (10, 30, 50, 70, 90, 99)
ACCOUNTS = (200, 1_000)
"""The defaults for a price file and for a named day. Half of the accounts have a perp."""
ACCOUNTS_SEED = 2
MINUTES_BEFORE = 120
MINUTES_AFTER = 60
STEP_MS = 10_000
GOAL_PERCENT = 90
PACING_RIVALS = (RivalPolicy(name="pacing", target="policies.pacing:Pacing"),) * 2


@dataclass(frozen=True, slots=True)
class Day:
    """A date in a file of candles."""

    file: Path
    date: str


class FixedBid(LiquidationPolicy):
    """The baseline."""

    percent = setting(99, "Share of the profit to bid.")

    def bid(self, quote: TaskQuote, view: MarketView) -> int:
        """Return a fixed share of the profit."""
        return quote.profit * self.percent // 100


def score_of(
    record: Path,
    policy: type[object],
    bond_ether: int,
    rivals: tuple[RivalPolicy, ...] = NETWORK_RIVALS,
    **config: int,
) -> Score:
    """Return the score of one backtest in this process."""
    local = LocalPolicies()
    spec = replace(local.add_class(policy), config=config)
    settings = Settings(rival_ppm=0, against=rivals, bond=bond_value(bond_ether))
    return local.run(Run(spec, settings), record, ticks=convert.MAX_TICKS, closes=False)


@cache
def _prices(file: Path) -> series.Series:
    (prices,) = series.read(file, series.ReadOptions())
    return prices


def _crash_record(day: Day, accounts: int, folder: Path) -> Path:
    prices = _prices(day.file)
    times, opens, lows, _, _ = prices.rows.T
    span = FINALITY_S // 60
    ratios = lows[span:] / opens[:-span]
    dates = times[:-span].astype("datetime64[ms]").astype("datetime64[D]")
    ratios[dates != np.datetime64(day.date)] = np.inf
    worst = span + int(np.argmin(ratios))
    rows = prices.rows[max(0, worst - MINUTES_BEFORE) : worst + MINUTES_AFTER]
    record = folder / f"{day.date}.fkrec"
    convert.write([replace(prices, rows=rows)], record, accounts, ACCOUNTS_SEED, STEP_MS, day.date)
    return record


def _profits(records: Sequence[Path], bond: int, label: str) -> None:
    """Compare `pacing` with the fixed bid that was best on each single day."""
    paced = [score_of(record, Pacing, bond).total for record in records]
    fixed = [
        [score_of(record, FixedBid, bond, percent=percent).total for percent in BIDS_PERCENT]
        for record in records
    ]
    best = [max(day) for day in fixed]
    worst_day = min(own / other for own, other in zip(paced, best, strict=True) if other)
    one_bid = max(map(sum, zip(*fixed, strict=True)))
    highest_bid = sum(day[-1] for day in fixed)
    figure(f"{label}: profit of each day's best fixed bid", sum(best) / USD, "USD")
    at_least(f"{label}: pacing, of that", 100 * sum(paced) / sum(best), "%", GOAL_PERCENT)
    figure(f"{label}: pacing on its worst day", 100 * worst_day, "%")
    figure(f"{label}: pacing, of the best one bid for all days", 100 * sum(paced) / one_bid, "%")
    figure(f"{label}: a bid of {BIDS_PERCENT[-1]} %", 100 * highest_bid / sum(best), "%")


def _network_results(records: Sequence[Path], bond: int, label: str) -> None:
    for policy, rivals in ((Closer, NETWORK_RIVALS), (Pacing, PACING_RIVALS)):
        scores = [score_of(record, policy, bond, rivals) for record in records]
        name = f"{label}, all run {rivals[0].name}"
        collected = sum(score.collected for score in scores)
        bonuses = sum(score.bonuses for score in scores)
        waited_ms = sum(score.wait_ms * score.tasks for score in scores)
        tasks = sum(score.tasks for score in scores)
        figure(f"{name}: bonuses that the network collects", 100 * collected / bonuses, "%")
        figure(f"{name}: mean wait for a bid", waited_ms / tasks / 1000, "s")
        figure(f"{name}: bad debt", sum(score.bad_debt for score in scores) / USD, "USD")


def _figures(name: str, days: Sequence[Day], *, with_network: bool = False) -> None:
    """Print the figures for each number of accounts and each bond."""
    for accounts in ACCOUNTS:
        with TemporaryDirectory() as folder:
            records = [_crash_record(day, accounts, Path(folder)) for day in days]
            for bond in BONDS_ETHER:
                label = f"{name}, {accounts} accounts, {bond} ETH"
                _profits(records, bond, label)
                if with_network:
                    _network_results(records, bond, label)


def run(further: Path | None) -> None:
    """Print the figures of each set of days. `further` is the folder with `FURTHER_DAYS`."""
    _figures("test days", [Day(shared_path(f"data/{HALF_YEAR}"), date) for date in TEST_DAYS])
    if further is None:
        sys.stderr.write("the further test days are left out, because --days is not given\n")
    else:
        days = [Day(further / f"ETH_USD_{date}.jsonl", date) for date in FURTHER_DAYS]
        _figures("further test days", days)
    large = [
        Day(shared_path(f"data/{exchange}_ETH_USD_{date}.jsonl.xz"), date)
        for date, exchange in LARGE_DAYS.items()
    ]
    _figures("large crashes", large, with_network=True)
