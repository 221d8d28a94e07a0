"""Check the default backtest, the verdict of `compare`, and fixed bids, among whole keepers.

Each run plays a crash on virtual time, and takes about two CPU minutes. A world of `compare` is
far too large for that. A live world therefore has only the two steepest minutes of its crash, one
of its rivals and a few traders, with bonds that are small enough to be scarce. Both policies run in
one network, because results depend on the seconds at which members see the prices.
"""

import json
from itertools import count, islice
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

import msgspec

from keeper.devnet.cluster import Strategy
from keeper.devnet.scenarios.trader_prices import STEP_S, crash_steps, price_steps, worst_fall
from policies.api import USD, Gas, Kind, MarketView
from policies.backtest.compare import compare
from policies.backtest.costs import CHAINS, MarketConditions
from policies.backtest.crash_worlds import CrashWorlds
from policies.backtest.network_terms import bond_value
from policies.backtest.world import BOND, MEMBER_POLICY, MIXED, WorldOptions
from policies.data.crashes import invented
from policies.data.initial_state import CHAIN, ETH
from policies.sandbox.discovery import spec_of, split_settings
from scripts.benches._competition_members import DAY, backtest_profit, members_profit
from scripts.benches._figure import at_least, at_most, figure
from tests.support.shared_data import shared_path
from tests.support.virtual_devnet.competition import CrashPlan, CrashResult, run_crash

CAPPED = "tests.support.virtual_devnet.capped_policy:Capped"
FIRST_FALL_STEPS = 17
"""The prices of the real day until every trader has a task."""
LAST_AWARDS_S = 20
"""How long a run continues after its last price."""
PAIR = ("pacing", "closer")
WORLDS, FIRST_SEED = 3, 10_001
"""The live worlds, whose seeds the comparison does not use."""
MINUTES, MIN_FALL_PPM = 2, 50_000
"""Worlds with a smaller fall in that time are passed over, because it liquidates few traders."""
TRADERS, BOND_ETHER = 12, 0.1
README_POLICY = "closer@bid_share_ppm=990000,min_profit=0"
"""It bids as the README's policy does."""
FIRST_DEFAULT_SEED = 20_201


def _played(plan: CrashPlan, path: Path) -> CrashResult:
    """Return the result that is kept in a file, or play the crash."""
    if not path.exists():
        path.parent.mkdir(parents=True, exist_ok=True)
        with TemporaryDirectory() as homes:
            path.write_bytes(msgspec.json.encode(run_crash(plan, Path(homes))))
    return msgspec.json.decode(path.read_bytes(), type=CrashResult)


def _strategy(policy: str) -> Strategy:
    """Return a keeper's configuration for a policy with settings after an @."""
    name, settings = split_settings(policy)
    lines = "".join(f"{key} = {json.dumps(value)}\n" for key, value in settings.items())
    return Strategy(name, f"\n[policy.liquidation]\n{lines}")


def _steepest_minutes(seed: int) -> tuple[int, ...]:
    """Return the prices of a world's steepest fall, or none if it is too small."""
    candles = list(invented(Random(f"crash {seed}")).series)
    fall_ppm, start = worst_fall(candles, MINUTES)
    return price_steps(candles[start : start + 1 + MINUTES]) if fall_ppm >= MIN_FALL_PPM else ()


def play_world(seed: int, runs: Path) -> CrashResult:
    """Let the two policies and a world's first rival compete in its steepest minutes."""
    with TemporaryDirectory() as folder:
        options, seeds = WorldOptions(rivals=MIXED, accounts=20), range(seed, seed + 1)
        world = CrashWorlds(options, Kind.LIQUIDATION, seeds, (), Path(folder))
        (run,) = world.runs_of(spec_of(PAIR[0]), {"kind": Kind.LIQUIDATION})
    strategies = tuple(map(_strategy, (*PAIR, run.settings.against[0].name)))
    prices = _steepest_minutes(seed)
    plan = CrashPlan(strategies, BOND_ETHER, prices, TRADERS, seed, _seconds_of(prices))
    return _played(plan, runs / f"world-{seed}.json")


