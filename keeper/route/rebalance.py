"""Plan the cheapest bridge transfers of one asset from chains with a surplus to chains with a need.

    surplus ──paths of at most two lanes, none later than the deadline──▶ need

    minimise  Σ (fees + expected loss)·x  +  Σ fixed·u  +  weight·CVaR
    so that   what leaves a chain ≤ its surplus          Σ gain·x ≥ need
              Σ x on a lane ≤ capacity·u, u ∈ {0, 1}     a lane is paid for once
              Σ x over a verifier's lanes ≤ its limit    lanes of one validator set count together
              t + Σ pₛzₛ/(1 − α) ≤ CVaR limit            zₛ ≥ loss(scenario s) − t ≥ 0

milp.py solves this mixed-integer programme deterministically: with one thread, a node limit and no
clock. moves.py then rounds to integer amounts within every limit. If fixed fees and rounding leave
a need unmet, the programme is solved again with that need increased.

`cursed` marks a halted lane. x is the amount on a path, `gain` its output per unit, u is 1 if a
lane is used, and `fixed` is the lane's fixed fee. CVaR is the mean loss in the worst 1 − α of the
failure scenarios s, whose probabilities are pₛ, and `weight` is the price of a unit of CVaR. t is
the value at risk, and zₛ the loss above t in scenario s.

Source: Rockafellar and Uryasev, "Optimization of Conditional Value-at-Risk", 2000, for the CVaR.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from keeper.common.units import PPM, ChainId
from keeper.route.graph import Lane, edges_of, fault_of
from keeper.route.milp import search
from keeper.route.moves import (
    Move,
    Path,
    RebalancingProblem,
    cost_of,
    exposure_of,
    fee_ppm,
    round_to_integers,
    tightened_task,
)
from keeper.route.risk import failure_ppm

__all__ = [
    "Move",
    "Rebalance",
    "RebalancingProblem",
    "cost_of",
    "exposure_of",
    "paths_of",
    "rebalance",
]

MAX_LANES = 2
"""Lanes per path. A third adds a fee, risk and delay, and paths multiply with each lane."""
MAX_DETOURS_PER_PAIR = 8
"""Two-lane paths kept per (surplus, need) pair, cheapest first. All direct lanes are kept."""
MAX_NODES = 500
"""The branch-and-bound node limit. Problems with sixteen chains need at most a hundred nodes."""
_MAX_ATTEMPTS = 4


@dataclass(frozen=True, slots=True)
class Rebalance:
    """A rebalancing plan.

    Args:
        moves: cheapest paths first; empty if no plan was found.
        cost: fees, gas, expected loss and the cost of the CVaR, rounded up.
        bound: the solver's proven lower bound on the cost of any plan.
        status: "optimal", "limit" (the search ended before a proof), or "infeasible".
    """

    moves: tuple[Move, ...]
    cost: int
    bound: int
    status: str


def paths_of(lanes: Sequence[Lane], problem: RebalancingProblem) -> tuple[Path, ...]:
    """Return the paths from a surplus to a need that meet the deadline, cheapest first."""
    gas = dict(problem.gas)
    usable = sorted(
        (lane for lane in lanes if not lane.cursed and not fault_of(lane) and fee_ppm(lane) < PPM),
        key=lambda lane: edges_of(lane)[0].key(),  # a deterministic order
    )
    outgoing: dict[ChainId, list[Lane]] = {}
    for lane in usable:
        outgoing.setdefault(lane.origin, []).append(lane)
    need_chains = {chain for chain, amount in problem.need if amount > 0}
    surplus_chains = sorted(chain for chain, amount in problem.surplus if amount > 0)
    candidates: list[Path] = []
    frontier: list[Path] = [(lane,) for chain in surplus_chains for lane in outgoing.get(chain, ())]
    frontier = [path for path in frontier if _in_time(path, problem)]
    for _ in range(MAX_LANES - 1):
        candidates += frontier
        frontier = [
            (*path, lane)
            for path in frontier
            for lane in outgoing.get(path[-1].destination, ())
            if lane.destination not in {path[0].origin, *(lane.destination for lane in path)}
            and _in_time((*path, lane), problem)
        ]
    candidates = [path for path in (*candidates, *frontier) if path[-1].destination in need_chains]
    candidates.sort(key=lambda path: (_rank(path, gas), [edges_of(lane)[0].key() for lane in path]))
    paths: list[Path] = []
    detour_counts: dict[tuple[ChainId, ChainId], int] = {}
    for path in candidates:
        pair = (path[0].origin, path[-1].destination)
        if len(path) > 1:
            detour_counts[pair] = detour_counts.get(pair, 0) + 1
        if len(path) == 1 or detour_counts[pair] <= MAX_DETOURS_PER_PAIR:
            paths.append(path)
    return tuple(paths)


def _in_time(path: Path, problem: RebalancingProblem) -> bool:
    return not problem.deadline_ms or sum(lane.p95_ms for lane in path) <= problem.deadline_ms


def _rank(path: Path, gas: dict[ChainId, int]) -> tuple[int, int]:
    fees = sum(fee_ppm(lane) + failure_ppm(lane) for lane in path)
    return fees, sum(lane.fee_fixed + gas.get(lane.origin, 0) for lane in path)


def rebalance(
    lanes: Sequence[Lane], problem: RebalancingProblem, nodes: int = MAX_NODES
) -> Rebalance:
    """Return the cheapest set of moves that solves the problem.

    The same lanes, problem and solver version give the same plan, however fast the machine is.

    Args:
        lanes: the lanes of one asset; halted, full and slow ones are left out here.
        problem: the needs, surpluses and limits.
        nodes: the branch-and-bound node limit.
    """
    if not any(amount > 0 for _, amount in problem.need):
        return Rebalance(moves=(), cost=0, bound=0, status="optimal")
    paths = paths_of(lanes, problem)
    if not paths:
        return Rebalance((), 0, 0, "infeasible")
    solution = search(paths, problem, nodes)
    bound = solution.bound
    status = solution.status
    current_problem = problem
    candidate_paths = paths
    for _ in range(_MAX_ATTEMPTS):
        if not solution.amounts:
            return Rebalance((), 0, 0, solution.status)
        allocation = round_to_integers(candidate_paths, solution.amounts, problem)
        tightened = tightened_task(current_problem, allocation, problem)
        if tightened is None:
            moves = allocation.moves()
            spent = cost_of(moves, problem)
            # Report the bound of the original problem, not of a tightened one.
            return Rebalance(moves, spent, min(bound, spent), status)
        chosen = {lane for path in allocation.sent for lane in path}
        current_problem = tightened
        candidate_paths = tuple(path for path in paths if chosen.issuperset(path))
        solution = search(candidate_paths, current_problem, nodes)
        if not solution.amounts:  # infeasible on the lanes chosen first
            candidate_paths = paths
            solution = search(candidate_paths, current_problem, nodes)
    return Rebalance((), 0, 0, "infeasible")
