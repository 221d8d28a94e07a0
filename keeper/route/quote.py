"""Quote the best route between two places, in integer amounts and with an optimality bound.

    graph ─▶ drop cursed, full and slow edges ─▶ solve ─▶ flows ─▶ remove cycles
          ─▶ integer amounts, edge by edge ─▶ longest path within the deadline? ─▶ Quote
                                              no: drop its slowest edge and repeat

Flows only give the proportions in which each place's funds are split. Amounts come from exact
integer arithmetic, so rounding, fixed fees and float noise can lower the quoted output but never
overstate it. A verifier's limit applies to all its lanes. The certificate proves an upper bound on
any route's output by dual prices: one per place, and one (a load) per limit.

A cursed lane is halted.
"""

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass
from types import MappingProxyType

from keeper.common.units import ChainId
from keeper.route.amounts import Hop, SizedRoute, size_route, stranded
from keeper.route.bound import FIXED_POINT_ONE, BoundProof, certify, check_bound
from keeper.route.cfmm import Solution
from keeper.route.graph import (
    Edge,
    Graph,
    Lane,
    Place,
    PoolOrLane,
    edges_of,
    fault_of,
    max_input,
    output_for,
    solver_model_of,
)
from keeper.route.path import best_path
from keeper.route.pools import Problem
from keeper.route.solve import solve

DUST = 1e-6
"""Flows below this share of a place's inflow or outflow are treated as solver noise."""
_MAX_ATTEMPTS = 64
_NO_FEASIBLE_ROUTE = "it misses the deadline, or its fees and limits leave nothing to deliver"

GasCosts = Mapping[ChainId, int]
"""The cost of one hop from each chain, in units of the delivered asset."""


@dataclass(frozen=True, slots=True)
class RouteRequest:
    """A request for a route.

    Args:
        origin, destination, amount: the transfer to make.
        deadline_ms: the deadline for full delivery, at the 95th percentile; 0 for none.
        exposure: the maximum that each verifier's lanes may carry, in units of the moved asset.
        exclude: bridge addresses not to use.
    """

    origin: Place
    destination: Place
    amount: int
    deadline_ms: int = 0
    exposure: tuple[tuple[bytes, int], ...] = ()
    exclude: frozenset[bytes] = frozenset()


@dataclass(frozen=True, slots=True)
class Quote:
    """A route with its amounts and certificate.

    Args:
        request: the route request.
        hops: in execution order.
        sent, delivered: amounts of the origin's and the destination's asset.
        certificate: no plan over the same graph delivers more than its bound.
        left_out: (edge, reason) for each unusable edge.
    """

    request: RouteRequest
    hops: tuple[Hop, ...]
    sent: int
    delivered: int
    certificate: BoundProof
    solver: str
    left_out: tuple[tuple[str, str], ...] = ()

    @property
    def latency_ms(self) -> int:
        """Return when the last part is delivered, at the 95th percentile."""
        return max((hop.done_ms for hop in self.hops), default=0)


def usable(graph: Graph, request: RouteRequest) -> tuple[Graph, tuple[tuple[str, str], ...]]:
    """Return the part of a graph that a request may use, and why the rest may not."""
    swaps, lanes, left_out = [], [], []
    for swap in sorted(graph.swaps, key=lambda swap: edges_of(swap)[0].key()):
        fault = fault_of(swap)
        if fault:
            left_out.append((name_of(swap), fault))
        else:
            swaps.append(swap)
    for lane in sorted(graph.lanes, key=lambda lane: edges_of(lane)[0].key()):
        fault = _fault(lane, request)
        if fault:
            left_out.append((name_of(lane), fault))
        else:
            lanes.append(lane)
    return Graph(tuple(swaps), tuple(lanes)), tuple(left_out)


def _fault(lane: Lane, request: RouteRequest) -> str:
    if lane.cursed:
        return "cursed"
    if lane.bridge in request.exclude:
        return "excluded"
    if fault_of(lane):
        return fault_of(lane)
    if 0 < request.deadline_ms < lane.p95_ms:
        return f"{lane.p95_ms} ms is past the deadline"
    if dict(request.exposure).get(lane.verifier, 1) <= 0:
        return "its verifier's limit is used up"
    return ""


def name_of(way: PoolOrLane) -> str:
    """Return a short name for an operator."""
    if isinstance(way, Lane):
        return f"bridge 0x{way.bridge.hex()[:8]} {way.origin}→{way.destination}"
    return f"pool 0x{way.venue.hex()[:8]} on {way.chain}"


def priced_places(graph: Graph, request: RouteRequest) -> tuple[Place, ...]:
    """Return the places that a certificate over a usable graph prices, in its order."""
    return tuple(sorted({*graph.places(), request.origin, request.destination}))


