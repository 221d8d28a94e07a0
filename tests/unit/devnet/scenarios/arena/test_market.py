"""The arena replays a day in small steps, without an end and without a jump."""

import random
import tomllib
from itertools import pairwise

import msgspec
import pytest

from keeper.common.errors import ConfigError
from keeper.common.units import PPM
from keeper.devnet.scenarios.arena.market import (
    MAX_STEP_PPM,
    STRATEGIES,
    PriceReplay,
    read_steps,
    steps_of,
)
from keeper.devnet.scenarios.arena.traders import deposit_for
from policies.filling import FillingConfig
from policies.liquidation import LiquidationConfig

PRICE = 3_000 * 10**8


@pytest.mark.parametrize("length", [2, 5, 33, 1_440])
def test_the_steps_are_small_and_reach_the_extremes_and_the_close(length):
    rng = random.Random(length)
    series = [rng.randrange(PRICE * 7 // 10, PRICE) for _ in range(length)]
    steps = steps_of(series)
    assert (steps[0], steps[-1]) == (series[0], series[-1])
    assert (min(steps), max(steps)) == (min(series), max(series))
    assert all(abs(b - a) * PPM // a <= MAX_STEP_PPM for a, b in pairwise(steps))


def test_the_day_is_played_forwards_and_backwards():
    replay, price = PriceReplay([100, 101, 99]), 1_000
    seen = [price := replay.advance(price) for _ in range(6)]
    assert seen == [1_010, 990, 1_010, 1_000, 1_010, 990]


def test_a_saved_replay_continues_at_its_step(tmp_path):
    replay = PriceReplay(read_steps(None))
    replay.advance(PRICE)
    replay.save(tmp_path)
    assert PriceReplay.load(tmp_path) == replay


@pytest.mark.parametrize("prices", ["100\n100.1\n100", "100\n100000\n100"])
def test_prices_that_would_give_no_auctions_are_refused(tmp_path, prices):
    (tmp_path / "day.csv").write_text(f"close\n{prices}\n")
    with pytest.raises(ConfigError, match="above the lowest"):
        read_steps(tmp_path / "day.csv")


@pytest.mark.parametrize("strategy", STRATEGIES)
def test_a_keepers_settings_are_valid_and_bid_less_than_the_template(strategy):
    settings = tomllib.loads(strategy.sections)["policy"]
    assert msgspec.convert(settings["liquidation"], LiquidationConfig).bid_share_ppm <= 970_000
    assert msgspec.convert(settings["filling"], FillingConfig).least_profit_ppm >= 100


@pytest.mark.parametrize("equity_usd", [-50_000, -600, 0, 999, 5_000])
def test_even_a_bankrupt_trader_begins_its_turn_with_equity_for_its_last_credit(equity_usd):
    equity = equity_usd * PPM
    assert equity + deposit_for(equity, 0, random.Random(1)) >= 500 * PPM
    assert equity + deposit_for(equity, 6_000 * PPM, random.Random(1)) > 6_000 * PPM


def test_a_bad_row_is_named_without_an_option_that_the_devnet_lacks(tmp_path):
    (tmp_path / "day.csv").write_text("close\n100\n101\nnone\n90\n")
    with pytest.raises(ConfigError, match=r"row 4.*correct the file") as refusal:
        read_steps(tmp_path / "day.csv")
    assert "--skip-bad" not in str(refusal.value)
