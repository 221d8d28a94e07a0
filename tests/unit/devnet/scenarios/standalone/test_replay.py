"""Compressing candles for the guard scenario."""

from itertools import accumulate, pairwise

import pytest

from keeper.common.errors import ConfigError
from keeper.devnet.scenarios.standalone.replay import compressed, steps_of
from policies.data.series import Candle


def test_new_lows_come_in_small_steps_and_calm_candles_in_none():
    calm = [Candle(0, 1_000, 999, 1_001, 1_000)] * 500
    bars = [*calm, Candle(0, 1_000, 900, 1_000, 960), Candle(0, 960, 800, 960, 850)]
    steps = compressed(bars, 2_000)
    assert (min(steps), steps[-1]) == (1_600, 1_700)
    assert 1_920 in steps, "the rebound"
    assert len(steps) < 30
    assert all(after >= before * 0.989 for before, after in pairwise(accumulate(steps, min)))


def test_a_day_without_a_crash_is_refused(tmp_path):
    (tmp_path / "calm.csv").write_text("timestamp,price\n1700000000,2000\n1700000060,1900\n")
    with pytest.raises(ConfigError, match=r"5\.0 % below"):
        steps_of(tmp_path / "calm.csv", 2_000)
