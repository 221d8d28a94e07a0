"""Measure a trader's waits, leverage and safety at 13 to 19 minutes to finality.

`--part` selects parts; by default all run. `stops` stands for `crowd`, `frozen` and `kept`.
"""

import argparse
from collections.abc import Callable
from functools import partial
from pathlib import Path
from statistics import mean, median

from keeper.common.units import PPM
from keeper.contracts.releases import CURRENT_VERSION
from keeper.network.duties.due_calls.unpaid_budget import DAILY_UUSD
from keeper.snapshot.quotes.pricing import UNCHANGED_AGE_S
from scripts.benches._trader_crashes import LIQUIDATION_S, REPORT_S, CrashDay, StopDay
from tests.support.chains.finality_steps import ETHEREUM_STEPS
from tests.support.figures import at_least, at_most, figure, result_of_module
from tests.support.resource_usage import progress
from tests.support.shared_data import ROOT

STOPS = ("crowd", "frozen", "kept")
PARTS = ("fills", "waits", *STOPS, "crashes")
DAYS = "*_ETH_USD_????-??-??.jsonl.xz"
VOTES_GAS = 90_000
"""What a transaction pays for the votes of four members."""
AFTER_FINAL_S = 60
"""For the members' decision and the polls. A second period takes 768 s or more."""


def fills() -> None:
    """Print how soon orders and stops are filled while whole members read exchanges."""
    seen = result_of_module("scripts.benches._trader_fills", "exchanges")
    at_most("an order's block to its fill's, the median", median(seen["fill_s"]), "s", 4)
    figure("an order's block to its fill's, the slowest", max(seen["fill_s"]), "s")
    at_most("the same with one member down, the slowest", max(seen["one_down_s"]), "s", 10)
    at_most("the whole command with a credit, the slowest", max(seen["command_s"]), "s", 10)
    at_most("the same with a first credit, the slowest", max(seen["first_command_s"]), "s", 20)
    at_most("a feed's round to its stop's fill, the slowest", max(seen["stop_s"]), "s", 8)
    figure("a fill with its votes", median(seen["gas"]), "gas")


def fills_without_exchanges() -> None:
    """Print the same orders' times and costs without exchanges, against contract version 6."""
    old, new = (
        result_of_module("scripts.benches._trader_fills", version)
        for version in (6, CURRENT_VERSION)
    )
    for name, key, unit, allowed in (
        ("an order's block to its fill's on a quiet feed", "quiet_s", "s", 0),
        ("the same with a round every 20 s", "busy_s", "s", 0),
        ("the cost of opening and closing $12,000", "cost_usd", "USD", 0),
        ("a fill", "gas", "gas", VOTES_GAS),
    ):
        at_most(f"no exchanges: {name}", mean(new[key]), unit, mean(old[key]) + allowed)


def waits(members: int) -> None:
    """Print the slowest waits of the public client against members without exchanges."""
    seen = result_of_module("scripts.benches._trader_waits", members)
    at_most("credit on final collateral", seen["credit_s"], "s", 15)
    at_most("order to fill on a quiet feed, with the credit", seen["fill_s"], "s", 95)
    at_most("first deposit to fill, with an allowance", seen["first_fill_s"], "s", 140)
    figure("close to cash", seen["cash_s"], "s")
    at_most(
        "close to cash, beyond one finality period", seen["cash_after_final_s"], "s", AFTER_FINAL_S
    )
    figure("left in the account", seen["remainder_usd"], "USD")
    at_least("leverage opened throughout a step of finality", seen["leverage"], "x", 4.5)
    at_most("a report takes less than a credit, as modelled", seen["credit_s"], "s", REPORT_S)
    at_most("price to liquidation, as modelled", seen["liquidation_s"], "s", LIQUIDATION_S)


def frozen() -> None:
    """Print what a hedged owner gains by closing at a feed that is frozen 10 % off."""
    for fall, rounds in (("sudden", 1), ("slow", 10)):
        seen = result_of_module("scripts.benches._trader_frozen", rounds)
        name = f"{fall} fall to the market's stop"
        at_most(name, seen["stop_s"], "s", UNCHANGED_AGE_S)
        figure(f"{fall} fall: the frozen feed's error on the long", seen["error_usd"], "USD")
        at_most(f"{fall} fall: a hedged owner's gain", seen["gain_usd"], "USD", 0)


