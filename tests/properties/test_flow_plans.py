"""Plan files: a valid plan passes the check against the same lanes, and an altered one fails."""

import json
from collections.abc import Callable
from dataclasses import replace
from functools import cache
from typing import Any

import pytest
from hypothesis import assume, given, settings
from hypothesis import strategies as st

from keeper.common.errors import ConfigError
from keeper.common.units import PPM
from keeper.contracts.records.escrow import FlowLeg
from keeper.flows.migration import quote_exact_output, route_legs
from keeper.flows.offers import OfferState, build_graph
from keeper.flows.plans import (
    PlanCheck,
    PlannedFlow,
    check_plan,
    overdraft_faults,
    planned_to_json,
    read_planned,
)
from keeper.route.graph import Graph
from keeper.route.plans import ClaimedPlan, plan_of
from keeper.route.quote import Quote, RouteRequest, check_quote
from tests.properties.maker_lanes import ACCOUNT, HERE, NETWORK, OWNER, THERE, offers

DEPOSIT_PPM = 10_000
EXAMPLES = 40
"""Kept low because each example solves several routes, which is slow."""
WANTED = 6 * 10**8
"""More than one lane's capacity, and less than the total capacity."""
fees = st.lists(st.integers(1, 20_000), min_size=3, max_size=8)
capacities = st.lists(st.integers(5 * 10**8, 10**10), min_size=8, max_size=8)


@cache  # many examples have the same lanes
def best_route(graph: Graph) -> Quote | None:
    return quote_exact_output(graph, RouteRequest(HERE, THERE, WANTED, 60_000))


def best_plan(
    fees: list[int], capacities: list[int]
) -> tuple[Graph, PlannedFlow, tuple[FlowLeg, ...]]:
    """Return a graph of lanes, the best plan over it, and the legs that execute the plan."""
    now = {
        offer: OfferState(room, 0, 10**12, DEPOSIT_PPM)
        for offer, room in zip(offers(fees), capacities, strict=False)
    }
    graph = build_graph(NETWORK, now)
    route = best_route(graph)
    assert route is not None
    legs = route_legs(NETWORK, route, owner=OWNER, account=ACCOUNT, deposit_ppm=DEPOSIT_PPM)
    return graph, PlannedFlow(plan_of(graph, route), OWNER, ACCOUNT, DEPOSIT_PPM), legs


def run_check(
    graph: Graph, plan: PlannedFlow, legs: tuple[FlowLeg, ...], deadline_ms: int = 60_000
) -> PlanCheck:
    return check_plan(NETWORK, graph, plan, legs, deadline_ms=deadline_ms, allowed_ppb=PPM)


@settings(max_examples=EXAMPLES)
@given(fees, capacities, st.randoms(use_true_random=False))
def test_an_honest_plan_passes(fees: list[int], capacities: list[int], rng: Any) -> None:
    graph, plan, legs = best_plan(fees, capacities)
    again = read_planned(json.loads(json.dumps(planned_to_json(plan))), "plan.json")
    assert again == plan
    other = [replace(leg, deposit=0) for leg in legs]
    rng.shuffle(other)
    assert run_check(graph, again, tuple(other)) == PlanCheck((), ())
    more = replace(legs[0], amount=legs[0].amount + 1)
    assert run_check(graph, again, (*legs, more, legs[0])).extra_legs == (more, legs[0])


Change = Callable[[ClaimedPlan, int], ClaimedPlan]


def with_changed_plan(planned: PlannedFlow, change: Change, by: int = 0) -> PlannedFlow:
    return replace(planned, plan=change(planned.plan, by))


def hop(name: str, sign: int) -> Change:
    def change(plan: ClaimedPlan, by: int) -> ClaimedPlan:
        first, *rest = plan.steps
        first = replace(first, **{name: getattr(first, name) + sign * by})
        return replace(plan, steps=(first, *rest))

    return change


