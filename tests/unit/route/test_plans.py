"""A route plan is verified against the reader's own graph, and false claims are rejected."""

import json
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner, Result

from keeper.cli.route.app import app
from keeper.common.errors import ConfigError
from keeper.common.units import ChainId
from keeper.route.files import lane_to_json, swap_to_json
from keeper.route.graph import Graph
from keeper.route.plans import plan_of, plan_to_json, quote_of, read_plan
from keeper.route.quote import Quote, RouteRequest, quote
from tests.support.bridges.route_markets import END, START, small_graph

AMOUNT = 3 * 10**11
HERE = f"{START.chain}:USDC"
Plan = dict[str, Any]


def sample_quote() -> Quote:
    target = END._replace(asset=small_graph().swaps[0].assets[1])
    return quote(small_graph(), RouteRequest(START, target, AMOUNT, 600_000, ((b"\x07" * 32, 5),)))


def sample_plan() -> Plan:
    return plan_to_json(plan_of(small_graph(), sample_quote()))


def test_a_plan_round_trips_through_json() -> None:
    route = sample_quote()
    plan = read_plan(json.loads(json.dumps(sample_plan())), "plan")
    assert plan == plan_of(small_graph(), route)
    assert quote_of(small_graph(), plan) == replace(route, solver="")
    assert route.hops
    assert route.certificate.loads


def test_the_graphs_of_author_and_reader_may_have_different_places(tmp_path: Path) -> None:
    """An extra chain with no return lane changes only the order of the priced places."""
    graph = small_graph()
    away = replace(graph.lanes[1], bridge=b"\x77" * 20, destination=ChainId(0))
    wide = replace(graph, lanes=(*graph.lanes, away))
    plan = plan_to_json(plan_of(wide, quote(wide, sample_quote().request)))
    assert plan["certificate"]["prices"].keys() - sample_plan()["certificate"]["prices"] == {
        "0:USDC"
    }
    assert check(tmp_path, plan, graph).exit_code == 0
    short = check(tmp_path, sample_plan(), wide)
    assert isinstance(short.exception, ConfigError)
    assert "no price for 0:USDC" in str(short.exception)


def write(folder: Path, plan: Plan, graph: Graph) -> tuple[str, str]:
    (folder / "plan.json").write_text(json.dumps({"plan": plan}))
    rows = {
        "swaps": [swap_to_json(swap) for swap in graph.swaps],
        "lanes": [lane_to_json(lane) for lane in graph.lanes],
    }
    (folder / "graph.json").write_text(json.dumps(rows))
    return str(folder / "plan.json"), str(folder / "graph.json")


def check(folder: Path, plan: Plan, graph: Graph, *options: str) -> Result:
    paths = write(folder, plan, graph)
    return CliRunner().invoke(app, ["check", paths[0], "--graph", paths[1], *options])


def test_a_sound_plan_passes(tmp_path: Path) -> None:
    plan = sample_plan()
    done = check(tmp_path, plan, small_graph(), "--json")
    assert (done.exit_code, json.loads(done.stdout)["check"]) == (0, "ok")
    assert "upper bound for any plan" in check(tmp_path, plan, small_graph()).output


def bound(plan: Plan, by: int, of: int) -> None:
    plan["certificate"]["bound"] = plan["certificate"]["bound"] * by // of


def test_the_exclusions_of_a_request_are_shown(tmp_path: Path) -> None:
    """The bound holds only for the request: a plan that excludes a lane is optimal without it."""
    graph = small_graph()
    without = quote(
        graph, replace(sample_quote().request, exclude=frozenset({graph.lanes[1].bridge}))
    )
    plan = plan_to_json(plan_of(graph, without))
    output = " ".join(check(tmp_path, plan, graph).output.split())
    for expected in ("ok", "excluded bridge 0x0202", "600000 ms", "5 to verifier 0x0707"):
        assert expected in output
    assert json.loads(check(tmp_path, plan, graph, "--json").output)["request"] == plan["request"]


