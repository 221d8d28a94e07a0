"""`keeper guard backtest`: the guard over past prices, beside the same positions without one."""

import json
import random
from pathlib import Path

import pytest
from typer.testing import CliRunner

from keeper.cli.guard.app import app
from keeper.cli.guard.backtest import _tick_s
from keeper.cli.main import app as every
from keeper.common.errors import LocalError
from keeper.common.units import PPM, USD, symbol
from keeper.guard.loans.backtest import ModelLoan, random_loan, replay
from keeper.guard.rescue import GuardSettings, RescueMethod
from keeper.venues.loans.trigger import VOLATILE_RULE
from policies.api import MarketView, Price
from policies.data.series import ReadOptions
from policies.data.sources import prices_in
from policies.records.format import RecordWriter, Viewed

GUARD_SETTINGS = GuardSettings(PPM, 1_500_000, 10_000 * USD)
CASE = ModelLoan(1_050_000, 20_000 * USD, 0, (5,), has_unwind_order=False)
HOUR_S = 3_600


@pytest.mark.slow
def test_on_the_sample_the_guard_saves_every_savable_loan() -> None:
    done = CliRunner().invoke(
        app, ["backtest", "--scenario", "sample", "--positions", "40", "--health", "1.05", "--json"]
    )
    assert done.exit_code == 0, done.exception
    report = json.loads(done.stdout)
    assert report["positions"] == 40
    assert report["liquidated_without_guard"] >= 10, "control: without the guard"
    assert report["liquidated_though_savable"] == 0
    assert report["liquidated"] <= 2
    assert report["worst_health_ppm"] > PPM
    assert all(
        totals["moved_uusd"] > totals["cost_uusd"] > 0 for totals in report["rescues"].values()
    )
    assert report["liquidated_after_late_transfer"] == 0
    assert report["fixed_threshold"]["rescues"] != report["rescues"]


@pytest.mark.slow
def test_a_year_of_daily_candles_is_replayed_coarsely_with_a_note(tmp_path: Path) -> None:
    rows = [f"{1_700_006_400 + 86_400 * day},2000,2050,{1_950 - day},2000" for day in range(365)]
    (tmp_path / "year.csv").write_text("\n".join(["time,open,high,low,close", *rows]))
    assert 600 < _tick_s(tmp_path / "year.csv", ReadOptions(), 2) < 660
    (tmp_path / "week.csv").write_text("\n".join(["time,open,high,low,close", *rows[:7]]))
    done = CliRunner().invoke(app, ["backtest", str(tmp_path / "week.csv"), "--json"])
    assert "replayed every 12 s" in json.loads(done.stdout)["notes"][-1]


def test_a_fee_spike_delays_a_rescue_and_raises_its_cost() -> None:
    case = ModelLoan(1_250_000, 30_000 * USD, 0, (20,), has_unwind_order=False)
    settings = GuardSettings(PPM, 1_500_000, 30_000 * USD)
    for start_s, lost in ((600, 1), (700, 0)):  # a spike lasts from 600 s to 660 s
        prices = [(start_s + at, (2_000 - 10 * at) * 10**8) for at in range(45)]
        calm, spiking = (replay([case], settings, prices, fee_spikes=on) for on in (False, True))
        assert (calm.lost, spiking.lost) == (0, lost)
        assert spiking.moved[RescueMethod.REPAY].cost > 30 * calm.moved[RescueMethod.REPAY].cost


def test_savable_depends_on_funds_and_not_on_the_trigger_or_the_bridge() -> None:
    prices = [(2 * at, (2_000 - 2 * at) * 10**8) for at in range(251)]  # −25 % in 500 s
    late = ModelLoan(1_200_000, 0, 5_001 * USD, (900,), has_unwind_order=False)
    for floor in (PPM, 1_190_000):
        ended = replay([late], GuardSettings(floor, 1_500_000, 10_000 * USD), prices)
        assert ended.savable == 1
        assert ended.lost_though_savable == 1
        assert ended.lost_after_late_transfer == 1
    assert not replay(
        [ModelLoan(1_200_000, 0, 4_999 * USD, (5,), has_unwind_order=False)], GUARD_SETTINGS, prices
    ).savable


def test_slower_blocks_lose_a_loan_that_fast_blocks_save() -> None:
    prices = [(at, (2_000 - 12 * at) * 10**8) for at in range(35)]
    case = ModelLoan(1_130_000, 20_000 * USD, 0, (5,), has_unwind_order=False)
    assert [replay([case], GUARD_SETTINGS, prices, block_s).lost for block_s in (2, 12)] == [0, 1]


@pytest.mark.parametrize(("here", "lost"), [(0, 1), (20_000 * USD, 0)])
def test_a_guard_without_funds_saves_no_loan(here: int, lost: int) -> None:
    prices = [(10 * at, (2_000 - at) * 10**8) for at in range(300)]
    ended = replay(
        [ModelLoan(1_050_000, here, 0, (5,), has_unwind_order=False)], GUARD_SETTINGS, prices
    )
    assert (ended.unguarded_lost, ended.lost, ended.savable) == (1, lost, 1 - lost)