CHANGES: tuple[Change, ...] = (
    *(hop(name, sign) for name in ("amount", "least_out") for sign in (1, -1)),
    lambda plan, by: replace(plan, sent=plan.sent + by),
    lambda plan, by: replace(plan, sent=plan.sent - by),
    lambda plan, by: replace(plan, delivered=plan.delivered + by),
    lambda plan, by: replace(plan, delivered=plan.delivered - by),
    lambda plan, by: replace(plan, bound=plan.bound - by - plan.bound // 1_000),
    lambda plan, by: replace(plan, bound=plan.bound + by + plan.bound // 500),
    lambda plan, _: replace(plan, steps=plan.steps[1:]),
    lambda plan, _: replace(plan, steps=(*plan.steps, plan.steps[0])),
    lambda plan, _: replace(plan, prices=tuple((at, price // 2) for at, price in plan.prices)),
    lambda plan, _: replace(plan, prices=plan.prices[1:]),
)


@settings(max_examples=EXAMPLES)
@given(fees, capacities, st.integers(1, 10**7))
@pytest.mark.slow
def test_a_changed_plan_never_passes(fees: list[int], capacities: list[int], by: int) -> None:
    graph, plan, legs = best_plan(fees, capacities)
    assert run_check(graph, plan, legs).faults == ()
    for at, change in enumerate(CHANGES):
        assert run_check(graph, with_changed_plan(plan, change, by), legs).faults, f"change {at}"
    for other in (replace(plan, owner=b"\x77" * 20), replace(plan, account=b"\x77" * 32)):
        assert run_check(graph, other, legs).faults


@settings(max_examples=EXAMPLES)
@given(fees, capacities, st.integers(0, 7))
@pytest.mark.slow
def test_a_flow_that_lacks_a_payment_never_passes(
    fees: list[int], capacities: list[int], which: int
) -> None:
    graph, plan, legs = best_plan(fees, capacities)
    which %= len(legs)
    rest = legs[:which] + legs[which + 1 :]
    (fault,) = run_check(graph, plan, rest).faults
    assert str(legs[which].amount) in fault
    for change in ({"amount": legs[which].amount + 1}, {"payer": b"\x78" * 20}, {"chain": 9}):
        assert run_check(graph, plan, (*rest, replace(legs[which], **change))).faults


@settings(max_examples=EXAMPLES)
@given(fees, capacities)
@pytest.mark.slow
def test_a_plan_that_excludes_a_better_lane_never_passes(
    fees: list[int], capacities: list[int]
) -> None:
    """The check catches a lane that is excluded by omitting its maker or by a tight deadline."""
    graph, plan, _ = best_plan(fees, capacities)
    used = {step.ends[0] for step in plan.plan.steps}
    fewer = Graph(lanes=tuple(lane for lane in graph.lanes if lane.bridge not in used))
    route = best_route(fewer)
    assume(route is not None)
    assert route is not None
    costlier = PlannedFlow(plan_of(fewer, route), OWNER, ACCOUNT, DEPOSIT_PPM)
    legs = route_legs(NETWORK, route, owner=OWNER, account=ACCOUNT, deposit_ppm=DEPOSIT_PPM)
    assert run_check(fewer, costlier, legs).faults == ()
    assume((route.sent - plan.plan.sent) * 500 > plan.plan.sent)
    assert run_check(graph, costlier, legs).faults
    too_tight = with_changed_plan(
        plan, lambda plan, _: replace(plan, request=replace(plan.request, deadline_ms=19_999))
    )
    assert any("excludes the lane" in fault for fault in run_check(graph, too_tight, legs).faults)


def test_a_maker_with_two_lanes_to_one_place_cannot_pay_twice() -> None:
    direct, first, second = offers([300, 200, 200])
    second = replace(second, maker=direct.maker)  # the same maker also serves the indirect path
    room = {direct: 5 * 10**8, first: 10**10, second: 5 * 10**8}
    graph = build_graph(NETWORK, {offer: OfferState(has, 0, 10**12) for offer, has in room.items()})
    for amount, faults in ((4 * 10**8, 0), (6 * 10**8, 1)):
        route = quote_exact_output(graph, RouteRequest(HERE, THERE, amount))
        assert route is not None
        assert (
            check_quote(graph, route.request, route, PPM) is None
        )  # each lane alone has enough capacity
        plan = PlannedFlow(plan_of(graph, route), OWNER, ACCOUNT, 0)
        legs = route_legs(NETWORK, route, owner=OWNER, account=ACCOUNT, deposit_ppm=0)
        assert len(overdraft_faults(graph, plan.plan)) == faults
        assert list(run_check(graph, plan, legs, 0).faults) == overdraft_faults(graph, plan.plan)


GOOD = planned_to_json(best_plan([300, 200, 200], [10**10] * 8)[1])
ROUTE = GOOD["plan"]
HOP, SEALED = ROUTE["hops"][0], ROUTE["certificate"]


def route(**fields: Any) -> dict[str, Any]:
    return {"plan": ROUTE | fields}


def request(**fields: Any) -> dict[str, Any]:
    return route(request=ROUTE["request"] | fields)


@pytest.mark.parametrize(
    "change",
    [
        {"extra": 1},
        {"plan": None},
        {"payer": "0x11"},
        {"account": "0x11"},
        {"account": None},
        {"deposit_ppm": PPM + 1},
        request(extra=1),
        request(exclude=["0x" + "11" * 20]),
        request(limits={"0x" + "11" * 32: 0}),
        request(limits={"0x" + "11" * 32: 5}),
        request(amount=0),
        request(amount=1.5),
        request(amount=True),
        request(amount=1 << 256),
        request(deadline_ms=-1),
        request(**{"from": ROUTE["request"]["to"]}),
        request(**{"from": "USDC"}),
        request(**{"from": 5}),
        route(hops=[]),
        route(hops=ROUTE["hops"] * 16),
        route(hops={"0": HOP}),
        route(hops=[5]),
        route(hops=[HOP | {"done_ms": 1}]),
        route(hops=[HOP | {"least_out": -1}]),
        route(hops=[HOP | {"to": "1:" + "x" * 33}]),
        route(sent="5"),
        route(delivered=0),
        route(certificate=None),
        route(certificate={"bound": 5}),
        route(certificate=SEALED | {"loads": [0]}),
        route(certificate=SEALED | {"loads": {"0x" + "11" * 32: "0"}}),
        route(certificate=SEALED | {"prices": [1]}),
        route(certificate=SEALED | {"prices": {"1:USDC": 5}}),
        route(certificate=SEALED | {"prices": {"1:USDC": "-5"}}),
        route(certificate=SEALED | {"prices": {"1:USDC": "²"}}),
        route(certificate=SEALED | {"prices": {"1:USDC": "9" * 5_000}}),
        route(certificate=SEALED | {"prices": {f"{n}:USDC": "1" for n in range(9_999)}}),
    ],
)
def test_a_malformed_plan_is_refused(change: dict[str, Any]) -> None:
    assert planned_to_json(read_planned(GOOD, "plan.json")) == GOOD  # the control
    with pytest.raises(ConfigError, match="cannot read the plan"):
        read_planned(GOOD | change, "plan.json")


def test_a_plan_without_a_field_is_refused() -> None:
    for name in GOOD:
        with pytest.raises(ConfigError):
            read_planned({key: value for key, value in GOOD.items() if key != name}, "plan.json")
    for part in (ROUTE, ROUTE["request"], HOP, SEALED):
        for name in tuple(part):
            removed = part.pop(name)
            with pytest.raises(ConfigError):
                read_planned(GOOD, "plan.json")
            part[name] = removed
    for value in (None, [], "plan", 5):
        with pytest.raises(ConfigError):
            read_planned(value, "plan.json")
