"""Solve a routing problem through its dual: one price per token determines every pool's trade.

    maximise c·Ψ, Ψ + h ≥ 0        g(ν, θ) = (ν − c)·h + θ·limits + Σ pools' best profit at ν
    ───────────── primal           ──────────────────────────── dual: any ν ≥ c, θ ≥ 0 bounds it

L-BFGS-B minimises g. The gradient is h + Ψ(ν), the leftover tokens, so the trades balance at the
optimal prices. Lanes without slippage and constant-sum pools make g non-smooth and need conic.py.

Ψ is the net trade with all pools, c the worth of each token, and h the holdings. ν are the token
prices, and θ (`loads`) the prices of the limits. CFMM means constant function market maker.

Source: arXiv 2302.04938, sections 3 and 4, with scipy's L-BFGS-B and its stopping rule.
"""

from collections.abc import Iterator
from dataclasses import dataclass

import numpy as np

from keeper.route.best_response import (
    ConstantSumPools,
    Floats,
    Indices,
    Lanes,
    PoolBatch,
    ProductPools,
    batches_of,
)
from keeper.route.pools import Problem

OPTIMALITY_GAP = 1e-7
"""Relative distance between a solution and its bound that counts as optimal."""
_LBFGS_MEMORY = 12
_MAX_LBFGS_RUNS = 2
_PRICE_PROPAGATION_ROUNDS = 12


@dataclass(frozen=True, slots=True)
class PoolMarket:
    """A problem in columnar form, which can be built once and solved repeatedly."""

    worth: Floats
    holdings: Floats
    limits: Floats
    batches: tuple[PoolBatch, ...]

    @property
    def size(self) -> int:
        """Return the number of tokens."""
        return len(self.worth)

    def respond(self, prices: Floats, loads: Floats) -> tuple[Floats, ...]:
        """Return each pool's most profitable trade at the prices, as its net output per token."""
        return tuple(batch.respond(prices, loads) for batch in self.batches)

    def net(self, flows: tuple[Floats, ...]) -> Floats:
        """Return Ψ, the net trade of each token."""
        total = np.zeros(self.size)
        for batch, flow in zip(self.batches, flows, strict=True):
            total += np.bincount(batch.tokens.ravel(), flow.ravel(), self.size)
        return total

    def limit_usage(self, flows: tuple[Floats, ...]) -> Floats:
        """Return how much of each limit the flows use."""
        used = np.zeros(len(self.limits))
        if not len(used):
            return used
        for batch, flow in zip(self.batches, flows, strict=True):
            if isinstance(batch, Lanes):
                # `group` is the index of a lane's limit, or -1. A unit of input uses `load` of it.
                limited = batch.group >= 0
                used += np.bincount(
                    batch.group[limited], (-flow[0] * batch.load)[limited], len(used)
                )
        return used

    def dual(self, prices: Floats, loads: Floats) -> tuple[float, Floats, Floats]:
        """Return g(ν, θ) and its gradient in ν and in θ."""
        flows = self.respond(prices, loads)
        slack = self.holdings + self.net(flows)
        headroom = self.limits - self.limit_usage(flows)
        return (
            float(prices @ slack - self.worth @ self.holdings + loads @ headroom),
            slack,
            headroom,
        )


@dataclass(frozen=True, slots=True)
class Solution:
    """Trades, with the dual prices that bound their optimality.

    Args:
        value: c·Ψ of the trades, less any overspending of h, charged at the prices.
        bound: g at the prices, an upper bound on the value of any trades.
        prices, loads: ν and θ.
        flows: per batch, the pools' output minus input, in the shape of the batch's tokens.
        shortfall: the largest overspending of any token, relative to its traded volume.
        solver: the name of the solver that found the trades.
    """

    value: float
    bound: float
    prices: Floats
    loads: Floats
    flows: tuple[Floats, ...]
    shortfall: float
    solver: str
    batches: tuple[PoolBatch, ...]

    def by_pool(self) -> Iterator[tuple[int, list[int], list[float]]]:
        """Yield (pool index, tokens, flows). A pool with tick ranges yields one entry per range."""
        for batch, flow in zip(self.batches, self.flows, strict=True):
            tokens, flows = batch.tokens.T.tolist(), flow.T.tolist()
            yield from zip(batch.pools.tolist(), tokens, flows, strict=True)

    @property
    def gap(self) -> float:
        """Return the optimality gap, relative to the bound."""
        return (self.bound - self.value) / max(abs(self.bound), 1e-300)


