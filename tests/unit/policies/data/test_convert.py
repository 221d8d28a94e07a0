"""A range of a price file is cut before its conversion, and long candles are named."""

import numpy as np
import pytest

from policies.backtest.trial import load
from policies.data.convert import NeededPrices, notes_of, write
from policies.data.series import Series

MINUTE_MS, DAY_MS, STEP_MS = 60_000, 86_400_000, 10_000
START_MS = 20_000 * DAY_MS


def series_of(candles, length_ms=MINUTE_MS, market="ETH-USD"):
    rows = [
        (START_MS + at * length_ms, *(10**8 * (2_000 + at % 37 + move) for move in (0, -9, 7, 1)))
        for at in range(candles)
    ]
    return Series(market, np.array(rows, dtype=np.int64))


def ticks_of(series, path, path_seed=None, needed=None):
    write(series, path, 1, 1, STEP_MS, "prices", path_seed, needed)
    return list(load(path)[1])


@pytest.mark.slow
@pytest.mark.parametrize("path_seed", [None, 3])
def test_a_range_keeps_its_prices_its_history_and_the_first_tick(tmp_path, path_seed):
    series = [series_of(600), series_of(200, 3 * MINUTE_MS, "BTC-USD")]
    since, until = START_MS + 300 * MINUTE_MS + 5_000, START_MS + 330 * MINUTE_MS
    whole = ticks_of(series, tmp_path / "whole", path_seed)
    cut = ticks_of(series, tmp_path / "cut", path_seed, NeededPrices(since, until, ((20, 120),)))
    assert cut[0] == whole[0]
    assert cut[1:] == [tick for tick in whole if cut[1].at_ms <= tick.at_ms <= cut[-1].at_ms]
    assert cut[1].at_ms < since - 21 * 120_000 < until <= cut[-1].at_ms
    assert len(cut) < len(whole) / 5


@pytest.mark.slow
def test_one_day_of_seven_years_is_converted(tmp_path):
    years, since = [series_of(7 * 365, DAY_MS)], START_MS + 2_000 * DAY_MS
    with pytest.raises(ValueError, match="choose a range with --from"):
        write(years, tmp_path / "all", 1, 1, STEP_MS, "prices")
    ticks = write(
        years, tmp_path / "day", 1, 1, STEP_MS, "", 1, NeededPrices(since, since + DAY_MS)
    )
    assert DAY_MS <= ticks * STEP_MS <= 6 * DAY_MS


def test_a_range_outside_the_file_names_the_whole_file(tmp_path):
    with pytest.raises(ValueError, match="run from 2024-10-04T00:00 to 2024-10-04T09:59 UTC"):
        ticks_of([series_of(600)], tmp_path / "none", needed=NeededPrices(START_MS + DAY_MS))


def test_long_candles_get_a_warning():
    assert notes_of([series_of(9)]) == []
    (note,) = notes_of([series_of(9, 60 * MINUTE_MS)])
    assert "60 minutes apart, which hides fast falls and the scarce bonds" in note
