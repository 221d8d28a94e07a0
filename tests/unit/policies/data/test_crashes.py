"""Invented crashes resemble the real ones, and a file's crashes are found."""

from dataclasses import replace
from random import Random

import numpy as np
import pytest

from policies.data.crashes import MINUTE_MS, REAL_SHAPES, crashes_in, invented
from policies.data.datasets import sample
from policies.data.series import ReadOptions, Series, read
from tests.support.shared_data import shared_path


def depth_and_minutes(series: Series) -> tuple[float, int]:
    lows, highs = series.rows[:, 2], series.rows[:, 3]
    low = lows.argmin()
    top = highs[: low + 1].max()
    halfway = np.flatnonzero(highs[: low + 1] >= (top + lows[low]) / 2)[-1]
    return 1 - lows[low] / top, low - halfway + 1


@pytest.mark.parametrize(
    "name",
    [
        "binanceus_BTC_USD_2021-05-19.json.xz",
        "coinbase_ETH_USD_2024-04-13.jsonl.xz",
        "coinbase_ETH_USD_2024-08-05.jsonl.xz",
        "coinbase_ETH_USD_2025-10-10.jsonl.xz",
        "kraken_ETH_USD_2025-02-03.jsonl.xz",
        "kraken_ETH_USD_2026-01-31.jsonl.xz",
    ],
)
def test_a_shape_is_that_of_its_real_day(name: str) -> None:
    (series,) = read(shared_path(f"data/{name}"), ReadOptions())
    depth, minutes = max(depth_and_minutes(crash.series) for crash in crashes_in(series))
    shape = REAL_SHAPES[name.partition(".")[0][-10:]]
    assert (depth, minutes) == (pytest.approx(shape.depth, abs=0.001), shape.minutes)


def test_invented_crashes_span_the_depths_and_speeds_of_the_real_ones() -> None:
    drawn = [invented(Random(seed)) for seed in range(100)]
    depths, minutes = zip(*(depth_and_minutes(crash.series) for crash in drawn), strict=True)
    assert 0.04 < min(depths) < 0.08
    assert 0.23 < max(depths) < 0.32
    assert 0.11 < np.median(depths) < 0.17
    assert 3 <= np.median(minutes) <= 9
    assert all("invented" in crash.about for crash in drawn)


def test_each_crash_of_a_long_file_is_found_once() -> None:
    day = sample()
    later = day.rows + np.array([len(day) * MINUTE_MS, 0, 0, 0, 0])
    found = crashes_in(replace(day, rows=np.concatenate((day.rows, later))))
    assert [crash.about[:38] for crash in found] == [
        f"ETH-USD falls by 12 % until 2000-01-0{date}" for date in (1, 2)
    ]
    assert [len(crash.series) for crash in found] == [181, 181]


@pytest.mark.parametrize("rows", [2, 600])
def test_calm_prices_give_their_deepest_fall(rows: int) -> None:
    (crash,) = crashes_in(replace(sample(), rows=sample().rows[:rows]))
    assert "falls by 0 %" in crash.about
    assert len(crash.series) >= 2


def test_daily_candles_are_refused() -> None:
    daily = sample().rows[:9] * np.array([1_440, 1, 1, 1, 1])
    with pytest.raises(ValueError, match="candles of 24 hours"):
        crashes_in(replace(sample(), rows=daily))
