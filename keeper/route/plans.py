"""Exchange a route plan as JSON, and resolve it against the recipient's own routing graph.

    Quote ─▶ plan_of ─▶ ClaimedPlan ─▶ {request, hops, sent, delivered, certificate}
          ─▶ read_plan ─▶ ClaimedPlan ─▶ quote_of(own graph) ─▶ check_quote

Graphs differ between readers, so a hop is identified by its venue or bridge and its ends, a price
by its place, and a load by its verifier. Fees, capacities and latencies come from the reader's
graph and not from the plan. Parsing trusts nothing; `check_quote` verifies the plan's claims.

The certificate proves how close the plan is to the optimum (bound.py). It has a price for each
place, and a load (a dual price) for the limit on each verifier, the party that could compromise a
bridge.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from keeper.common.errors import ConfigError
from keeper.common.hex_input import read_bytes
from keeper.route.amounts import Hop
from keeper.route.bound import BoundProof
from keeper.route.files import parse_place, place_text
from keeper.route.graph import Edge, Graph, Lane, Place, edges_of
from keeper.route.quote import Quote, RouteRequest, limits_of, priced_places, usable

MAX_ROWS = 4_096
"""The limit on each of a plan's hops, prices and loads: far more than any route has."""
_UINT256_LIMIT = 1 << 256
EdgeId = tuple[bytes, Place, Place]
"""Identifies a directed edge: venue or bridge, origin, destination."""


@dataclass(frozen=True, slots=True)
class PlannedHop:
    """One hop of a plan, with its input and minimum output."""

    ends: EdgeId
    amount: int
    least_out: int


@dataclass(frozen=True, slots=True)
class ClaimedPlan:
    """The unverified contents of a plan file.

    Args:
        request: the route request.
        steps: the hops in execution order.
        sent, delivered: the amounts that leave the origin and reach the destination.
        prices, loads: of the certificate, by place and by limited verifier; 2**-96 units.
        bound: the upper bound on any plan's output.
    """

    request: RouteRequest
    steps: tuple[PlannedHop, ...]
    sent: int
    delivered: int
    prices: tuple[tuple[Place, int], ...]
    loads: tuple[tuple[bytes, int], ...]
    bound: int


def plan_of(graph: Graph, quote: Quote) -> ClaimedPlan:
    """Return the plan of a quote over this graph."""
    request, certificate = quote.request, quote.certificate
    usable_graph, _ = usable(graph, request)
    verifiers = (verifier for verifier, _ in limits_of(request))
    return ClaimedPlan(
        request,
        tuple(PlannedHop(_edge_id(hop.edge), hop.amount, hop.min_out) for hop in quote.hops),
        quote.sent,
        quote.delivered,
        tuple(zip(priced_places(usable_graph, request), certificate.prices, strict=True)),
        tuple(zip(verifiers, certificate.loads, strict=True)),
        certificate.bound,
    )


def quote_of(graph: Graph, plan: ClaimedPlan) -> Quote | str:
    """Resolve a plan against the reader's graph, or describe the hop or price that is missing."""
    pools_and_lanes = (*graph.swaps, *graph.lanes)
    edges = {
        _edge_id(edge): edge for pool_or_lane in pools_and_lanes for edge in edges_of(pool_or_lane)
    }
    ready_ms: dict[Place, int] = {}
    hops = []
    for step in plan.steps:
        edge = edges.get(step.ends)
        if edge is None:
            venue, start, end = step.ends
            return (
                f"no pool or bridge 0x{venue.hex()} from {place_text(start)} to {place_text(end)}"
            )
        done_ms = ready_ms.get(edge.origin, 0) + edge.latency_ms
        ready_ms[edge.destination] = max(ready_ms.get(edge.destination, 0), done_ms)
        hops.append(Hop(edge, step.amount, step.least_out, done_ms))
    usable_graph, left_out = usable(graph, plan.request)
    prices, places = dict(plan.prices), priced_places(usable_graph, plan.request)
    unpriced = [place_text(place) for place in places if place not in prices]
    if unpriced:
        return f"its certificate has no price for {', '.join(unpriced)}"
    ordered_prices = tuple(prices[place] for place in places)
    loads = tuple(load for _, load in plan.loads)
    certificate = BoundProof(ordered_prices, loads, plan.delivered, plan.bound)
    return Quote(
        plan.request, tuple(hops), plan.sent, plan.delivered, certificate,
        solver="", left_out=left_out,
    )  # fmt: skip


def _edge_id(edge: Edge) -> EdgeId:
    venue = edge.way.bridge if isinstance(edge.way, Lane) else edge.way.venue
    return venue, edge.origin, edge.destination


# JSON format