def _seconds_of(prices: tuple[int, ...]) -> int:
    return len(prices) * STEP_S + LAST_AWARDS_S


def _default_gas(prices: tuple[int, ...]) -> tuple[int, ...]:
    """Return the default world's gas price at each price, in wei."""
    start = MarketView(view=0, now_ms=0, seed=0, gas=(Gas(CHAIN, 0, 0),))
    conditions, gas_wei = MarketConditions(start, CHAINS["base"]), []
    for step, price in enumerate(prices):
        conditions.advance(1000 * STEP_S * step, {ETH: price})
        gas_wei.append(conditions.gas()[0].price_wei)
    return tuple(gas_wei)


def same_order(runs: Path) -> None:
    """Print whether the policy that `compare` names also earns more among whole keepers."""
    totals = dict.fromkeys(PAIR, 0)
    for seed in islice(filter(_steepest_minutes, count(FIRST_SEED)), WORLDS):
        result = play_world(seed, runs)
        for keeper, policy in enumerate(PAIR):
            profit = members_profit(result, keeper)
            figure(f"whole keepers, world {seed}: {policy}", profit / USD, "USD")
            totals[policy] += profit
    (lead,) = compare(*PAIR, rivals=MIXED).leads
    name = f"lead of {lead.ahead} over {lead.behind}"
    least = lead.interval[0] if lead.interval else 0
    figure(f"compare: the least {name}", least / USD, "USD", "> 0", lead.is_clear)
    live = totals[lead.ahead] - totals[lead.behind]
    figure(f"whole keepers on three new worlds: the {name}", live / USD, "USD", "> 0", live > 0)


def default_world(runs: Path | None = None) -> None:
    """Print the default backtest's error for the README's policy among two default members."""
    strategies = tuple(map(_strategy, (README_POLICY, MEMBER_POLICY, MEMBER_POLICY)))
    live_total = tested_total = 0
    for seed in islice(filter(_steepest_minutes, count(FIRST_DEFAULT_SEED)), WORLDS):
        prices = _steepest_minutes(seed)
        seconds, ether, gas_wei = _seconds_of(prices), BOND / bond_value(1), _default_gas(prices)
        plan = CrashPlan(strategies, ether, prices, seed=seed, seconds=seconds, gas_wei=gas_wei)
        with TemporaryDirectory() as temporary:
            result = _played(plan, (runs or Path(temporary)) / f"default-{seed}.json")
        live, tested = members_profit(result, 0), backtest_profit(result, README_POLICY, seconds)
        figure(f"default members, world {seed}: whole keeper", live / USD, "USD", "> 0", live > 0)
        figure(f"default members, world {seed}: backtest", tested / USD, "USD")
        live_total += live
        tested_total += tested
    error = 100 * abs(tested_total - live_total) / live_total
    at_most("verdict_default_backtest_against_a_whole_keeper", error, "% apart", 25)


def fixed_bids(runs: Path) -> None:
    """Print how many wins cost more than a policy asked for, with fixed and with scaled bids."""
    prices = crash_steps(shared_path(DAY))[:FIRST_FALL_STEPS]
    rival = _strategy(f"{CAPPED}Rival")
    plan = CrashPlan((_strategy(CAPPED), rival, rival), 4, prices, seconds=_seconds_of(prices))
    executions = _played(plan, runs / "fixed-bids.json").executions
    for name, is_fixed in (("scaled", False), ("fixed", True)):
        wins = [task for task in executions if (task.keeper, task.is_fixed) == (0, is_fixed)]
        dearer = sum(task.price > task.asked for task in wins)
        at_least(f"live awards won with a {name} bid", len(wins), "awards", 1)
        # Unless some scaled bid costs more, the crash cannot tell the two kinds apart.
        check, goal = (at_most, 0) if is_fixed else (at_least, 1)
        check(f"live awards that cost more than a policy's {name} bid", dearer, "awards", goal)


def main(runs: Path | None = None) -> None:
    """Print both parts. A folder of `runs` keeps the crashes' results, and reuses them."""
    with TemporaryDirectory() as temporary:
        fixed_bids(runs or Path(temporary))
        same_order(runs or Path(temporary))
