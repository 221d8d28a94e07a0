import json
from decimal import Decimal
from unittest.mock import Mock

import numpy as np
import pytest
from typer.testing import CliRunner

from keeper.cli.main import app
from keeper.guard.margin import backtest
from keeper.guard.margin.backtest import GuardedPair, replay_pair
from keeper.guard.margin.model_pair import FEE, BaselinePair, FixedDistancePair, PairTerms
from keeper.guard.margin.model_venue import SPREAD, TICK_S, ModelVenue, path_of
from keeper.guard.margin.state import MarginState
from keeper.guard.margin.trigger import Swing, health_at
from keeper.guard.planner import ANY_OWN_FUNDS
from keeper.venues.margin_account import MarginAccount, MarginHolding


def path(prices):
    return path_of(np.arange(len(prices)) * float(TICK_S), np.array(prices, float))


def replay(prices, **terms):
    venue = ModelVenue(path(prices))
    return replay_pair((venue, venue), 0, PairTerms(**terms))


def test_the_backtest_measures_the_same_swing_as_the_running_guard():
    prices = 100 * np.exp(np.random.default_rng(1).normal(0, 0.003, 1_000).cumsum())
    swing = Swing()
    live = [swing.add(tick * TICK_S, price) for tick, price in enumerate(prices)]
    assert path(prices).swings == pytest.approx(live, abs=1e-9)


@pytest.mark.parametrize("size", [50, -50])
def test_the_needed_margin_and_the_needed_reduction_reach_the_target(size):
    holding = MarginHolding(
        "ETH", "ETH", Decimal(size), Decimal(2_000), tiers=((Decimal("0.02"), Decimal(0)),)
    )
    state, target = MarginState(MarginAccount("", "", (holding,), Decimal(5_000))), health_at(0.08)
    assert state.health_ppm < 1_040_000
    for source in (ANY_OWN_FUNDS, *state.reductions()):
        assert state.after(source, state.needs(source, target)) == pytest.approx(target, abs=2)


def test_calm_prices_cost_nothing_and_need_no_plan_after_the_first(monkeypatch):
    monkeypatch.setattr(backtest, "plan_hedged", planner := Mock(wraps=backtest.plan_hedged))
    guarded = replay(np.linspace(100, 101, 2_000)).guarded
    assert (guarded.size_kept, guarded.loss, planner.call_count) == (1, 0, 1)


def test_a_jump_beyond_the_margin_liquidates_the_guarded_pair_although_its_twin_survives():
    outcome = replay([100] * 50 + [110] * 50)
    assert (outcome.guarded.liquidated, outcome.twin.liquidated) == (True, False)


@pytest.mark.slow
def test_the_command_reports_a_crash_beside_the_twin(tmp_path):
    prices = [2_000] * 30 + [2_000 - 6 * minute for minute in range(90)]
    rows = [f"{1_700_000_040 + 60 * minute},{price}" for minute, price in enumerate(prices)]
    (tmp_path / "eth.csv").write_text("\n".join(["time,price", *rows]))
    arguments = ["guard", "backtest", str(tmp_path / "eth.csv"), "--pair", "--positions", "3"]
    report = json.loads(
        CliRunner().invoke(app, [*arguments, "--json"], catch_exceptions=False).stdout
    )
    assert (report["guarded_liquidated"], report["unguarded_liquidated"]) == (0, 3)
    assert 0 < report["size_kept"] < 1
    assert 0 < report["cost"] < 0.01
    assert "size kept by survivors" in CliRunner().invoke(app, arguments).stdout
    assert "--seed has no effect" in CliRunner().invoke(app, [*arguments, "--seed", "2"]).stdout


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("--pair --accounts mine.csv --max 100", "pairs does not use --accounts, --max"),
        ("--leverage 5", "loans does not use --leverage"),
    ],
)
def test_the_command_refuses_options_that_the_backtest_would_ignore(words, message):
    done = CliRunner().invoke(app, ["guard", "backtest", "prices.csv", *words.split()])
    assert message in str(done.exception)


def test_slippage_is_the_spread_plus_a_quarter_of_the_minutes_range():
    slippage = path([100] * 20 + [100, 104] * 10).slippage
    assert list(slippage) == pytest.approx([SPREAD] * 20 + [SPREAD + 0.01] * 20)


@pytest.mark.slow
@pytest.mark.parametrize("end", [80, 125])
def test_isolated_legs_in_brackets_survive_and_keep_their_released_margin(end):
    prices = [*np.linspace(100, end, 600), *[end] * 20]
    tiers = ((Decimal("0.004"), Decimal(0)), (Decimal("0.02"), Decimal(800)))
    cross, isolated = (
        replay(prices, isolated=flag, tiers=(tiers, tiers)) for flag in (False, True)
    )
    assert (isolated.guarded.liquidated, isolated.twin.liquidated) == (False, True)
    assert 0 < isolated.guarded.size_kept < 1
    assert isolated.guarded.size_kept == pytest.approx(cross.guarded.size_kept, abs=0.05)
    assert isolated.guarded.loss == pytest.approx(cross.guarded.loss, abs=200)