def plan_to_json(plan: ClaimedPlan) -> dict[str, Any]:
    """Return the JSON for `read_plan`. Prices and loads are strings because of their size."""
    request = plan.request
    return {
        "request": {
            "from": place_text(request.origin),
            "to": place_text(request.destination),
            "amount": request.amount,
            "deadline_ms": request.deadline_ms,
            "limits": {"0x" + name.hex(): limit for name, limit in request.exposure},
            "exclude": ["0x" + bridge.hex() for bridge in sorted(request.exclude)],
        },
        "hops": [
            {
                "venue": "0x" + venue.hex(),
                "from": place_text(start),
                "to": place_text(end),
                "amount": step.amount,
                "least_out": step.least_out,
            }
            for step in plan.steps
            for venue, start, end in (step.ends,)
        ],
        "sent": plan.sent,
        "delivered": plan.delivered,
        "certificate": {
            "prices": {place_text(place): str(price) for place, price in plan.prices},
            "loads": {"0x" + name.hex(): str(load) for name, load in plan.loads},
            "bound": plan.bound,
        },
    }


def read_plan(value: object, where: str) -> ClaimedPlan:
    """Return the plan of a JSON object.

    Raises:
        ConfigError: the object is malformed or has an unknown field.
    """
    try:
        row = exact_fields(value, "request hops sent delivered certificate")
        request = _request(row["request"])
        certificate = exact_fields(row["certificate"], "prices loads bound")
        loads = _parse_mapping(certificate["loads"], _verifier, _fixed_point)
        if [name for name, _ in loads] != [name for name, _ in limits_of(request)]:
            raise ValueError(
                "certificate.loads must list exactly the verifiers with a positive limit"
            )
        return ClaimedPlan(
            request,
            tuple(map(_step, _rows(row["hops"]))),
            bounded_integer(row["sent"], 0),
            bounded_integer(row["delivered"], 0),
            _parse_mapping(certificate["prices"], parse_place, _fixed_point),
            loads,
            bounded_integer(certificate["bound"]),
        )
    except (AttributeError, TypeError, ValueError, ConfigError) as error:
        raise ConfigError(
            f"cannot read the plan: {type(error).__name__} {error}",
            where=where,
            remedy="keeper route quote --json and keeper trade flow plan --plan write one",
        ) from error


def exact_fields(value: object, names: str) -> Mapping[str, Any]:
    """Return the value if it is an object with exactly these fields.

    Raises:
        ValueError: it is not.
    """
    if not isinstance(value, dict) or set(value) != set(names.split()):
        raise ValueError(f"expected an object with exactly these fields: {names}")
    return value


def bounded_integer(value: object, minimum: int = 1, limit: int = _UINT256_LIMIT) -> int:
    """Return the value if it is an integer in [`minimum`, `limit`).

    Raises:
        ValueError: it is not.
    """
    if type(value) is not int or not minimum <= value < limit:
        raise ValueError(f"{str(value)[:80]!r} is not a valid amount")
    return value


def _request(value: object) -> RouteRequest:
    row = exact_fields(value, "from to amount deadline_ms limits exclude")
    origin, destination = parse_place(row["from"]), parse_place(row["to"])
    if origin == destination:
        raise ValueError(f"the origin and the destination are both {place_text(origin)}")
    return RouteRequest(
        origin,
        destination,
        bounded_integer(row["amount"]),
        bounded_integer(row["deadline_ms"], 0),
        _parse_mapping(row["limits"], _verifier, lambda limit: bounded_integer(limit, 0)),
        frozenset(read_bytes(bridge, 20) for bridge in _rows(row["exclude"])),
    )


def _step(value: object) -> PlannedHop:
    row = exact_fields(value, "venue from to amount least_out")
    ends = read_bytes(row["venue"], 20), parse_place(row["from"]), parse_place(row["to"])
    return PlannedHop(ends, bounded_integer(row["amount"]), bounded_integer(row["least_out"]))


def _rows(value: object) -> list[Any]:
    if not isinstance(value, list) or len(value) > MAX_ROWS:
        raise ValueError(f"expected a list of at most {MAX_ROWS} entries")
    return value


def _parse_mapping[Name: (bytes, Place)](
    value: object, parse_key: Callable[[str], Name], parse_value: Callable[[Any], int]
) -> tuple[tuple[Name, int], ...]:
    if not isinstance(value, dict) or len(value) > MAX_ROWS:
        raise ValueError(f"expected an object of at most {MAX_ROWS} entries")
    parsed = {parse_key(key): parse_value(entry) for key, entry in value.items()}
    if len(parsed) < len(value):
        raise ValueError("two keys name the same place or verifier")
    return tuple(sorted(parsed.items()))


def _verifier(text: str) -> bytes:
    return read_bytes(text, 32)


def _fixed_point(text: str) -> int:
    if not text.isascii() or not text.isdecimal() or len(text) > len(str(_UINT256_LIMIT)):
        raise ValueError(f"{text[:80]!r} is not a valid price or load")
    return int(text)
