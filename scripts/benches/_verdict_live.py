"""Check the verdict of `keeper policy compare`, and fixed bids, among whole keepers.

Each run plays a crash on virtual time, and takes two to four CPU minutes. A world of `compare` is
far too large for that. A live world therefore has only the two steepest minutes of its crash, two
of its rivals and a few traders, with bonds that are small enough to be scarce.
"""

import json
from itertools import count, islice
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

import msgspec

from keeper.devnet.cluster import Strategy
from keeper.devnet.scenarios.trader_prices import STEP_S, crash_steps, price_steps, worst_fall
from policies.api import USD
from policies.backtest.compare import compare
from policies.backtest.crash_worlds import CrashWorlds
from policies.backtest.trial import Settings
from policies.data.crashes import invented
from policies.sandbox.discovery import split_settings
from scripts.benches._competition_members import DAY, first_members_profit
from scripts.benches._figure import at_least, at_most, figure
from tests.support.shared_data import shared_path
from tests.support.virtual_devnet.competition import CrashPlan, CrashResult, run_crash

CAPPED = "tests.support.virtual_devnet.capped_policy:Capped"
LIMIT, RIVALS_LIMIT = 20 * USD, 15 * USD
LAST_AWARDS_S = 40
"""How long a run continues after its last price."""
PAIR = ("pacing", "closer")
COMPARED_WORLDS = 30
WORLDS, FIRST_SEED = 3, 10_001
"""The live worlds, whose seeds the comparison does not use."""
MINUTES, MIN_FALL_PPM = 2, 50_000
"""Worlds with a smaller fall in that time are passed over, because it liquidates few traders."""
TRADERS, BOND_ETHER = 12, 0.1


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


def _live_profit(policy: str, seed: int, runs: Path) -> int:
    """Return a policy's µUSD with rewards, as one of three members in a world."""
    with TemporaryDirectory() as folder:
        _, settings = CrashWorlds(Settings(), accounts=1).write(seed, Path(folder, "world"))
    rivals = (_strategy(rival.name) for rival in (settings.against * 2)[:2])
    prices = _steepest_minutes(seed)
    seconds = len(prices) * STEP_S + LAST_AWARDS_S
    plan = CrashPlan((_strategy(policy), *rivals), BOND_ETHER, prices, TRADERS, seed, seconds)
    return first_members_profit(_played(plan, runs / f"{seed}-{policy}.json"))


def live_totals(runs: Path) -> dict[str, int]:
    """Print each policy's profit in each live world, and return its total."""
    totals = dict.fromkeys(PAIR, 0)
    for seed in islice(filter(_steepest_minutes, count(FIRST_SEED)), WORLDS):
        for policy in PAIR:
            profit = _live_profit(policy, seed, runs)
            figure(f"whole keepers, world {seed}: {policy}", profit / USD, "USD")
            totals[policy] += profit
    return totals


def same_order(runs: Path) -> None:
    """Print whether the policy that `compare` names also earns more among whole keepers."""
    (lead,) = compare(*PAIR, worlds=COMPARED_WORLDS).leads
    name = f"{lead.ahead} over {lead.behind}"
    least = lead.interval[0] if lead.interval else 0
    figure(f"compare: the least lead of {name}", least / USD, "USD", "> 0", lead.is_clear)
    totals = live_totals(runs)
    live = totals[lead.ahead] - totals[lead.behind]
    figure(
        f"whole keepers on three new worlds: the lead of {name}", live / USD, "USD", "> 0", live > 0
    )


def fixed_bids(runs: Path) -> None:
    """Print how many wins cost more than a policy of at most $20 has asked for."""
    prices, rival = crash_steps(shared_path(DAY)), _strategy(f"{CAPPED}@limit={RIVALS_LIMIT}")
    for name, fixed in (("scaled", "false"), ("fixed", "true")):
        strategies = _strategy(f"{CAPPED}@limit={LIMIT},fixed_bids={fixed}"), rival, rival
        plan = CrashPlan(strategies, 4, prices, seconds=len(prices) * STEP_S + LAST_AWARDS_S)
        executions = _played(plan, runs / f"{name}.json").executions
        wins = [task for task in executions if task.keeper == 0]
        dearer = sum(task.price > task.asked for task in wins)
        at_least(f"live awards won with a {name} bid", len(wins), "awards", 1)
        figure(
            f"highest price of a {name} bid",
            max((task.price for task in wins), default=0) / USD,
            "USD",
        )
        if name == "fixed":
            at_most("live awards that cost more than a policy's fixed bid", dearer, "awards", 0)
        else:
            figure("live awards that cost more than a policy's scaled bid", dearer, "awards")


def main(runs: Path | None = None) -> None:
    """Print both parts. A folder of `runs` keeps the crashes' results, and reuses them."""
    with TemporaryDirectory() as temporary:
        fixed_bids(runs or Path(temporary))
        same_order(runs or Path(temporary))
