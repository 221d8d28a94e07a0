"""Find the best single path with exact arithmetic, as a baseline that every plan must match.

    origin ──▶ places reached in one hop ──▶ in two ──▶ … at most `MAX_HOPS`
               each keeps its best amount and the path to it (its label)

The convex optimiser considers all paths at once. If the amount is small compared with the arbitrage
between pools, its solution consists mostly of cycles, and removing them may leave no route at all.

`exposure` limits the amount on all lanes of one verifier, the party that could compromise them.
"""

from dataclasses import dataclass

from keeper.route.graph import Edge, Graph, Lane, Place, edges_of, max_input, output_for

MAX_HOPS = 6
"""Enough for two lanes with a swap before, between and after them, plus one hop."""


@dataclass(frozen=True, slots=True)
class _Label:
    amount: int
    done_ms: int
    path: tuple[Edge, ...]
    verifier_limits: tuple[tuple[bytes, int], ...]

    def along(self, edge: Edge) -> _Label:
        """Return the label at the end of one more edge."""
        limits = dict(self.verifier_limits)
        part = min(self.amount, max_input(edge, limits))
        if isinstance(edge.way, Lane) and edge.way.verifier in limits:
            limits[edge.way.verifier] -= part
        done_ms = self.done_ms + edge.latency_ms
        return _Label(output_for(edge, part), done_ms, (*self.path, edge), tuple(limits.items()))


def best_path(
    graph: Graph,
    ends: tuple[Place, Place],
    amount: int,
    deadline_ms: int = 0,
    exposure: tuple[tuple[bytes, int], ...] = (),
) -> tuple[Edge, ...]:
    """Return the best path found, or an empty one if none meets the deadline."""
    origin, destination = ends
    outgoing: dict[Place, list[Edge]] = {}
    for pool_or_lane in (*graph.swaps, *graph.lanes):
        for edge in edges_of(pool_or_lane):
            outgoing.setdefault(edge.origin, []).append(edge)
    best = {origin: _Label(amount, 0, (), exposure)}
    frontier = {origin}
    for _ in range(MAX_HOPS):
        improved: dict[Place, _Label] = {}
        for place in sorted(frontier - {destination}):
            label = best[place]
            seen = {origin, *(edge.destination for edge in label.path)}
            for edge in outgoing.get(place, ()):
                if edge.destination in seen:
                    continue
                candidate = label.along(edge)
                incumbent = improved.get(edge.destination, best.get(edge.destination))
                late = 0 < deadline_ms < candidate.done_ms
                if not late and candidate.amount > (incumbent.amount if incumbent else 0):
                    improved[edge.destination] = candidate
        best |= improved
        frontier = set(improved)
    return best[destination].path if destination in best else ()