def limits_of(request: RouteRequest) -> tuple[tuple[bytes, int], ...]:
    """Return the verifiers' positive limits, in the order of a certificate's loads."""
    return tuple(sorted(pair for pair in request.exposure if pair[1] > 0))


def _supply(graph: Graph, request: RouteRequest) -> Counter[bytes]:
    """Return the most of each bridged asset that a plan can hold: the request's, and the pools'."""
    supply = Counter({request.origin.asset: request.amount})
    bridged = {lane.asset for lane in graph.lanes}
    for edge in (edge for swap in graph.swaps for edge in edges_of(swap)):
        if (asset := edge.destination.asset) in bridged:
            supply[asset] += output_for(edge, max_input(edge, {}))
    return supply


def problem_of(graph: Graph, request: RouteRequest) -> Problem:
    """Return the optimiser's problem of a request over a usable graph."""
    places, limits = priced_places(graph, request), limits_of(request)
    index = {place: at for at, place in enumerate(places)}
    # A lane's group is the index of its verifier's limit, or -1 for none.
    group = {verifier: at for at, (verifier, _) in enumerate(limits)}
    pools = [solver_model_of(swap, index, group=-1, limit=0) for swap in graph.swaps]
    supply = _supply(graph, request)
    for lane in graph.lanes:
        # A capacity sets the solver's scale, so an unlimited one would hide the whole request.
        capacity = min(lane.available, 2 * supply[lane.asset] + 1)
        pools.append(solver_model_of(lane, index, group.get(lane.verifier, -1), capacity))
    # The solver maximises the sum of `worth` × amount, so only the destination counts.
    worth = tuple(float(place == request.destination) for place in places)
    holdings = tuple(float(request.amount) * (place == request.origin) for place in places)
    return Problem(worth, holdings, tuple(pools), tuple(float(limit) for _, limit in limits))


def quote(graph: Graph, request: RouteRequest, gas: GasCosts = MappingProxyType({})) -> Quote:
    """Return the best plan for a request. It delivers 0 if there is no route.

    Raises:
        ValueError: the amount is not positive, or both places are the same.
    """
    if request.amount <= 0 or request.origin == request.destination:
        raise ValueError("a route moves a positive amount between two places")
    usable_graph, left_out = usable(graph, request)
    problem = problem_of(usable_graph, request)
    if not problem.pools:
        prices = tuple(FIXED_POINT_ONE if worth else 1 for worth in problem.worth)
        nothing = BoundProof(prices, loads=(0,) * len(problem.limits), value=0, bound=1)
        return Quote(
            request, hops=(), sent=0, delivered=0, certificate=nothing,
            solver="none", left_out=left_out,
        )  # fmt: skip
    solution = solve(problem)
    best = _within_deadline(usable_graph, request, solution)
    best = _without_costly_hops(usable_graph, request, best, gas)
    single = _single_path(usable_graph, request)
    if _rank(single, gas) > _rank(best, gas):  # the solver ignores fixed fees and cuts cycles
        best = single
    certificate = certify(problem, solution, best.delivered)
    if not best.delivered and _acyclic(_edge_inputs(usable_graph, request, solution), request):
        left_out += (("every route", _NO_FEASIBLE_ROUTE),)
    return Quote(
        request, best.hops, best.sent, best.delivered, certificate, solution.solver, left_out
    )


def _within_deadline(graph: Graph, request: RouteRequest, solution: Solution) -> SizedRoute:
    """Return integer amounts. While a path misses the deadline, solve without its slowest edge."""
    for _ in range(_MAX_ATTEMPTS):
        route = _size_flows(_acyclic(_edge_inputs(graph, request, solution), request), request)
        late = _slowest(route, request)
        if late is None:
            return route
        graph = _without(graph, late)
        if not (graph.swaps or graph.lanes):
            break
        solution = solve(problem_of(graph, request))
    return SizedRoute()


def _single_path(graph: Graph, request: RouteRequest) -> SizedRoute:
    """Return the amounts of the best single path."""
    ends = request.origin, request.destination
    path = best_path(graph, ends, request.amount, request.deadline_ms, request.exposure)
    return _size_flows(dict.fromkeys(path, 1.0), request)


def _size_flows(flows: dict[Edge, float], request: RouteRequest) -> SizedRoute:
    return size_route(
        flows, (request.origin, request.destination), request.amount, request.exposure
    )


def _without(graph: Graph, way: PoolOrLane) -> Graph:
    return Graph(
        tuple(swap for swap in graph.swaps if swap is not way),
        tuple(lane for lane in graph.lanes if lane is not way),
    )