def changed(plan: Plan, change: Callable[[Plan], Any]) -> Plan:
    altered: Plan = json.loads(json.dumps(plan))
    change(altered)
    return altered


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "why"),
    [
        (lambda plan: plan.update(delivered=plan["delivered"] + 1), "does not deliver"),
        (lambda plan: bound(plan, 9, 10), "is below"),
        (lambda plan: bound(plan, 2, 1), "gap of"),
        (lambda plan: plan.update(sent=1), "sends another amount"),
        (lambda plan: plan["hops"].pop(0), "its capacity allow"),
        (lambda plan: plan["hops"][0].update(amount=AMOUNT + 1), "its capacity allow"),
        (lambda plan: plan["hops"][0].update(least_out=AMOUNT), "does not give"),
        (lambda plan: plan["certificate"]["prices"].update({HERE: "0"}), "below its worth"),
        (lambda plan: plan["request"].update(deadline_ms=1), "not usable here"),
        (lambda plan: plan["request"].update(amount=AMOUNT // 2), "its capacity allow"),
    ],
    ids=range(10),
)
def test_a_plan_with_a_false_claim_is_rejected(
    tmp_path: Path, change: Callable[[Plan], Any], why: str
) -> None:
    done = check(tmp_path, changed(sample_plan(), change), small_graph())
    assert done.exit_code == 1, done.output
    assert why in " ".join(done.output.split()), done.output


def test_a_plan_is_checked_against_the_readers_graph(tmp_path: Path) -> None:
    graph, plan = small_graph(), sample_plan()
    expensive = replace(graph, lanes=tuple(replace(lane, fee_ppm=9_000) for lane in graph.lanes))
    done = check(tmp_path, plan, expensive)
    assert (done.exit_code, done.exception and type(done.exception)) == (1, SystemExit)
    bare = check(tmp_path, plan, replace(graph, lanes=()))
    assert isinstance(bare.exception, ConfigError)
    assert "no pool or bridge" in str(bare.exception)
    slow = replace(
        graph, lanes=tuple(replace(lane, p95_ms=max(lane.p95_ms, 600_000)) for lane in graph.lanes)
    )
    swaps = replace(slow, swaps=tuple(replace(swap, latency_ms=1) for swap in graph.swaps))
    assert check(tmp_path, plan, slow).exit_code == 0, "times are the reader's own"
    assert "past its deadline" in check(tmp_path, plan, swaps).output


def change_certificate(**fields: Any) -> Callable[[Plan], Any]:
    return lambda plan: plan["certificate"].update(fields)


def request(**fields: Any) -> Callable[[Plan], Any]:
    return lambda plan: plan["request"].update(fields)


def hop(**fields: Any) -> Callable[[Plan], Any]:
    return lambda plan: plan["hops"][0].update(fields)


MANY = {f"{chain}:USDC": "1" for chain in range(5_000)}


@pytest.mark.slow
@pytest.mark.parametrize(
    "change",
    [
        lambda plan: plan.pop("hops"),
        lambda plan: plan.update(hops=[plan["hops"][0]] * 5_000),
        lambda plan: plan.update(hops=7),
        lambda plan: plan.update(hops={"0": plan["hops"][0]}),
        lambda plan: plan.update(extra=1),
        lambda plan: plan.update(delivered=1 << 256),
        change_certificate(bound=float("inf")),
        change_certificate(bound=True),
        change_certificate(bound=0),
        change_certificate(extra=1),
        change_certificate(prices=[float("inf")]),
        change_certificate(prices={"1:USDC": float("inf")}),
        change_certificate(prices={"1:USDC": "9" * 5_000}),
        change_certificate(prices={"1:USDC": 5}),
        change_certificate(prices={"1:USDC": "5", "01:USDC": "6"}),
        change_certificate(prices=MANY),
        change_certificate(loads={}),
        change_certificate(loads={"0x" + "08" * 32: "5"}),
        change_certificate(loads={"0x07": "5"}),
        change_certificate(loads={"07" * 32: "5", "0x" + "07" * 32: "6"}),
        request(amount=-1),
        request(amount=0),
        request(to=f"{START.chain}:USDC"),
        request(limits={"0x" + "07" * 32: "many"}),
        request(limits={"0x07": 5}),
        request(exclude=[7]),
        request(exclude="0x" + "07" * 20),
        request(extra=1),
        hop(venue="0xzz"),
        hop(**{"from": "nowhere"}),
        hop(amount=1.5),
        hop(done_ms=0),
    ],
    ids=range(32),
)
def test_a_malformed_plan_raises_config_error(change: Callable[[Plan], Any]) -> None:
    assert plan_to_json(read_plan(sample_plan(), "plan")) == sample_plan()  # the control
    with pytest.raises(ConfigError, match="cannot read the plan"):
        read_plan(changed(sample_plan(), change), "plan")


@pytest.mark.slow
@pytest.mark.parametrize(
    "text",
    ["", "[]", "7", "{}", "[" * 100_000, '{"plan": ' * 100_000, '{"plan": 1e999}', " " * (1 << 21)],
    ids=range(8),
)
def test_a_malformed_plan_file_raises_config_error(tmp_path: Path, text: str) -> None:
    paths = write(tmp_path, sample_plan(), small_graph())
    Path(paths[0]).write_text(text)
    done = CliRunner().invoke(app, ["check", paths[0], "--graph", paths[1]])
    assert isinstance(done.exception, ConfigError)
