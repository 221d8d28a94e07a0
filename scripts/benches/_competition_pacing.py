"""Backtest the bonuses that a network collects when all members run `closer`, or all `pacing`.

A run covers the three hours around a day's worst fall, with random accounts.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np

import policies
from policies.api import USD
from policies.backtest.network_terms import FINALITY_S, bond_value
from policies.backtest.score import Score
from policies.backtest.trial import Settings
from policies.data import convert, series
from scripts.benches._figure import figure
from tests.support.shared_data import shared_path

LARGE_DAYS = {
    "2024-08-05": "coinbase",
    "2025-02-03": "kraken",
    "2025-10-10": "coinbase",
    "2026-01-31": "kraken",
}
BONDS_ETHER = (1, 4, 16)
ACCOUNTS = 1_000
"""The default for a named day. Half of the accounts have a perp."""
ACCOUNTS_SEED = 2
MINUTES_BEFORE = 120
MINUTES_AFTER = 60
STEP_MS = 10_000


@dataclass(frozen=True, slots=True)
class Day:
    """A date in a file of candles."""

    file: Path
    date: str


def score_of(
    source: Path | str, policy: str, bond_ether: int, against: Sequence[str] = ()
) -> Score:
    """Return the score of one backtest in this process."""
    settings = Settings(bond=bond_value(bond_ether))
    results = policies.run(source, policy, settings=settings, against=against, in_process=True)
    return results.scores[0][0]


@cache
def _prices(file: Path) -> series.Series:
    (prices,) = series.read(file, series.ReadOptions())
    return prices


def _crash_record(day: Day, folder: Path) -> Path:
    prices = _prices(day.file)
    times, opens, lows, _, _ = prices.rows.T
    span = FINALITY_S // 60
    ratios = lows[span:] / opens[:-span]
    dates = times[:-span].astype("datetime64[ms]").astype("datetime64[D]")
    ratios[dates != np.datetime64(day.date)] = np.inf
    worst = span + int(np.argmin(ratios))
    rows = prices.rows[max(0, worst - MINUTES_BEFORE) : worst + MINUTES_AFTER]
    record = folder / f"{day.date}.fkrec"
    convert.write([replace(prices, rows=rows)], record, ACCOUNTS, ACCOUNTS_SEED, STEP_MS, day.date)
    return record


def _network_results(records: Sequence[Path], bond: int, label: str) -> None:
    for policy in ("closer", "pacing"):
        scores = [score_of(record, policy, bond, [policy] * 2) for record in records]
        name = f"{label}, all run {policy}"
        collected = sum(score.collected for score in scores)
        bonuses = sum(score.bonuses for score in scores)
        waited_ms = sum(score.wait_ms * score.tasks for score in scores)
        tasks = sum(score.tasks for score in scores)
        figure(f"{name}: bonuses that the network collects", 100 * collected / bonuses, "%")
        figure(f"{name}: mean wait for a bid", waited_ms / tasks / 1000, "s")
        figure(f"{name}: bad debt", sum(score.bad_debt for score in scores) / USD, "USD")


def run() -> None:
    """Print the figures for each bond."""
    days = [
        Day(shared_path(f"data/{exchange}_ETH_USD_{date}.jsonl.xz"), date)
        for date, exchange in LARGE_DAYS.items()
    ]
    with TemporaryDirectory() as folder:
        records = [_crash_record(day, Path(folder)) for day in days]
        for bond in BONDS_ETHER:
            _network_results(records, bond, f"large crashes, {bond} ETH")
