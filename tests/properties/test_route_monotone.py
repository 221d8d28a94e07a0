"""A worse lane never improves a plan or is preferred, and a plan strands no funds."""

from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from keeper.common.units import ChainId
from keeper.route.amounts import DUST_RATIO, size_route, stranded
from keeper.route.graph import Graph, Lane, Place, SwapPool, edges_of, output_for
from keeper.route.quote import Quote, RouteRequest, check_quote, quote
from keeper.route.rebalance import RebalancingProblem, rebalance
from tests.support.bridges.route_markets import AWAY, END, HOME, START, USDC, WETH, lane

AMOUNT = 10**11
OTHER = ChainId(7)
TOLERANCE = AMOUNT // 10**6
"""Tolerance for the optimiser's gap and for rounding to whole units."""


@st.composite
def networks(draw: st.DrawFn) -> tuple[Lane, ...]:
    """Draw direct lanes and lanes through a third chain, without fixed fees."""
    pairs = [(HOME, AWAY), (HOME, AWAY), (HOME, OTHER), (OTHER, AWAY)]
    return tuple(
        lane(
            number,
            origin=ends[0],
            destination=ends[1],
            fee_ppm=draw(st.integers(0, 5000)),
            p95_ms=draw(st.integers(1, 100)) * 1000,
            capacity=draw(st.integers(AMOUNT // 50, 2 * AMOUNT)),
        )
        for number, ends in enumerate(
            draw(st.lists(st.sampled_from(pairs), min_size=2, max_size=6)), start=1
        )
    )


def worse(original: Lane, how: int) -> Lane:
    """Return the lane with one property made worse."""
    return (
        replace(original, fee_ppm=original.fee_ppm + 700),
        replace(original, capacity=original.capacity // 3),
        replace(original, p95_ms=original.p95_ms + 45_000),
        replace(original, cursed=True),
        replace(original, queue=original.capacity // 2),
    )[how]


def quote_over(lanes: tuple[Lane, ...], deadline_ms: int) -> Quote:
    return quote(Graph((), lanes), RouteRequest(START, END, AMOUNT, deadline_ms))


@settings(max_examples=80, deadline=None)
@given(networks(), st.integers(0, 5), st.integers(0, 4), st.sampled_from([0, 60_000]))
@pytest.mark.slow
def test_a_lane_made_worse_never_makes_a_plan_better(
    lanes: tuple[Lane, ...], which: int, how: int, deadline_ms: int
) -> None:
    at = which % len(lanes)
    before = quote_over(lanes, deadline_ms)
    after = quote_over((*lanes[:at], worse(lanes[at], how), *lanes[at + 1 :]), deadline_ms)
    assert after.delivered <= before.delivered + TOLERANCE
    assert after.certificate.bound <= before.certificate.bound + TOLERANCE


@settings(max_examples=100, deadline=None)
@given(networks(), st.sampled_from([10**9, AMOUNT, 100 * AMOUNT]))
@pytest.mark.slow
def test_a_plan_reaches_its_bound_and_strands_no_funds(
    lanes: tuple[Lane, ...], amount: int
) -> None:
    graph, request = Graph((), lanes), RouteRequest(START, END, amount)
    route = quote(graph, request)
    assert route.delivered >= route.certificate.bound - max(amount // 10**6, TOLERANCE // 10)
    net_inflow: dict[Place, int] = {}
    for hop in route.hops:
        origin, end = hop.edge.origin, hop.edge.destination
        net_inflow[origin] = net_inflow.get(origin, 0) - hop.amount
        net_inflow[end] = net_inflow.get(end, 0) + hop.min_out
    rest = {place: left for place, left in net_inflow.items() if place not in (START, END)}
    assert all(0 <= left <= amount // DUST_RATIO for left in rest.values())
    assert check_quote(graph, request, route, 10**9) is None


@settings(max_examples=80, deadline=None)
@given(networks())
@pytest.mark.slow
def test_a_dominated_parallel_lane_is_used_last(lanes: tuple[Lane, ...]) -> None:
    route = quote_over(lanes, 0)
    carried = {hop.edge.way: hop.amount for hop in route.hops}
    for candidate in lanes:
        for other in lanes:
            parallel = (candidate.origin, candidate.destination) == (
                other.origin,
                other.destination,
            )
            better = (candidate.fee_ppm, candidate.p95_ms), (other.fee_ppm, other.p95_ms)
            if parallel and better[0] < better[1] and candidate.p95_ms <= other.p95_ms:
                assert (
                    carried.get(other, 0) <= TOLERANCE
                    or carried.get(candidate, 0) >= candidate.available - TOLERANCE
                )


def funnel() -> tuple[Lane, Lane, Lane, Lane]:
    """Return a cheap and a costly lane that feed a narrow lane, and one direct lane."""
    cheap = lane(1, destination=OTHER, fee_ppm=100, capacity=15 * 10**8)
    costly = lane(2, destination=OTHER, fee_ppm=900, capacity=4 * 10**9)
    narrow = lane(3, origin=OTHER, fee_ppm=100, capacity=2 * 10**9)
    return cheap, costly, narrow, lane(4, fee_ppm=300, capacity=10**9)


def test_no_more_is_sent_than_the_next_hop_can_carry() -> None:
    cheap, costly, narrow, direct = funnel()
    for amount in (4 * 10**9, 10**11, 10**13):
        route = funnel_quote(amount)
        carried = {hop.edge.way: hop.amount for hop in route.hops}
        assert carried[narrow] == narrow.capacity
        assert (carried[cheap], carried[direct]) == (cheap.capacity, direct.capacity)
        rest = narrow.capacity - output_for(edges_of(cheap)[0], cheap.capacity)
        (edge,) = edges_of(costly)
        assert output_for(edge, carried[costly]) == rest > output_for(edge, carried[costly] - 1)
        assert route.sent == sum(carried[first_hop] for first_hop in (cheap, costly, direct))
        assert route.certificate.gap_ppb < 1000


def funnel_quote(amount: int) -> Quote:
    return quote(Graph((), funnel()), RouteRequest(START, END, amount))


def test_the_check_rejects_a_plan_that_strands_funds() -> None:
    graph, request = Graph((), funnel()), RouteRequest(START, END, 10**11)
    route = funnel_quote(10**11)
    assert check_quote(graph, request, route, 1000) is None
    _, costly, _, _ = funnel()
    hops = tuple(
        replace(hop, amount=costly.capacity, min_out=output_for(hop.edge, costly.capacity))
        if hop.edge.way == costly
        else hop
        for hop in route.hops
    )
    more = costly.capacity - next(hop.amount for hop in route.hops if hop.edge.way == costly)
    wasteful = replace(route, hops=hops, sent=route.sent + more)
    fault = check_quote(graph, request, wasteful, 1000)
    assert fault is not None
    assert fault.startswith("the plan leaves")
    assert fault.endswith(f"on chain {OTHER}")


def test_the_output_of_one_input_unit_may_be_left_over() -> None:
    """One µUSD buys 5·10¹¹ wei, so no plan can fill a narrow lane exactly."""
    pool = SwapPool(HOME, b"\x31" * 20, (USDC, WETH), (10**12, 5 * 10**23), 3000)
    narrow = replace(lane(1, fee_ppm=0, capacity=3 * 10**17 + 12_345), asset=WETH)
    graph, end = Graph((pool,), (narrow,)), Place(AWAY, WETH)
    request = RouteRequest(START, end, 10**9)
    route = quote(graph, request)
    bought, carried = route.hops
    assert (carried.amount, route.delivered) == (narrow.capacity, narrow.capacity)
    assert output_for(bought.edge, bought.amount - 1) < narrow.capacity < bought.min_out
    assert check_quote(graph, request, route, 10**9) is None
    two = bought.amount + 2
    hops = (replace(bought, amount=two, min_out=output_for(bought.edge, two)), carried)
    fault = check_quote(graph, request, replace(route, hops=hops, sent=two), 10**9)
    assert fault is not None
    assert fault.startswith("the plan leaves")


def test_a_path_that_only_strands_funds_is_not_used() -> None:
    cheap, _, narrow, _ = funnel()
    flows = dict.fromkeys([*edges_of(cheap), *edges_of(replace(narrow, fee_fixed=3 * 10**9))], 1.0)
    route = size_route(flows, (START, END), 10**11, ())
    assert (route.delivered, stranded(route.hops, END)) == (0, {})
    assert route.sent == 0


@settings(max_examples=30, deadline=None)
@given(networks(), st.integers(0, 5), st.integers(0, 4), st.integers(1, 20))
def test_a_lane_made_worse_never_makes_moves_cheaper(
    lanes: tuple[Lane, ...], which: int, how: int, share: int
) -> None:
    at = which % len(lanes)
    task = RebalancingProblem(((HOME, AMOUNT),), ((AWAY, AMOUNT * share // 100),), 120_000)
    before = rebalance(lanes, task)
    after = rebalance((*lanes[:at], worse(lanes[at], how), *lanes[at + 1 :]), task)
    if after.moves:
        assert before.moves
        assert after.cost >= before.bound