def market_of(problem: Problem) -> PoolMarket:
    """Return the problem in columnar form."""
    return PoolMarket(
        np.array(problem.worth, dtype=np.float64),
        np.array(problem.holdings, dtype=np.float64),
        np.array(problem.limits, dtype=np.float64),
        batches_of(problem.pools),
    )


def evaluate(
    market: PoolMarket, prices: Floats, loads: Floats, flows: tuple[Floats, ...], solver: str
) -> Solution:
    """Evaluate trades: compute their value, bound and overspending."""
    net = market.net(flows)
    overspent = np.maximum(-(net + market.holdings), 0.0)
    over_limit = np.maximum(market.limit_usage(flows) - market.limits, 0.0)
    volume = np.abs(market.holdings)
    for batch, flow in zip(market.batches, flows, strict=True):
        volume += np.bincount(batch.tokens.ravel(), np.abs(flow).ravel(), market.size)
    bound = market.dual(prices, loads)[0]
    return Solution(
        float(market.worth @ net - (prices - market.worth) @ overspent - loads @ over_limit),
        bound,
        prices,
        loads,
        flows,
        float((overspent / np.maximum(volume, 1e-300)).max(initial=0.0)),
        solver,
        market.batches,
    )


def initial_prices(market: PoolMarket) -> Floats:
    """Return initial prices: the known values, propagated to other tokens by spot prices."""
    prices = market.worth.copy()
    if (prices > 0).all():
        return prices
    for _ in range(_PRICE_PROPAGATION_ROUNDS):
        known = prices > 0
        if known.all():
            break
        offers = np.zeros(market.size)
        for batch in market.batches:
            for bought, sold, rate in _rates(batch):
                usable = known[bought] & ~known[sold]
                np.maximum.at(offers, sold[usable], (rate * prices[bought])[usable])
        prices = np.where(known, prices, offers)
    if not (prices > 0).any():
        return np.ones(market.size)
    return np.where(prices > 0, prices, prices[prices > 0].min() * 1e-3)


def _rates(batch: PoolBatch) -> list[tuple[Indices, Indices, Floats]]:
    """Return (token bought, token sold, bought per sold) of the spot trades of a batch."""
    if isinstance(batch, Lanes):
        return [(batch.tokens[1], batch.tokens[0], batch.gain)]
    if isinstance(batch, ProductPools):
        reserve_per_weight = np.stack((batch.first, batch.second))
    elif isinstance(batch, ConstantSumPools):
        reserve_per_weight = np.ones(batch.reserves.shape)
    else:
        reserve_per_weight = batch.reserves / batch.shares  # `shares` are the token weights
    slots = range(len(batch.tokens))
    return [
        (batch.tokens[a], batch.tokens[b], reserve_per_weight[a] / reserve_per_weight[b])
        for a in slots
        for b in slots
        if a != b
    ]


def solve_dual(market: PoolMarket) -> Solution:
    """Return the dual solver's trades. They are optimal only if the solution's `gap` is small."""
    from scipy.optimize import minimize  # imported lazily to save 40 MB

    token_count = market.size
    scale = initial_prices(market)
    loads = np.full(len(market.limits), max(float(scale.max(initial=0.0)), 1e-300))
    units = np.concatenate((scale, loads))
    lower = np.concatenate((np.maximum(market.worth / scale, 1e-9), np.zeros(len(loads))))
    point = np.maximum(np.concatenate((np.ones(token_count), np.zeros(len(loads)))), lower)
    value, *_ = market.dual(scale, np.zeros(len(loads)))
    objective_scale = max(abs(value), float(scale @ np.abs(market.holdings)), 1e-300)

    def dual(scaled_point: Floats) -> tuple[float, Floats]:
        unscaled = scaled_point * units
        bound, slack, headroom = market.dual(unscaled[:token_count], unscaled[token_count:])
        return bound / objective_scale, np.concatenate((slack, headroom)) * units / objective_scale

    best: Solution | None = None
    for _ in range(_MAX_LBFGS_RUNS):
        result = minimize(
            dual,
            point,
            jac=True,
            method="L-BFGS-B",
            bounds=list(zip(lower, [None] * len(lower), strict=True)),
            options={"maxcor": _LBFGS_MEMORY, "ftol": 1e-15, "gtol": 1e-11, "maxiter": 200},
        )
        point = result.x
        unscaled = point * units
        prices, theta = np.maximum(unscaled[:token_count], market.worth), unscaled[token_count:]
        flows = market.respond(prices, theta)
        solution = evaluate(market, prices, theta, flows, "dual")
        if best is None or abs(solution.gap) < abs(best.gap):
            best = solution
        if abs(solution.gap) <= OPTIMALITY_GAP / 10 or result.nit == 0:
            break
    assert best is not None
    return best
