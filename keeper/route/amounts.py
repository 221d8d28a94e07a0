"""Convert the optimiser's flows into exact integer amounts that leave no funds stranded.

    shares at a place ─▶ split its funds ─▶ exact output of each edge ─▶ the next place
    more enters a place than leaves it ─▶ cap the most expensive edges into it, and repeat

The flows only give the proportions in which a place's funds are split. If a place holds more than
its outgoing edges can take, the surplus has no value to the optimiser and its flows are arbitrary.

A flow here is the amount on an edge. An edge's `way` is its pool or lane. An input x to a lane
loses x²/(2·curvature) to slippage.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from keeper.common.units import PPM
from keeper.route.graph import Edge, Lane, Place, max_input, output_for

DUST_RATIO = 10**6
"""An intermediate place may keep 1/DUST_RATIO of its inflow, or the output of one input unit."""
_MAX_ITERATIONS = 64
"""Each iteration caps at least one edge. A route with more bottlenecks is rejected."""


@dataclass(frozen=True, slots=True)
class Hop:
    """The input amount of one edge, its minimum output, and its completion time from the start."""

    edge: Edge
    amount: int
    min_out: int
    done_ms: int


@dataclass(frozen=True, slots=True)
class SizedRoute:
    """The hops in execution order, with the total amounts sent and delivered."""

    delivered: int = 0
    sent: int = 0
    hops: tuple[Hop, ...] = ()


def size_route(
    flows: Mapping[Edge, float],
    ends: tuple[Place, Place],
    amount: int,
    exposure: Sequence[tuple[bytes, int]],
) -> SizedRoute:
    """Return integer amounts for acyclic flows, or an empty route if funds would be stranded.

    Args:
        flows: the relative input of each edge.
        ends: origin and destination.
        amount: the amount at the origin.
        exposure: the maximum that the lanes of each verifier may carry.
    """
    caps: dict[Edge, int] = {}
    for _ in range(_MAX_ITERATIONS):
        route = _allocate(flows, ends, amount, dict(exposure), caps)
        new_caps = _caps_for_stranded(route.hops, ends[1])
        if not new_caps:
            return route
        caps |= new_caps
    return SizedRoute()


def stranded(hops: Sequence[Hop], destination: Place) -> dict[Place, int]:
    """Return the amounts above dust that remain at intermediate places."""
    inflow: dict[Place, int] = {}
    outflow: dict[Place, int] = {}
    for hop in hops:
        place, origin = hop.edge.destination, hop.edge.origin
        inflow[place] = inflow.get(place, 0) + hop.min_out
        outflow[origin] = outflow.get(origin, 0) + hop.amount
    remaining = {
        place: total - outflow.get(place, 0)
        for place, total in inflow.items()
        if place != destination
    }
    return {
        place: leftover
        for place, leftover in remaining.items()
        if leftover > inflow[place] // DUST_RATIO
        and leftover > max(_last_unit_output(hop) for hop in _hops_into(hops, place))
    }


def _hops_into(hops: Sequence[Hop], place: Place) -> list[Hop]:
    return [hop for hop in hops if hop.edge.destination == place]


def _last_unit_output(hop: Hop) -> int:
    """Return the output of the last input unit. A smaller leftover cannot be avoided."""
    return hop.min_out - output_for(hop.edge, hop.amount - 1)


def _caps_for_stranded(hops: Sequence[Hop], destination: Place) -> dict[Edge, int]:
    """Return new caps for edges into places with stranded funds, most expensive edge first."""
    caps: dict[Edge, int] = {}
    for place, leftover in stranded(hops, destination).items():
        for hop in sorted(_hops_into(hops, place), key=_marginal_rate):
            part = min(leftover, hop.min_out)
            leftover -= part
            if part:
                caps[hop.edge] = _min_input(hop.edge, hop.min_out - part, hop.amount)
    return caps


def _marginal_rate(hop: Hop) -> tuple[int, int, tuple[object, ...]]:
    """Return a sort key that puts the edge with the lowest marginal output first."""
    way = hop.edge.way
    rate = hop.min_out * PPM // hop.amount
    if isinstance(way, Lane):  # the fixed fee does not affect the marginal rate
        rate = PPM - way.fee_ppm - (hop.amount * PPM // way.curvature if way.curvature else 0)
    return rate, -hop.edge.latency_ms, hop.edge.key()


def _min_input(edge: Edge, min_output: int, cap: int) -> int:
    """Return the smallest input that yields `min_output`. The input `cap` is known to be enough."""
    low, high = 0, cap
    while low < high:
        middle = (low + high) // 2
        if output_for(edge, middle) >= min_output:
            high = middle
        else:
            low = middle + 1
    return low


def _allocate(
    flows: Mapping[Edge, float],
    ends: tuple[Place, Place],
    amount: int,
    verifier_limits: dict[bytes, int],
    caps: Mapping[Edge, int],
) -> SizedRoute:
    """Compute the amounts place by place, in topological order."""
    origin, destination = ends
    balances: dict[Place, int] = {origin: amount}
    ready_ms: dict[Place, int] = {}
    hops: list[Hop] = []
    sent = 0
    for place in _topological_order(flows, origin):
        outgoing = sorted(
            ((share, edge) for edge, share in flows.items() if edge.origin == place),
            key=lambda pair: (pair[0], pair[1].key()),
        )
        remaining, total = balances.get(place, 0), sum(share for share, _ in outgoing)
        for share, edge in outgoing:
            part = remaining if share >= total else min(remaining, int(remaining * (share / total)))
            part = min(part, max_input(edge, verifier_limits), caps.get(edge, part))
            total -= share
            min_out = output_for(edge, part)
            if min_out <= 0:
                continue
            if isinstance(edge.way, Lane) and edge.way.verifier in verifier_limits:
                verifier_limits[edge.way.verifier] -= part
            remaining -= part
            sent += part if place == origin else 0
            done_ms = ready_ms.get(place, 0) + edge.latency_ms
            hops.append(Hop(edge, part, min_out, done_ms))
            balances[edge.destination] = balances.get(edge.destination, 0) + min_out
            ready_ms[edge.destination] = max(ready_ms.get(edge.destination, 0), done_ms)
    return SizedRoute(balances.get(destination, 0), sent, tuple(hops))


def _topological_order(flows: Mapping[Edge, float], origin: Place) -> list[Place]:
    in_degree: dict[Place, int] = {}
    for edge in flows:
        in_degree[edge.destination] = in_degree.get(edge.destination, 0) + 1
    order, frontier = [], [origin]
    while frontier:
        place = min(frontier)
        frontier.remove(place)
        order.append(place)
        for edge in flows:
            if edge.origin == place:
                in_degree[edge.destination] -= 1
                if not in_degree[edge.destination]:
                    frontier.append(edge.destination)
    return order
