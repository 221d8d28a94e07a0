"""Routing respects caps, limits and deadlines, prefers better lanes, and conserves amounts."""

from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from keeper.common.units import ChainId
from keeper.route.congestion import LaneHistory, ObservedDelivery, with_observations
from keeper.route.graph import Graph, Lane, edges_of, output_for
from keeper.route.netting import TransferRequest, net
from keeper.route.quote import RouteRequest, check_quote, quote
from keeper.route.rebalance import RebalancingProblem, exposure_of, rebalance
from keeper.route.risk import cvar, hazards_of, scenarios
from keeper.settings.parameters import BridgeClass
from policies.lib.inventory_levels import Demand, Levels, Stock, levels, order_quantity, spare
from tests.support.bridges.route_markets import AWAY, END, HOME, START, lane, small_graph

AMOUNT = 10**11
OTHER = ChainId(7)


@st.composite
def lanes(draw: st.DrawFn) -> tuple[Lane, ...]:
    drawn = []
    for number in range(1, draw(st.integers(2, 7))):
        ends = draw(st.sampled_from([(HOME, AWAY), (HOME, AWAY), (HOME, OTHER), (OTHER, AWAY)]))
        drawn.append(
            lane(
                number,
                origin=ends[0],
                destination=ends[1],
                fee_ppm=draw(st.integers(0, 5000)),
                fee_fixed=draw(st.sampled_from([0, 0, 10**5, 10**8])),
                p95_ms=draw(st.integers(1, 100)) * 1000,
                capacity=draw(st.integers(1, 2 * AMOUNT)),
                queue=draw(st.sampled_from([0, 0, 10**9])),
                curvature=draw(st.sampled_from([0, 10**14])),
                verifier=bytes([draw(st.integers(1, 3))]) * 32,
                security=draw(st.sampled_from(list(BridgeClass))),
                cursed=draw(st.sampled_from([False, False, False, True])),
            )
        )
    return tuple(drawn)


@settings(max_examples=60, deadline=None)
@given(lanes(), st.sampled_from([0, 40_000, 90_000]), st.integers(0, AMOUNT))
@pytest.mark.slow
def test_a_quote_respects_caps_limits_and_deadline(
    offered: tuple[Lane, ...], deadline: int, limit: int
) -> None:
    request = RouteRequest(START, END, AMOUNT, deadline, ((b"\x01" * 32, limit),))
    route = quote(Graph((), offered), request)
    exposure = 0
    for hop in route.hops:
        way = hop.edge.way
        assert isinstance(way, Lane)
        assert not way.cursed
        assert hop.amount <= way.available
        assert hop.min_out <= output_for(hop.edge, hop.amount)
        exposure += hop.amount if way.verifier == b"\x01" * 32 else 0
    assert exposure <= limit
    assert route.sent <= AMOUNT
    if deadline:
        assert route.latency_ms <= deadline
    assert check_quote(Graph((), offered), request, route, 10**9) is None
    assert route.delivered <= route.certificate.bound


@settings(max_examples=40, deadline=None)
@given(
    st.integers(0, 3000),
    st.integers(1, 3000),
    st.integers(10**9, 2 * AMOUNT),
    st.integers(0, 10**6),
)
def test_a_worse_lane_is_taken_only_when_the_better_is_full(
    fee: int, extra: int, room: int, fixed: int
) -> None:
    good = lane(1, fee_ppm=fee, capacity=room)
    bad = lane(2, fee_ppm=fee + extra, fee_fixed=fixed, p95_ms=90_000)
    route = quote(Graph((), (good, bad)), RouteRequest(START, END, AMOUNT))
    carried = {hop.edge.way: hop.amount for hop in route.hops}
    if carried.get(bad, 0) > AMOUNT // 10**6:
        assert carried[good] >= room - AMOUNT // 10**6
    worse = quote(
        Graph((), (replace(good, fee_ppm=fee + 2 * extra), bad)), RouteRequest(START, END, AMOUNT)
    )
    assert worse.delivered <= route.delivered + AMOUNT // 10**6


def test_invalid_lanes_and_pools_are_skipped_without_failing_the_quote() -> None:
    good = lane(1)
    invalid = (
        lane(2, fee_ppm=10**6),
        lane(3, fee_ppm=-1),
        lane(4, fee_fixed=-5),
        lane(5, curvature=-1),
        lane(6, capacity=0),
        lane(7, curvature=1),
    )
    swaps = (
        replace(small_graph().swaps[0], fee_ppm=10**6),
        replace(small_graph().swaps[0], venue=b"\x22" * 20, weights=(0, 1)),
        replace(small_graph().swaps[0], venue=b"\x23" * 20, reserves=(0, 1)),
    )
    graph, request = Graph(swaps, (good, *invalid)), RouteRequest(START, END, 10**9)
    route = quote(graph, request)
    assert [hop.edge.way for hop in route.hops] == [good]
    assert len(route.left_out) == len(swaps) + len(invalid) - 1
    assert check_quote(graph, request, route, 10**6) is None
    task = RebalancingProblem(((HOME, 10**9),), ((AWAY, 10**8),))
    moved = rebalance((good, *invalid), task)
    assert [move.path for move in moved.moves] == [(good,)]


