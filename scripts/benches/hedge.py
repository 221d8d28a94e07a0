"""Hedging: time inside the band, and the cost compared with the optimum in hindsight.

The built-in policy runs with its default settings on five synthetic days of
`policies/backtest/simulators/hedging.py`, with a view every ten seconds. The optimum is a
mixed-integer programme over the whole day. It knows every inflow, price and funding rate, and has
no venue delay. It must be inside the band only once every two minutes, so it cannot cost more than
a strategy that must be inside at every view. The policy is compared with the solver's proven lower
bound, so that an unfinished solve never favours the policy.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field

import numpy as np
from scipy.optimize import Bounds, LinearConstraint, milp
from scipy.sparse import coo_matrix

from keeper.common.units import PPM
from policies.api import MarketView
from policies.backtest.simulators.hedging import BAND, GAS_UNITS, VENUE_CAPACITY, HedgingSimulator
from policies.backtest.trial import Settings, load_with_settings
from policies.data.initial_state import ETH
from policies.data.sources import Opening, as_record
from policies.hedging import DAY_MS, Hedging
from policies.lib.view_index import ViewIndex
from scripts.benches._figure import at_least, at_most, figure

SEEDS, STEP_S, EVERY, LIMIT_S = 5, 10, 12, 20.0
UNIT = 10**18


def simulate_day(seed: int) -> tuple[HedgingSimulator, list[MarketView]]:
    """Return a day as the policy plays it, and the views it saw."""
    with as_record("sample", opening=Opening(1, 1, STEP_S)) as record:
        start, ticks = load_with_settings(record, Settings())
        env, policy, views = (
            HedgingSimulator("hedging", start, seed),
            Hedging(),
            list[MarketView](),
        )
        for tick in ticks:
            views.append(env.view(tick.at_ms, tick.prices))
            decisions, _ = policy.decide(views[-1], b"")
            env.apply_decisions(views[-1], tuple(decisions))
    env.finish()
    return env, views


@dataclass(slots=True)
class Rows:
    """Constraints of a programme, sparse: low ≤ Σ coefficient · variable ≤ high."""

    cells: list[tuple[int, int, float]] = field(default_factory=list)
    low: list[float] = field(default_factory=list)
    high: list[float] = field(default_factory=list)

    def add(self, terms: Sequence[tuple[int, float]], low: float, high: float) -> None:
        """Add a row."""
        self.cells += [(len(self.low), place, value) for place, value in terms]
        self.low.append(low)
        self.high.append(high)


def cost_lower_bound(views: Sequence[MarketView]) -> float:
    """Return a proven lower bound of what the day's hedging costs, in dollars.

    Four variables a view and venue: coins sold, coins bought back, whether it trades, coins short.
    """
    places = [quote.venue for quote in views[0].venues]
    count = len(places)
    total = len(views) * count * 4
    cost, upper, rows = np.zeros(total), np.full(total, np.inf), Rows()
    for at, view in enumerate(views):
        books = ViewIndex(view)
        price = books.prices[ETH].price / 1e8
        after = views[min(at + 1, len(views) - 1)]
        inventory = sum(int(balance.available) for balance in view.inventory) / UNIT
        now = [(at * count + place) * 4 for place in range(count)]
        for first, venue in zip(now, view.venues, strict=True):
            gas = books.gas_cost(venue.chain, GAS_UNITS)
            assert gas is not None, "the environment knows what gas costs"
            stopped = books.stopped(1, venue.chain, ETH, venue.account)
            capacity = VENUE_CAPACITY / 1e6 / price
            cost[first] = cost[first + 1] = venue.fee_ppm / PPM * price
            cost[first + 2] = (venue.fee_fixed + gas) / 1e6
            share = (after.now_ms - view.now_ms) / DAY_MS
            cost[first + 3] = -venue.funding_ppm / PPM * price * share
            upper[first + 2], upper[first + 3] = 0 if stopped else 1, capacity
            before = [(first + 3 - count * 4, -1.0)] if at else []
            rows.add([(first + 3, 1), (first, -1), (first + 1, 1), *before], 0, 0)
            rows.add([(first, 1), (first + 1, 1), (first + 2, -capacity)], -np.inf, 0)
        band = BAND / 1e6 / price
        rows.add([(first + 3, 1.0) for first in now], inventory - band, inventory + band)
    above, places_in, values = zip(*rows.cells, strict=True)
    matrix = coo_matrix((values, (above, places_in)), shape=(len(rows.low), total)).tocsr()
    integrality = np.zeros(total)
    integrality[2::4] = 1
    solution = milp(
        cost,
        integrality=integrality,
        bounds=Bounds(np.zeros(total), upper),
        constraints=LinearConstraint(matrix, np.array(rows.low), np.array(rows.high)),
        options={"time_limit": LIMIT_S, "mip_rel_gap": 0.01},
    )
    return float(solution.mip_dual_bound)


def main() -> None:
    """Print a line a day, and the figures of all."""
    inside, paid, best = [], 0.0, 0.0
    for seed in range(1, SEEDS + 1):
        env, views = simulate_day(seed)
        spent, lower = -env.score.net / 1e6, cost_lower_bound(views[::EVERY])
        figure(f"hedge.day{seed}.cost", spent, "USD")
        figure(f"hedge.day{seed}.cheapest", lower, "USD")
        inside.append(env.score.inside_ppm)
        paid, best = paid + spent, best + lower
    at_least("hedge.inside", sum(inside) / len(inside) / 10_000, "%", 99.0)
    at_most("hedge.cost_over_cheapest", paid / best, "x", 1.2)


if __name__ == "__main__":
    main()
