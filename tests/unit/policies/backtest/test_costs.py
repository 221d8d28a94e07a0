"""With a chain, gas rises in a crash and sales move the price. A random path hides the low."""

import json
from random import Random

import numpy as np
import pytest
from msgspec.structs import replace
from typer.testing import CliRunner

from keeper.cli.policy.app import app
from policies.api import COLLATERAL, legs_of
from policies.backtest.costs import CHAINS, GWEI, MarketConditions, costs_of
from policies.backtest.simulators.market import MarketSimulator
from policies.data.convert import path_of
from policies.data.initial_state import ETH, PRICE_UNIT, USDC, generate_view
from policies.data.paths import random_path
from policies.data.series import Series
from policies.lib.sizing import impact_ppm
from policies.lib.view_index import is_lending

START = generate_view(2_000 * PRICE_UNIT, 0, 200, 7)
CANDLE = (2_000_000, 1_800_000, 2_010_000, 1_950_000)


def conditions_after(*prices):
    conditions = MarketConditions(START, CHAINS["ethereum"])
    for minute, price in enumerate(prices):
        conditions.advance(minute * 60_000, {ETH: price * PRICE_UNIT, USDC: PRICE_UNIT})
    return conditions


@pytest.mark.parametrize(
    ("prices", "gwei"),
    [
        ((2_000, 2_000), 10),
        ((2_000, 1_900), 95),
        ((2_000, 1_500), 350),
        ((2_000, 1_800, 2_000), 350),
        ((2_000, *[1_800] * 15), 10),
    ],
)
def test_gas_follows_the_recent_price_range_and_is_paid_in_ether(prices, gwei):
    (gas,) = conditions_after(*prices).gas()
    assert (gas.price_wei, gas.coin_price) == (gwei * GWEI, prices[-1] * PRICE_UNIT)


def test_sales_consume_depth_which_recovers_and_a_crash_halves_it():
    def impact(conditions, ether):
        return impact_ppm(conditions.depth()[0].points, ether * 10**18)

    calm = conditions_after(2_000)
    assert (impact(calm, 50), impact(calm, 200)) == (6_000, 15_000)
    assert impact(conditions_after(2_000, 1_800), 100) == 15_000
    calm.sell(ETH, 150 * 10**18)
    assert impact(calm, 50) == 15_000
    calm.advance(60_000, {ETH: 2_000 * PRICE_UNIT})
    assert impact(calm, 125) == 15_000
    calm.sell(ETH, 10**24)
    assert impact(calm, 1) is None


def test_a_liquidation_into_exhausted_depth_reverts_and_pays_gas():
    env = MarketSimulator(START, CHAINS["ethereum"])
    env.tick(1_000, ((ETH, 2_000 * PRICE_UNIT),))
    loans = filter(is_lending, env.tick(2_000, ((ETH, 1_300 * PRICE_UNIT),)).tasks)
    first, *_, last = (env.settle(task, task.max_size) for task in loans)
    assert (first.reverted, last.reverted, last.volume) == (False, True, 0)
    assert last.profit == -204_750_000  # 450,000 gas at 350 gwei and 1,300 USD


@pytest.mark.parametrize(
    ("choice", "why"),
    [
        (("", 1), "needs a chain"),
        (("x",), "choose one of ethereum"),
        (("base", 2, 1), "impossible"),
    ],
)
def test_impossible_costs_are_refused(choice, why):
    with pytest.raises(ValueError, match=why):
        costs_of(*choice)


@pytest.mark.parametrize("ticks", [1, 2, 3, 6, 60])
def test_a_random_path_starts_at_the_open_and_reaches_both_extremes(ticks):
    for seed in range(30):
        path = list(random_path(CANDLE, ticks, Random(seed)))
        assert (len(path), path[0]) == (ticks, CANDLE[0])
        assert min(path) == (CANDLE[1] if ticks > 1 else CANDLE[0])
        assert max(path) == (CANDLE[2] if ticks > 2 else CANDLE[0])


def test_the_first_tick_reveals_the_low_only_on_the_fixed_path():
    bars = Series("", np.array([(minute * 60_000, *CANDLE) for minute in range(200)]))

    def lows_guessed(seed):
        prices = [price for _, price in path_of(bars, 10_000, seed)]
        guesses = [
            2 * second - first for first, second in zip(prices[::6], prices[1::6], strict=True)
        ]
        return sum(abs(guess - CANDLE[1]) < 2_000 for guess in guesses)

    assert lows_guessed(None) == 200
    assert lows_guessed(1) < 10
    assert list(path_of(bars, 10_000, 1)) == list(path_of(bars, 10_000, 1))
    assert list(path_of(bars, 10_000, 1)) != list(path_of(bars, 10_000, 2))


@pytest.mark.slow
def test_the_report_states_its_assumptions_and_charges_real_gas(tmp_path):
    rows = "".join(f"{1_700_000_040 + 60 * at},{2000 - 20 * at}\n" for at in range(20))
    (tmp_path / "eth.csv").write_text("time,price\n" + rows)

    def report(*options):
        arguments = [
            "backtest",
            str(tmp_path / "eth.csv"),
            "--policy",
            "closer",
            "--json",
            "--unlimited-bond",
            *options,
        ]
        found = json.loads(CliRunner().invoke(app, arguments).stdout)
        (score,) = found["policies"]
        return " ".join((found["world"], *found["assumptions"])), score["gas"] / score[
            "executed"
        ] / 1e6

    assumed, usd = report("--chain", "none", "--path", "fixed")
    assert "reveals each candle's low" in assumed
    assert "constant at 30 gwei of a token worth 1 USD" in assumed
    assert usd < 0.02
    assumed, usd = report("--chain", "ethereum", "--crash-gas-gwei", "100")
    assert "10 gwei when calm, rising to 100 gwei" in assumed
    assert "a random path" in assumed
    assert 20 < usd < 90


def test_a_repayment_shrinks_to_what_the_collateral_covers():
    simulator = MarketSimulator(replace(START, depth=()))
    view = simulator.tick(1_000, ((ETH, 100 * PRICE_UNIT),))
    task = next(filter(is_lending, view.tasks))
    (account,) = [account for account in view.accounts if account.account == task.account]
    (collateral,) = [leg for leg in legs_of(account) if leg.kind == COLLATERAL]
    worth = collateral.size * 100 // 10**12
    repaid = worth * 10**6 // (10**6 + task.terms[0].bonus_ppm)
    possible = simulator.best_profit(task)
    result = simulator.settle(task, task.max_size)
    assert result.volume == pytest.approx(repaid, abs=2)
    assert result.profit == pytest.approx(worth - repaid - simulator.gas_cost(task), abs=2)
    assert possible == pytest.approx(result.profit, abs=2)
    assert simulator.settle(task, task.max_size).reverted, "no collateral is left"