def net_output(route: SizedRoute | Quote, gas: GasCosts) -> int:
    """Return what a route delivers, less the gas of its hops."""
    return route.delivered - sum(gas.get(hop.edge.origin.chain, 0) for hop in route.hops)


def _rank(route: SizedRoute, gas: GasCosts) -> tuple[bool, int, int]:
    return route.delivered > 0, net_output(route, gas), -len(route.hops)


def _without_costly_hops(
    graph: Graph, request: RouteRequest, best: SizedRoute, gas: GasCosts
) -> SizedRoute:
    """Drop each hop whose fixed fee and gas cost more than it adds, the smallest first."""
    kept: set[PoolOrLane] = set()

    def is_open(hop: Hop) -> bool:
        way = hop.edge.way
        fixed_cost = gas.get(hop.edge.origin.chain) or (isinstance(way, Lane) and way.fee_fixed)
        return bool(fixed_cost) and way not in kept

    for _ in range(_MAX_ATTEMPTS):
        hop = min(filter(is_open, best.hops), key=lambda hop: hop.amount, default=None)
        if hop is None or len(best.hops) < 2:
            break
        reduced = _without(graph, hop.edge.way)
        candidate = _within_deadline(reduced, request, solve(problem_of(reduced, request)))
        if _rank(candidate, gas) > _rank(best, gas):
            graph, best = reduced, candidate
        else:
            kept.add(hop.edge.way)
    return best


def _edge_inputs(graph: Graph, request: RouteRequest, solution: Solution) -> dict[Edge, float]:
    """Return the input of each edge, without solver noise."""
    ways: tuple[PoolOrLane, ...] = (*graph.swaps, *graph.lanes)
    inputs: dict[Edge, float] = {}
    outputs: dict[Edge, float] = {}
    for index, _, flows in solution.by_pool():
        input_index = 0 if flows[0] < flows[1] else 1  # the input token has the negative flow
        if flows[input_index] < 0:
            edge = edges_of(ways[index])[input_index]
            inputs[edge] = inputs.get(edge, 0.0) - flows[input_index]
            outputs[edge] = outputs.get(edge, 0.0) + flows[1 - input_index]
    outflow: dict[Place, float] = {}
    inflow: dict[Place, float] = {}
    for edge, sent in inputs.items():
        outflow[edge.origin] = outflow.get(edge.origin, 0.0) + sent
        inflow[edge.destination] = inflow.get(edge.destination, 0.0) + outputs[edge]
    significant = {
        edge: sent
        for edge, sent in inputs.items()
        if sent > DUST * outflow[edge.origin] and outputs[edge] > DUST * inflow[edge.destination]
    }
    return _cheapest_first(graph, significant, request)


def _cheapest_first(
    graph: Graph, flows: dict[Edge, float], request: RouteRequest
) -> dict[Edge, float]:
    """Redistribute the flows of parallel lanes without slippage, cheapest lane first.

    An interior point method leaves a small flow on a lane that is only slightly more expensive.
    A lane's `curvature` sets its slippage; 0 means none.
    """
    limited = {verifier for verifier, _ in request.exposure}
    groups: dict[tuple[Place, Place], list[Edge]] = {}
    for lane in graph.lanes:
        if not lane.curvature and lane.verifier not in limited:
            edge = edges_of(lane)[0]
            groups.setdefault((edge.origin, edge.destination), []).append(edge)
    redistributed = dict(flows)
    for edges in groups.values():
        remaining = sum(redistributed.pop(edge, 0.0) for edge in edges)
        for edge in sorted(edges, key=_fee_order):
            part = min(remaining, float(max_input(edge, {})))
            remaining -= part
            if part > 0:
                redistributed[edge] = part
    return redistributed


def _fee_order(edge: Edge) -> tuple[int, int, tuple[object, ...]]:
    fee = edge.way.fee_ppm
    return fee, edge.latency_ms, edge.key()


def _acyclic(flows: dict[Edge, float], request: RouteRequest) -> dict[Edge, float]:
    """Return the edges on paths from origin to destination, cutting each cycle's smallest flow."""
    remaining = dict(flows)
    while cycle := _cycle(remaining):
        del remaining[min(cycle, key=lambda edge: (remaining[edge], edge.key()))]
    from_origin = _reached(request.origin, [(edge.origin, edge.destination) for edge in remaining])
    to_destination = _reached(
        request.destination, [(edge.destination, edge.origin) for edge in remaining]
    )
    return {
        edge: sent
        for edge, sent in remaining.items()
        if edge.origin in from_origin and edge.destination in to_destination
    }


def _reached(start: Place, arcs: list[tuple[Place, Place]]) -> set[Place]:
    reached, frontier = {start}, [start]
    while frontier:
        here = frontier.pop()
        for origin, destination in arcs:
            if origin == here and destination not in reached:
                reached.add(destination)
                frontier.append(destination)
    return reached