def test_a_deposit_that_is_still_on_its_way_costs_only_its_fee():
    guarded = replay([*np.linspace(100, 97, 500), 96.5, 96.4]).guarded
    assert (guarded.size_kept, guarded.loss) == (1, 1)


@pytest.mark.parametrize(
    ("price", "liquidated"), [(86.74, False), (86.73, True), (112.74, False), (112.75, True)]
)
def test_the_twin_is_liquidated_when_its_margin_of_15_percent_falls_to_2(price, liquidated):
    assert replay([100, price]).twin.liquidated is liquidated


@pytest.mark.parametrize("end", [92, 108])
def test_without_a_reserve_both_legs_shrink_by_the_same_size(end):
    guarded = replay([*np.linspace(100, end, 1_000), *[end] * 20], reserve=0).guarded
    assert (guarded.liquidated, guarded.reduced) == (False, True)
    assert 0.2 < guarded.size_kept < 0.9
    traded = 2 * (1 - guarded.size_kept) * 100_000
    assert 0.0005 * traded < guarded.loss < 0.0015 * traded, "fees and slippage, and little delta"


@pytest.mark.slow
@pytest.mark.parametrize("pair", [GuardedPair, BaselinePair])
def test_the_loss_is_what_the_accounts_lack_at_the_end(pair):
    prices = 100 * np.exp(np.random.default_rng(3).normal(-0.0002, 0.002, 2_000).cumsum())
    venues = ModelVenue(path(prices)), ModelVenue(path(prices), deleveraging={300: 0.3})
    held = pair(venues, 0, PairTerms(reserve=0))
    result = held.run()
    assert result.trading > 0
    assert result.loss == pytest.approx(20_000 - held.equity(0) - held.equity(1), abs=0.01)


def test_a_liquidation_takes_the_margin_and_leaves_the_other_leg_open_for_an_hour():
    twin = replay([*np.linspace(100, 86.7, 100), *np.linspace(86.7, 96.7, 1_000)]).twin
    assert twin.penalties == pytest.approx(1_500, abs=200)
    assert (twin.trading, twin.loss - twin.penalties) == (0, pytest.approx(10_000))


def test_an_order_fills_what_the_book_reports_and_leaves_it_thinner():
    venue = ModelVenue(path([100] * 9))
    pair = BaselinePair((venue, venue), 0, PairTerms(value=10**7))
    shown = float(venue.path.book(0, 0).size_within(Decimal("99.48"), buy=False))
    assert pair.fill(0, 10**5, 99.48) == pytest.approx(shown) == 40_000
    assert pair.trading == pytest.approx(4_000_000 * (FEE + SPREAD + 0.0025))
    assert pair.fill(0, 10**5, 99.48) == pytest.approx(0, abs=1e-6)


def test_the_book_is_thin_after_a_swing():
    thin = path([100] * 20 + [95] * 20)
    assert thin.depth(39) == pytest.approx(thin.depth(0) / 50)


def test_the_guard_follows_deleveraging_at_once_and_counts_that_as_no_reduction():
    falling = path(np.linspace(100, 99, 200))
    venues = ModelVenue(falling), ModelVenue(falling, deleveraging={100: 0.4})
    pair = GuardedPair(venues, 0, PairTerms())
    assert not pair.run().reduced
    assert pair.sizes == pytest.approx([600, -600], abs=1)


@pytest.mark.slow
@pytest.mark.parametrize(("down", "liquidated"), [(0, True), (1, False)])
def test_only_an_outage_of_the_endangered_legs_venue_loses_it(down, liquidated):
    falling = path(np.linspace(100, 88, 400))
    venues = [ModelVenue(falling, outages=[range(10, 400)] * (leg == down)) for leg in (0, 1)]
    assert GuardedPair(venues, 0, PairTerms(reserve=0)).run().liquidated is liquidated


@pytest.mark.parametrize("shared", [True, False])
def test_a_leg_gets_only_half_of_a_reserve_that_is_not_shared(shared):
    guarded = replay(np.linspace(100, 87, 3_000), shared_reserve=shared).guarded
    assert (guarded.liquidated, guarded.reduced) == (False, not shared)


def test_the_fixed_rule_closes_both_legs_at_its_distance():
    for end, kept in ((90, 1), (89, 0)):
        venue = ModelVenue(path([*np.linspace(100, end, 500), *[end] * 9]))
        result = FixedDistancePair((venue, venue), 0, PairTerms(), 0.03, 0.02).run()
        assert (result.liquidated, result.size_kept) == (False, kept)