def test_the_daily_limit_renews_each_day() -> None:
    little = GuardSettings(PPM, 1_500_000, 200 * USD)
    low = [(0, 2_000 * 10**8), *((HOUR_S * at, 1_930 * 10**8) for at in range(1, 30))]
    for hours, spent in ((20, 200), (30, 400)):
        ended = replay([CASE], little, low[:hours])
        assert ended.moved[RescueMethod.REPAY].amount == spent * USD


def test_prices_are_read_from_a_nodes_record(tmp_path: Path) -> None:
    coins = [Price(symbol(name), 7, 18, 0) for name in ("BTC-USD", "ETH-USD")]
    with RecordWriter(tmp_path / "record-000001.fkrec") as record:
        for now in (1_000, 1_000, 2_000):
            record.append(Viewed(MarketView(1, now, 0, prices=tuple(coins))))
    assert list(prices_in(tmp_path, "eth")) == [(1, 7), (2, 7)]
    with pytest.raises(ValueError, match=r"markets \(BTC-USD, ETH-USD\); name one with --market"):
        next(prices_in(tmp_path))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "said"),
    [
        (["nowhere.csv"], "there is no file nowhere.csv"),
        (["--scenario", "tomorrow"], "no scenario of that name"),
        (["--scenario", "crash-2023-08-17"], "save it, and name its folder with --data"),
        (["--scenario", "sample", "--market", "BTC"], "no prices for BTC; its markets: ETH-USD"),
        (["--scenario", "sample", "--floor", "1.6"], "the target 1.500 is not above the floor"),
        (["--scenario", "sample", "--floor", "1.3", "--health", "1.2"], "below the floor 1.300"),
        (["--scenario", "sample", "--health", "high"], "'high' is not a number in range"),
    ],
)
def test_invalid_input_gets_a_one_line_error(
    words: list[str], said: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    done = CliRunner().invoke(app, ["backtest", *words])
    assert isinstance(done.exception, LocalError), done.output
    assert said in str(done.exception)
    assert "\n" not in done.exception.args[0]


def test_a_venues_record_names_its_coins_as_tokens(tmp_path: Path) -> None:
    coins = [Price(symbol(name), 7 + at, 18, 0) for at, name in enumerate(("WETH", "wstETH"))]
    with RecordWriter(tmp_path / "it") as record:
        record.append(Viewed(MarketView(1, 1_000, 0, prices=tuple(coins)), "aave"))
    for name, price in (("WETH", 7), ("eth", 7), ("wstETH", 8), ("WSTETH", 8)):
        assert list(prices_in(tmp_path / "it", name)) == [(1, price)]


@pytest.mark.slow
@pytest.mark.parametrize(
    "words",
    [
        ["guard", "backtest", "--positions", "5"],
        ["policy", "view"],
        ["policy", "check", "closer", "--budget-ms", "5000", "--record"],
    ],
    ids=["guard", "view", "check"],
)
def test_the_options_that_an_error_suggests_are_accepted(words: list[str], tmp_path: Path) -> None:
    rows = "".join(f"01/02/2024 10:0{at};{9 - at},000\n" for at in range(1, 9))
    (tmp_path / "it.csv").write_text(f"Date;Price\n-;-\n{rows}")
    options = ["--decimal", "point", "--dates", "day-first", "--skip-bad"]
    named = [*words, str(tmp_path / "it.csv")]
    for count in range(0, 5, 2):
        done = CliRunner().invoke(every, [*named, *options[:count]])
        assert options[count] in str(done.exception)
    done = CliRunner().invoke(every, [*named, *options])
    assert done.exit_code == 0, done.output or done.exception


def test_an_unwind_assumes_a_threshold_of_83_percent_and_a_cost_of_35_basis_points():
    case = ModelLoan(1_090_000, 0, 0, (5,), has_unwind_order=True)
    target = VOLATILE_RULE.unwind_to_ppm / PPM
    outcomes = replay([case], GUARD_SETTINGS, [(at, 2_000 * 10**8) for at in range(20)])
    health = 1.089999  # the collateral is valued rounding down
    expected = case.debt * (target - health) / (target - 0.83 * 1.0035)
    assert outcomes.moved[RescueMethod.UNWIND].amount == pytest.approx(expected, rel=1e-9)


def test_the_worst_health_factor_is_that_of_the_loans_that_survive() -> None:
    prices = [(10 * at, (2_000 - at) * 10**8) for at in range(201)]
    lost, safe = (
        ModelLoan(health, 0, 0, (5,), has_unwind_order=False) for health in (1_050_000, 2_000_000)
    )
    ended = replay([lost, safe], GUARD_SETTINGS, prices)
    assert (ended.lost, ended.worst_ppm) == (1, 1_800_000)


def test_random_loans_cover_each_size_of_local_and_remote_funds() -> None:
    rng = random.Random(1)
    loans = [random_loan(rng, 1.1, 1.5) for _ in range(50)]
    assert {loan.local_funds / USD for loan in loans} == {0, 2_000, 20_000}
    assert {loan.remote_funds / USD for loan in loans} == {5_000, 20_000, 60_000}
    assert all(1_100_000 <= loan.health_ppm <= 1_500_000 for loan in loans)
