"""Rebalancing matches a brute-force search in cost, and is deterministic."""

from dataclasses import replace
from itertools import combinations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from keeper.common.units import PPM, ChainId
from keeper.route import milp
from keeper.route.graph import Lane
from keeper.route.rebalance import Rebalance, RebalancingProblem, exposure_of, rebalance
from keeper.route.risk import cvar, failure_ppm, hazards_of, scenarios
from keeper.settings.parameters import BridgeClass
from tests.support.bridges.route_markets import AWAY, HOME, lane, lanes

AMOUNT = 10**11
GAS = 3 * 10**7
OTHER, LAST = ChainId(7), ChainId(8)


@st.composite
def parallel(draw: st.DrawFn) -> tuple[Lane, ...]:
    """Draw parallel lanes whose costs differ by realistic amounts."""
    return tuple(
        lane(
            number,
            fee_ppm=draw(st.integers(0, 400)),
            fee_fixed=draw(st.integers(0, 60)) * 10**6,
            capacity=draw(st.integers(5, 90)) * 10**9,
            p95_ms=draw(st.integers(1, 60)) * 60_000,
        )
        for number in range(1, draw(st.integers(2, 7)) + 1)
    )


def cheapest(offered: tuple[Lane, ...], need: int) -> float | None:
    """Return the lowest cost over all subsets of lanes, filling each subset cheapest first."""
    best: float | None = None
    for many in range(1, len(offered) + 1):
        for chosen in combinations(offered, many):
            cost = float(sum(way.fee_fixed + GAS for way in chosen))
            left = float(need)
            for way in sorted(chosen, key=lambda way: (way.fee_ppm + failure_ppm(way), way.bridge)):
                keeps = (PPM - way.fee_ppm) / PPM
                part = min(left, (way.available - way.fee_fixed) * keeps)
                left -= part
                cost += part / keeps * (way.fee_ppm + failure_ppm(way)) / PPM
            if left <= 0 and (best is None or cost < best):
                best = cost
    return best


@settings(max_examples=80, deadline=None)
@given(parallel(), st.integers(5, 95))
@pytest.mark.slow
def test_no_set_of_lanes_is_cheaper(offered: tuple[Lane, ...], share: int) -> None:
    need = AMOUNT * share // 100
    task = RebalancingProblem(((HOME, 2 * AMOUNT),), ((AWAY, need),), gas=((HOME, GAS),))
    best, plan = cheapest(offered, need), rebalance(offered, task)
    if best is None:
        assert plan.status == "infeasible"
        return
    if plan.status == "infeasible":  # allowed only by a margin of rounding and fees
        assert cheapest(offered, need + 100 * len(offered)) is None
        return
    assert plan.status == "optimal"
    assert plan.bound <= best * 1.000001 + 2
    assert plan.cost <= best * 1.001 + 1000  # the model slightly overweights fixed fees
    assert plan.cost >= best * 0.9999 - 1000


def ring(bent: int = 0) -> tuple[tuple[Lane, ...], RebalancingProblem]:
    ends = ((HOME, AWAY), (HOME, OTHER), (OTHER, AWAY), (LAST, AWAY), (HOME, LAST), (LAST, OTHER))
    ways = tuple(
        lane(
            number,
            origin=origin,
            destination=other,
            fee_ppm=100 + 37 * number % 90 + bent,
            fee_fixed=number * 3 * 10**6,
            capacity=6 * 10**10,
            verifier=bytes([number % 3]) * 32,
        )
        for number, (origin, other) in enumerate(ends * 2, start=1)
    )
    cases = scenarios(hazards_of(ways))
    surplus = ((HOME, AMOUNT), (LAST, AMOUNT))
    need = ((AWAY, AMOUNT), (OTHER, AMOUNT // 3))
    task = RebalancingProblem(surplus, need, 0, ((HOME, GAS),), (), cases, 950_000, 0, 50_000)
    return ways, task


def test_the_plan_does_not_depend_on_the_order_or_on_the_clock() -> None:
    ways, task = ring()
    plan = rebalance(ways, task)
    assert plan.status == "optimal"
    assert plan == rebalance(ways[::-1], task) == rebalance(ways, task)
    assert plan != rebalance(ring(200)[0], task)


def test_a_search_that_hits_the_node_limit_reports_it() -> None:
    ways, task = ring()
    assert rebalance(ways, task, nodes=0) == Rebalance((), 0, 0, "limit")
    cut, complete = rebalance(ways, task, nodes=1), rebalance(ways, task)
    assert cut.bound <= complete.cost
    assert not cut.moves or cut.cost >= complete.bound


@pytest.mark.slow
def test_a_binding_cvar_limit_is_respected() -> None:
    tight, task = ring()
    sure = BridgeClass.CANONICAL
    ways = tuple(  # six cheap multisig lanes and six costly canonical lanes
        replace(way, capacity=2 * AMOUNT, security=BridgeClass.MULTISIG)
        if place < 6
        else replace(way, capacity=2 * AMOUNT, security=sure, fee_ppm=700, verifier=b"c" * 32)
        for place, way in enumerate(tight)
    )
    task = replace(task, cvar_ppm=0, cases=scenarios(hazards_of(ways)))
    free = rebalance(ways, task)
    tail = cvar(exposure_of(free.moves), task.cases, task.alpha_ppm)
    costs = [free.cost]
    for share in (95, 85, 75):
        limit = tail * share // 100
        plan = rebalance(ways, replace(task, cvar_limit=limit))
        assert plan.status == "optimal"
        assert cvar(exposure_of(plan.moves), task.cases, task.alpha_ppm) <= limit
        assert plan.bound <= plan.cost
        costs.append(plan.cost)
    assert costs[-1] > costs[0], "the limit was binding"
    nothing = rebalance(ways, replace(task, cvar_limit=1))
    assert nothing == Rebalance((), 0, 0, "infeasible")


def test_a_plan_reported_as_optimal_is_optimal(monkeypatch: pytest.MonkeyPatch) -> None:
    """HiGHS uses absolute tolerances, so without scaling its bound exceeds a real plan's cost."""
    plan = rebalance(*lanes(4, 4, seed=11))
    assert plan.status == "optimal"
    monkeypatch.setattr(milp, "_COST_SCALE", 1.0)
    unscaled = rebalance(*lanes(4, 4, seed=11))
    assert unscaled.bound > plan.cost >= plan.bound
