"""Find the best convex combination of trades that the routers have already found.

    per pool: trades of the conic router, and best responses at each solution's prices
    weights λ ≥ 0, Σ λ ≤ 1 per pool ─▶ linear programme: maximum value, tokens and limits balanced

A pool's feasible set is convex, so every combination of its trades is feasible. The solutions have
small errors in different pools. The combination takes the best part of each, and its error is of
second order.

The routers are the two solvers of the routing problem (cfmm.py and conic.py). A best response is a
pool's most profitable trade at given prices. A lane is one direction of a bridge.
"""

from collections.abc import Sequence

import numpy as np
from scipy import sparse
from scipy.optimize import linprog

from keeper.route.best_response import Floats, Indices, Lanes
from keeper.route.cfmm import PoolMarket

_TOLERANCE = 1e-10


def blend(market: PoolMarket, answers: Sequence[tuple[Floats, ...]]) -> tuple[Floats, ...] | None:
    """Return the best combination of several solutions' flows, or None if the solver fails."""
    pools = sum(batch.tokens.shape[1] for batch in market.batches)
    columns = pools * len(answers)
    entries: list[Floats] = []
    rows, column_indices = [], []
    loads, groups, loaded = [], [], []
    first = 0
    for batch_index, batch in enumerate(market.batches):
        pool_count = batch.tokens.shape[1]
        for solution_index, flows in enumerate(answers):
            column = solution_index * pools + first + np.arange(pool_count)
            flow = flows[batch_index]
            entries.append(flow.ravel())
            rows.append(batch.tokens.ravel())
            column_indices.append(np.broadcast_to(column, flow.shape).ravel())
            if isinstance(batch, Lanes):
                limited = np.flatnonzero(batch.group >= 0)
                loads.append((-flow[0] * batch.load)[limited])
                groups.append(batch.group[limited])
                loaded.append(column[limited])
        first += pool_count
    net = _matrix(entries, rows, column_indices, (market.size, columns))
    unit = abs(net).max(axis=1).toarray().ravel()
    unit[unit <= 0] = 1.0
    parts = [-sparse.diags(1.0 / unit) @ net, sparse.hstack([sparse.eye(pools)] * len(answers))]
    limits = [market.holdings / unit, np.ones(pools)]
    if len(market.limits):
        full = np.where(market.limits > 0, market.limits, 1.0)
        used = _matrix(loads, groups, loaded, (len(full), columns))
        parts.append(sparse.diags(1.0 / full) @ used)
        limits.append(market.limits / full)
    worth = net.T @ market.worth
    result = linprog(
        -worth / (float(np.abs(worth).max(initial=0.0)) or 1.0),
        A_ub=sparse.vstack(parts),
        b_ub=np.concatenate(limits),
        method="highs",
        options={
            "primal_feasibility_tolerance": _TOLERANCE,
            "dual_feasibility_tolerance": _TOLERANCE,
        },
    )
    if result.x is None:
        return None
    weights = np.maximum(result.x, 0.0).reshape(len(answers), pools)
    weights /= np.maximum(weights.sum(axis=0), 1.0)
    mixed, first = [], 0
    for batch_index, batch in enumerate(market.batches):
        share = weights[:, first : first + batch.tokens.shape[1]]
        mixed.append(
            sum(part * flows[batch_index] for part, flows in zip(share, answers, strict=True))
        )
        first += batch.tokens.shape[1]
    return tuple(np.asarray(flow) for flow in mixed)


def _matrix(
    entries: Sequence[Floats],
    rows: Sequence[Indices],
    columns: Sequence[Indices],
    shape: tuple[int, int],
) -> sparse.csr_matrix:
    if not entries:
        return sparse.csr_matrix(shape)
    coordinates = (np.concatenate(rows), np.concatenate(columns))
    return sparse.csr_matrix((np.concatenate(entries), coordinates), shape=shape)