def _cycle(flows: dict[Edge, float]) -> list[Edge]:
    """Return the edges of one cycle, or none."""
    outgoing: dict[Place, list[Edge]] = {}
    for flow in sorted(flows, key=Edge.key):
        outgoing.setdefault(flow.origin, []).append(flow)
    closed: set[Place] = set()
    for start in sorted(outgoing):
        edge: Edge | None
        path: list[Edge] = []
        trail: list[Place] = [start]
        iterators = [iter(outgoing.get(start, ()))]
        while iterators:
            edge = next(iterators[-1], None)
            if edge is None:
                iterators.pop()
                closed.add(trail.pop())
                path = path[:-1]
            elif edge.destination in trail:
                return [*path[trail.index(edge.destination) :], edge]
            elif edge.destination not in closed:
                path.append(edge)
                trail.append(edge.destination)
                iterators.append(iter(outgoing.get(edge.destination, ())))
    return []


def _slowest(route: SizedRoute, request: RouteRequest) -> PoolOrLane | None:
    """Return the slowest pool or lane of a path that misses the deadline, or None."""
    if not request.deadline_ms:
        return None
    late = [hop for hop in route.hops if hop.done_ms > request.deadline_ms]
    if not late:
        return None
    hop = max(late, key=lambda candidate: (candidate.done_ms, candidate.edge.key()))
    path = [hop]
    while hop.done_ms > hop.edge.latency_ms:
        start_ms = hop.done_ms - hop.edge.latency_ms
        hop = next(
            candidate
            for candidate in route.hops
            if candidate.edge.destination == hop.edge.origin and candidate.done_ms == start_ms
        )
        path.append(hop)
    return max(
        path, key=lambda candidate: (candidate.edge.latency_ms, candidate.edge.key())
    ).edge.way


def check_quote(graph: Graph, request: RouteRequest, answer: Quote, allowed_ppb: int) -> str | None:
    """Return the reason why a peer's quote is invalid, or None.

    Verification takes one pass over the hops and one over the pools, without solving again.

    Args:
        graph: this keeper's own graph.
        request: the request as this keeper derives it. A quote for another request is rejected.
        answer: the peer's quote.
        allowed_ppb: the largest acceptable gap.
    """
    if answer.request != request:
        return "the plan answers another request"
    usable_graph, _ = usable(graph, request)
    ways = {*usable_graph.swaps, *usable_graph.lanes}
    balances: dict[Place, int] = {request.origin: request.amount}
    ready_ms: dict[Place, int] = {}
    verifier_limits = dict(request.exposure)
    used: set[PoolOrLane] = set()
    for hop in answer.hops:
        edge = hop.edge
        if edge.way not in ways or edge not in edges_of(edge.way):
            return f"{name_of(edge.way)} is not usable here"
        if edge.way in used:
            return f"{name_of(edge.way)} is used twice"
        used.add(edge.way)
        max_amount = min(max_input(edge, verifier_limits), balances.get(edge.origin, 0))
        if not 0 < hop.amount <= max_amount:
            return (
                f"{name_of(edge.way)} is sent {hop.amount},"
                f" but the funds and its capacity allow 1 to {max_amount}"
            )
        if not 0 < hop.min_out <= output_for(edge, hop.amount):
            return f"{name_of(edge.way)} does not give {hop.min_out}"
        if hop.done_ms < ready_ms.get(edge.origin, 0) + edge.latency_ms:
            return f"{name_of(edge.way)} is slower than claimed"
        if isinstance(edge.way, Lane) and edge.way.verifier in verifier_limits:
            verifier_limits[edge.way.verifier] -= hop.amount
        balances[edge.origin] -= hop.amount
        balances[edge.destination] = balances.get(edge.destination, 0) + hop.min_out
        ready_ms[edge.destination] = max(ready_ms.get(edge.destination, 0), hop.done_ms)
    if 0 < request.deadline_ms < answer.latency_ms:
        return "the plan is past its deadline"
    if answer.sent != sum(hop.amount for hop in answer.hops if hop.edge.origin == request.origin):
        return "the plan sends another amount than it claims"
    leftovers = stranded(answer.hops, request.destination)
    if leftovers:
        place, amount = min(leftovers.items())
        return f"the plan leaves {amount} on chain {place.chain}"
    # `certificate.value` is the output that the certificate claims.
    if balances.get(request.destination, 0) < max(answer.delivered, answer.certificate.value):
        return "the plan does not deliver what it claims"
    return check_bound(problem_of(usable_graph, request), answer.certificate, allowed_ppb)
