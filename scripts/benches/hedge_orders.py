"""The guard's orders in the lives of an owner who moves, withdraws, adds and rebuilds legs.

`tests/support/guard/owner_lives.py` describes a life and its judge. The baseline is a guard without
a grace period, on the first tenth of the lives.

A closing has $100,000 in each leg and the default cost limit. Each venue's slippage changes at
random times, also between a reading and an order. Its cost is read from the venues' ledgers.
"""

import argparse
import logging
import random
import sys
import tempfile
from decimal import Decimal
from pathlib import Path

import structlog
import trio
import trio.testing

from keeper.common.units import USD
from keeper.guard.margin.closing import default_limit
from keeper.guard.margin.group_status import CostLimit
from keeper.guard.margin.groups import GroupLeg, HedgeGroup
from tests.support.exchanges.binance import StandInBinance
from tests.support.exchanges.hyperliquid import now
from tests.support.figures import at_least, at_most, exit_by_goals, figure
from tests.support.guard.owner_lives import GRACE_S, Life, Verdict
from tests.support.guard.pairs import SHORT, PairEnv

LIVES, SLICE, ESTIMATE = 200, 10_000 * USD, 300 * USD
SLIPPAGES = "0.0002", "0.0002", "0.001", "0.005", "0.018"


def lives(seeds: range, grace_s: int = GRACE_S) -> list[Verdict]:
    """Play one life for each seed."""

    async def live(seed: int) -> Verdict:
        with tempfile.TemporaryDirectory() as home:
            return await Life(seed, Path(home), grace_s).live()

    clock = trio.testing.MockClock
    return [trio.run(live, seed, clock=clock(autojump_threshold=0)) for seed in seeds]


async def closing(seed: int) -> tuple[float, bool, bool]:
    """Return the cost as a share of its limit, whether it ended, and whether it stopped rightly."""
    rng, env, binance = random.Random(seed), PairEnv(), StandInBinance(now)
    env.others, binance.cash, legs = [binance], Decimal(50_000), []
    binance.open("ETH", 50)
    env.exchange.deposit(SHORT, 50_000)
    env.exchange.open(SHORT, "ETH", -50)
    await env.approve(SHORT)
    for venue, size in (("binance", 50), ("hyperliquid", -50)):
        legs.append(GroupLeg(env.guard(SHORT, venue).key, venue, Decimal(size)))
    group = HedgeGroup(b"g", "ETH", tuple(legs), 500 * USD, one_sided=False)
    limit = CostLimit(default_limit(ESTIMATE, SLICE), int(now()))
    env.margin.replace_groups([group], ())
    env.margin.set_slice(group, SLICE, limit)
    with tempfile.TemporaryDirectory() as home:
        env.home = Path(home)
        async with env.running() as guard:
            for _ in range(6):
                binance.slippage, env.exchange.slippage = map(Decimal, rng.choices(SLIPPAGES, k=2))
                await trio.sleep(rng.uniform(1, 10))
            await trio.sleep(40)
            says_why = all("closing waits" in one.protection.reason for one in guard.statuses())
    cost = 100_000 - binance.cash - env.exchange.traders[SHORT].cash[""]
    is_matched = abs(binance.size("ETH") + env.size(SHORT)) <= Decimal("0.25")
    return float(cost) * USD / limit.amount, not env.margin.groups(), is_matched and says_why


def main() -> None:
    """Print the figures."""
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.ERROR))
    parser = argparse.ArgumentParser(description="Run seeded lives of a hedger.")
    parser.add_argument("--lives", type=int, default=LIVES, help="their number")
    parser.add_argument("--seeds", help="FIRST:END, in place of --lives")
    options = parser.parse_args()
    seeds = range(*map(int, options.seeds.split(":"))) if options.seeds else range(options.lives)
    count, verdicts = len(seeds), lives(seeds)
    for seed, verdict in zip(seeds, verdicts, strict=True):
        for kind in ("uncalled", "silent", "hidden", "advice_failed", "missed"):
            for text in getattr(verdict, kind)[:1]:
                print(f"life {seed}: {kind}: {text}", file=sys.stderr)
    baseline = lives(range(count // 10), 0)
    figure("hedge_lives", count, "lives")
    figure("hedge_orders_missed", sum(len(one.missed) for one in verdicts), "orders")
    figure("hedge_advice_followed", sum(life.advice_followed for life in verdicts), "alerts")
    figure("hedge_alerts_ignored", sum(life.alerts_ignored for life in verdicts), "alerts")
    figure("hedge_uncalled_without_grace", sum(len(one.uncalled) for one in baseline), "orders")
    clock = trio.testing.MockClock
    closings = [
        trio.run(closing, seed, clock=clock(autojump_threshold=0)) for seed in range(count // 5)
    ]
    figure("hedge_closings", len(closings), "closings")
    figure("hedge_closings_finished", sum(ended for _, ended, _ in closings), "closings")
    unexplained = sum(not (ended or stopped) for _, ended, stopped in closings)
    highest = 100 * max((cost for cost, _, _ in closings), default=0)
    at_most("hedge_closing_highest_cost_of_limit", highest, "%", 100)
    at_most("hedge_closings_unmatched_or_unexplained", unexplained, "closings", 0)
    at_least("hedge_orders", sum(one.orders for one in verdicts), "orders", 1)
    at_most("hedge_orders_uncalled", sum(len(one.uncalled) for one in verdicts), "orders", 0)
    at_most("hedge_silent_deltas", sum(len(life.silent) for life in verdicts), "deltas", 0)
    at_most("hedge_hidden_emergencies", sum(len(life.hidden) for life in verdicts), "", 0)
    at_most("hedge_advice_failed", sum(len(life.advice_failed) for life in verdicts), "alerts", 0)


if __name__ == "__main__":
    main()
    exit_by_goals()