def crowd(triggers: int) -> None:
    """Print how whole members serve a crowd's triggers."""
    seen = result_of_module("scripts.benches._trader_stops", triggers)
    at_least("triggers that a member watches", seen["watched"], "triggers", triggers)
    for case in ("offline", "restart", "reorg", "spike"):
        filled, reached, seconds = seen[case]
        at_least(f"{case}: reached stops that fill once", filled, "stops", reached)
        figure(f"{case}: the last fill", seconds, "s")
    filled, allowed = seen["in_spike"]
    at_least("spike: stops whose cap allows its fee", allowed, "stops", 1)
    at_least("spike: stops whose cap allows its fee, filled during it", filled, "stops", allowed)
    figure("spike: stops that waited for a lower fee", seen["held"], "stops")
    at_most("spike: transactions above their cap", seen["above_cap"], "transactions", 0)
    at_least("flood: closes that pay too little", seen["flood"], "orders", triggers // 4)
    figure("flood: closes that members ended", seen["flood_ended"], "orders")
    at_most("flood: a member's gas", seen["flood_usd"], "USD", DAILY_UUSD / PPM)
    figure("flood: the largest rest of a budget", seen["budget_left_usd"], "USD")
    figure("flood: deciding round to a stop's fill", seen["stop_in_flood_s"], "s")
    figure("an ordinary close", seen["close_s"], "s")
    figure("a lone stop beyond that, on average", mean(seen["lone_s"]), "s")
    at_most("a lone stop beyond that, the slowest", max(seen["lone_s"]), "s", 15)
    fired, reached = seen["at_wrong_round"]
    at_least("stops that one wrong round reaches", reached, "stops", seen["offline"][1])
    at_most("stops that fire at it", fired, "stops", 0)
    ratio = seen["calls_with"] / seen["calls_without"]
    at_most("a member's RPC calls with idle triggers, against none", ratio, "x", 1.05)
    ratio = seen["calls_near"] / seen["calls_without"]
    at_most("the same with the price near a trigger", ratio, "x", 2.5)


def kept(day: str) -> None:
    """Print the dollars that longs at a leverage of 4 keep, with a stop loss and without."""
    outcomes = []
    for path in _crash_days(day):
        outcomes += (replayed := StopDay().replay(path, 0))
        for kind in ("stop", "passive"):
            dollars = [row.last_equity for row in replayed if row.kind == kind]
            progress(f"{path.name}, {kind}: mean ${mean(dollars):,.0f}, least ${min(dollars):,.0f}")
    for kind, name in (("stop", "4x longs with a stop at 4 %"), ("passive", "4x longs without")):
        group = [row for row in outcomes if row.kind == kind]
        figure(name, len(group), "accounts")
        figure(f"{name}, liquidated", sum(row.is_liquidated for row in group), "accounts")
        figure(f"{name}, keep on average", mean(row.last_equity for row in group), "USD")
        figure(f"{name}, keep at least", min(row.last_equity for row in group), "USD")


def _crash_days(day: str) -> list[Path]:
    folder = ROOT.parent / "shared" / "data"
    if not (paths := [path for path in sorted(folder.glob(DAYS)) if day in path.name]):
        raise SystemExit(f"{folder} has no such crash day: see docs/development/outside-data.md")
    return paths


def crashes(phases: int, day: str) -> None:
    """Print what the crash days do to traders."""
    outcomes = []
    for path in _crash_days(day):
        for phase in range(phases):
            replayed = CrashDay().replay(path, phase * ETHEREUM_STEPS.step_s // phases)
            least = min(outcome.last_equity for outcome in replayed)
            progress(f"{path.name}: {len(replayed)} traders, of which one keeps ${least:,.0f}")
            outcomes += replayed

    figure("leverage", min(outcome.leverage for outcome in outcomes), "x")
    for is_passive in (False, True):
        group = [outcome for outcome in outcomes if (outcome.kind == "passive") == is_passive]
        name = f"{'passive' if is_passive else 'answering'} traders"
        at_least(name, len(group), "accounts", 1)
        figure(f"{name}, liquidated", sum(row.is_liquidated for row in group), "accounts")
        at_most(
            f"{name}, awarded while healthy", sum(row.was_healthy for row in group), "accounts", 0
        )
        at_most(f"{name}, bad debt", sum(max(0, -row.last_equity) for row in group), "USD", 0)
        figure(
            f"{name}, lowest equity at any price", min(row.lowest_equity for row in group), "USD"
        )


def main() -> None:
    """Run the selected parts."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--part", action="extend", nargs="+", choices=(*PARTS, "stops"))
    parser.add_argument("--members", type=int, default=4, help="for the part `waits`")
    parser.add_argument("--day", default="", help="replay only this crash day, such as 2025-02-03")
    parser.add_argument(
        "--phases", type=int, default=1, help="replays of a day, with shifted finality steps"
    )
    parser.add_argument("--triggers", type=int, default=10_000, help="for the part `crowd`")
    arguments = parser.parse_args()
    parts: dict[str, list[Callable[[], None]]] = {
        "fills": [fills, fills_without_exchanges],
        "waits": [partial(waits, arguments.members)],
        "crowd": [partial(crowd, arguments.triggers)],
        "frozen": [frozen],
        "kept": [partial(kept, arguments.day)],
        "crashes": [partial(crashes, arguments.phases, arguments.day)],
    }
    parts["stops"] = [step for name in STOPS for step in parts[name]]
    for step in dict.fromkeys(step for name in arguments.part or PARTS for step in parts[name]):
        step()


if __name__ == "__main__":
    main()