def test_a_tampered_quote_is_refused() -> None:
    graph = small_graph()
    request = RouteRequest(START, END._replace(asset=small_graph().swaps[0].assets[1]), 3 * 10**11)
    route = quote(graph, request)
    assert check_quote(graph, request, route, 10_000) is None
    assert route.certificate.gap_ppb <= 10_000
    hop = route.hops[0]
    costlier = replace(
        graph, lanes=tuple(replace(offered_lane, fee_ppm=9000) for offered_lane in graph.lanes)
    )
    forged = [
        replace(route, delivered=route.delivered + 1),
        replace(route, hops=route.hops[1:]),
        replace(route, hops=(replace(hop, min_out=hop.min_out + 1), *route.hops[1:])),
        replace(route, hops=(replace(hop, amount=request.amount + 1), *route.hops[1:])),
        replace(route, hops=(replace(hop, done_ms=0), *route.hops[1:])),
        replace(
            route,
            certificate=replace(route.certificate, bound=route.certificate.value * 999 // 1000),
        ),
        replace(route, hops=(hop, hop, *route.hops[1:])),
        replace(route, hops=(replace(hop, min_out=-1), *route.hops[1:])),
        replace(route, sent=route.sent - 1),
        replace(route, request=replace(request, deadline_ms=1)),
        replace(route, request=replace(request, exclude=frozenset({b"\x09" * 20}))),
    ]
    for tampered in forged:
        assert check_quote(graph, request, tampered, 10**9) is not None
    assert check_quote(costlier, request, route, 10**9) is not None


@settings(max_examples=30, deadline=None)
@given(lanes(), st.sampled_from([0, 40_000, 120_000]), st.integers(10**9, AMOUNT))
def test_rebalancing_respects_caps_limits_and_deadline(
    offered: tuple[Lane, ...], deadline: int, limit: int
) -> None:
    cases = scenarios(hazards_of(offered))
    task = RebalancingProblem(
        ((HOME, AMOUNT),),
        ((AWAY, AMOUNT // 4),),
        deadline,
        ((HOME, 10**6),),
        ((b"\x01" * 32, limit),),
        cases,
        950_000,
        AMOUNT // 2,
    )
    plan = rebalance(offered, task)
    if not plan.moves:
        assert plan.status == "infeasible"
        return
    carried: dict[Lane, int] = {}
    for move in plan.moves:
        assert not deadline or move.latency_ms <= deadline
        for used_lane in move.path:
            assert not used_lane.cursed
            carried[used_lane] = carried.get(used_lane, 0) + move.amount
    assert all(amount <= used_lane.available for used_lane, amount in carried.items())
    exposed = exposure_of(plan.moves)
    assert exposed.get(b"\x01" * 32, 0) <= limit
    assert cvar(exposed, cases, 950_000) <= AMOUNT // 2 + len(plan.moves)
    assert sum(move.arrives for move in plan.moves) >= AMOUNT // 4
    assert sum(move.amount for move in plan.moves) <= AMOUNT
    assert plan.bound <= plan.cost


@settings(max_examples=60, deadline=None)
@given(
    st.lists(st.tuples(st.integers(1, 4), st.integers(1, 4), st.integers(0, 10**12)), max_size=12)
)
def test_netted_amounts_balance_on_every_chain(rows: list[tuple[int, int, int]]) -> None:
    intents = [TransferRequest(ChainId(a), ChainId(b), amount) for a, b, amount in rows]
    netted = net(intents)
    sums: dict[int, int] = {}
    for intent, amount in zip(intents, netted, strict=True):
        assert 0 <= amount <= intent.amount
        sums[intent.origin] = sums.get(intent.origin, 0) - amount
        sums[intent.destination] = sums.get(intent.destination, 0) + amount
    assert not any(sums.values())


def test_a_cycle_is_netted_up_to_its_smallest_amount() -> None:
    rows = ((1, 2, 10), (2, 3, 8), (3, 1, 9))
    assert net([TransferRequest(ChainId(a), ChainId(b), amount) for a, b, amount in rows]) == (
        8,
        8,
        8,
    )


def test_inventory_in_flight_is_not_ordered_again() -> None:
    demand = Demand().updated(5_000, 1_000_000, 1_000_000)
    rule = levels(demand, 600_000, 10, 100)
    assert order_quantity(Stock(rule.low - 1), rule) == rule.high - rule.low + 1
    assert order_quantity(Stock(rule.low - 1, in_flight=rule.high), rule) == 0
    assert spare(Stock(rule.high + 7, promised=2), rule) == 5
    assert spare(Stock(5, in_flight=100), Levels(10, 20)) == 5


def test_congestion_and_a_halt_update_the_lane() -> None:
    original = lane(1)
    late = LaneHistory(
        tuple(ObservedDelivery(700, 90_000) for _ in range(20)), queue=10**9, cleared_per_s=10**8
    )
    now = with_observations(original, late)
    assert (now.fee_ppm, now.p95_ms, now.available) == (700, 100_000, original.capacity - 10**9)
    assert with_observations(original, LaneHistory(cursed=True)).cursed
    assert edges_of(with_observations(original, LaneHistory()))[0].way == original


def test_lanes_of_one_verifier_fail_together() -> None:
    shared = [lane(1, verifier=b"v" * 32), lane(2, verifier=b"v" * 32), lane(3)]
    cases = scenarios(hazards_of(shared))
    assert len(hazards_of(shared)) == 2
    exposed = {b"v" * 32: 2 * AMOUNT, bytes([3]) * 32: AMOUNT}
    assert max(sum(exposed[name] for name in case.failed) for case in cases) == 3 * AMOUNT
    assert cvar(exposed, cases, 999_990) > cvar(exposed, cases, 950_000)
