"""The accounting of the pair backtest."""

from unittest.mock import Mock

import numpy as np
import pytest

from keeper.guard.margin import backtest
from keeper.guard.margin.backtest import TICK_S, PairTerms, path_of, replay_pair


def replay(prices, terms=None):
    path = path_of(np.arange(len(prices)) * float(TICK_S), np.array(prices, float))
    return replay_pair(path, 0, terms or PairTerms())


def test_a_deposit_that_is_still_on_its_way_costs_only_its_fee():
    """The last price makes the guard top up the long leg, for a fee of $1 on $100,000."""
    outcome = replay([*np.linspace(100, 97, 500), 96.5, 96.4])
    assert (outcome.size_kept, outcome.cost) == (1, pytest.approx(1e-5))


@pytest.mark.parametrize(
    ("price", "liquidated"), [(86.74, False), (86.73, True), (112.74, False), (112.75, True)]
)
def test_the_twin_is_liquidated_when_its_margin_of_15_percent_falls_to_2(price, liquidated):
    assert replay([100, price]).twin_liquidated is liquidated


@pytest.mark.parametrize("end", [92, 108])
def test_without_a_reserve_both_legs_shrink_by_the_same_size(end):
    outcome = replay([*np.linspace(100, end, 1_000), *[end] * 20], PairTerms(reserve=0))
    assert not outcome.liquidated
    assert 0.2 < outcome.size_kept < 0.8
    traded = 2 * (1 - outcome.size_kept)
    assert 0.0005 * traded < outcome.cost < 0.0015 * traded, "fees and slippage, and no open delta"


def test_calm_prices_need_no_plan_after_the_first(monkeypatch):
    planner = Mock(wraps=backtest.plan_hedged)
    monkeypatch.setattr(backtest, "plan_hedged", planner)
    replay(np.linspace(100, 101, 50))
    assert planner.call_count == 1
