"""Measure a trader's waits, leverage and safety at 13 to 19 minutes to finality.

`--part` selects parts; by default all run.
"""

import argparse
import json
import subprocess
import sys

from keeper.network.deploy.creation import ORDER_DELAY_S
from keeper.settings.rules import NEWEST_RULE_SET
from scripts.benches import rpc
from scripts.benches._figure import at_least, at_most, figure
from scripts.benches._resource_usage import progress
from scripts.benches._trader_crashes import LIQUIDATION_S, REPORT_S, CrashDay
from tests.support.finality_steps import ETHEREUM_STEPS
from tests.support.shared_data import ROOT

PARTS = ("waits", "frozen", "crashes", "baseline", "rpc")
DAYS = "*_ETH_USD_????-??-??.jsonl.xz"
BASELINE_RULE_SET = 4
UNCHANGED_S = 40
"""The time after its delay from which an order can get an unchanged price."""
AFTER_FINAL_S = 60
"""For the members' decision and the polls. A second period takes 768 s or more."""


def waits(members: int) -> None:
    """Print the slowest waits of the public client against whole members."""
    command = [sys.executable, "-m", "scripts.benches._trader_waits", str(members)]
    seen = json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)
    at_most("credit on final collateral", seen["credit_s"], "s", 15)
    at_most(
        "order to fill on a quiet feed, with the credit", seen["fill_s"], "s", 65 + ORDER_DELAY_S
    )
    at_most(
        "first deposit to fill, with an allowance", seen["first_fill_s"], "s", 110 + ORDER_DELAY_S
    )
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
    command = [sys.executable, "-m", "scripts.benches._trader_frozen"]
    seen = json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)
    at_most("sudden fall to the market's stop", seen["stop_s"], "s", ORDER_DELAY_S + UNCHANGED_S)
    figure("the frozen feed's error on the long", seen["error_usd"], "USD")
    at_most("a hedged owner's gain at the frozen feed", seen["gain_usd"], "USD", 0)


def crashes(rule_set: int, phases: int, day: str) -> None:
    """Print what the crash days do to traders. Only the newest rule set has goals."""
    folder = ROOT.parent / "shared" / "data"
    if not (paths := [path for path in sorted(folder.glob(DAYS)) if day in path.name]):
        raise SystemExit(f"{folder} has no such crash day: see docs/development/outside-data.md")
    outcomes = []
    for path in paths:
        for phase in range(phases):
            replayed = CrashDay(rule_set).replay(path, phase * ETHEREUM_STEPS.step_s // phases)
            least = min(outcome.last_equity for outcome in replayed)
            progress(f"{path.name}: {len(replayed)} traders, of which one keeps ${least:,.0f}")
            outcomes += replayed

    def must_be_zero(name: str, value: float, unit: str) -> None:
        if rule_set == NEWEST_RULE_SET:
            at_most(name, value, unit, 0)
        else:
            figure(name, value, unit)

    figure(f"rule set {rule_set}, leverage", min(outcome.leverage for outcome in outcomes), "x")
    for is_passive in (False, True):
        group = [outcome for outcome in outcomes if outcome.is_passive == is_passive]
        name = f"rule set {rule_set}, {'passive' if is_passive else 'answering'} traders"
        at_least(name, len(group), "accounts", 1)
        figure(f"{name}, liquidated", sum(row.is_liquidated for row in group), "accounts")
        must_be_zero(
            f"{name}, awarded while healthy", sum(row.was_healthy for row in group), "accounts"
        )
        must_be_zero(f"{name}, bad debt", sum(max(0, -row.last_equity) for row in group), "USD")
        figure(
            f"{name}, lowest equity at any price", min(row.lowest_equity for row in group), "USD"
        )


def main() -> None:
    """Run the selected parts."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--part", action="extend", nargs="+", choices=PARTS)
    parser.add_argument("--members", type=int, default=4, help="for the part `waits`")
    parser.add_argument("--day", default="", help="replay only this crash day, such as 2025-02-03")
    parser.add_argument(
        "--phases", type=int, default=1, help="replays of a day, with shifted finality steps"
    )
    arguments = parser.parse_args()
    for part in arguments.part or PARTS:
        if part == "waits":
            waits(arguments.members)
        elif part == "frozen":
            frozen()
        elif part == "rpc":
            rpc.member()
        else:
            rule_set = NEWEST_RULE_SET if part == "crashes" else BASELINE_RULE_SET
            crashes(rule_set, arguments.phases, arguments.day)


if __name__ == "__main__":
    main()
