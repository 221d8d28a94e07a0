"""Graph files, and the reason that a quote gives when no route delivers anything."""

import json

import pytest

from keeper.common.errors import ConfigError
from keeper.route.files import parse_graph, parse_place
from keeper.route.quote import RouteRequest, quote


def graph(*lanes):
    default = {
        "bridge": "0x" + "11" * 20, "origin": 1, "destination": 2, "asset": "USDC", "fee_fixed": 0,
        "fee_ppm": 100, "p50_ms": 500, "p95_ms": 1000, "capacity": 10**12, "security": "canonical",
        "verifier": "0x" + "22" * 32,
    }  # fmt: skip
    return parse_graph(json.dumps({"lanes": [default | lane for lane in lanes]}), "graph.json")


@pytest.mark.parametrize(("value", "cursed"), [("false", False), ("TRUE", True), (1, True)])
def test_a_boolean_may_be_text_or_a_number(value, cursed):
    assert graph({"cursed": value}).lanes[0].cursed is cursed


def test_an_unknown_boolean_is_refused():
    with pytest.raises(ConfigError, match="'maybe' is neither true nor false"):
        graph({"cursed": "maybe"})


def test_a_route_that_is_too_slow_is_distinguished_from_no_route():
    request = RouteRequest(parse_place("1:USDC"), parse_place("3:USDC"), 10**9, deadline_ms=1500)
    too_slow = quote(graph({}, {"origin": 2, "destination": 3}), request)
    assert too_slow.delivered == 0
    assert "misses the deadline" in dict(too_slow.left_out)["every route"]
    assert quote(graph({}), request).left_out == ()
