"""Run seeded lives of a borrower under the whole node. See docs/development/faults.md."""

# ruff: noqa: E402
import os
import sys

if os.environ.get("PYTHONHASHSEED") != "0":  # a replay needs the same order of sets
    os.execve(sys.executable, sys.orig_argv, os.environ | {"PYTHONHASHSEED": "0"})

from tests.support.faults import clock

clock.install()

import argparse
import importlib
import json
import pkgutil
from collections import Counter
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import Any

import trio
import typer

import keeper.guard
from keeper.cli.main import app
from tests.support.faults.circle import NOTICE_S
from tests.support.faults.lives.checker import LifeOutcome
from tests.support.faults.lives.life import MOVED_NOTICE_S, NEW_NOTICE_S, Life
from tests.support.faults.lives.market import BorrowersMarket
from tests.support.faults.lives.published_stop import PublishedStop
from tests.support.faults.runner import built
from tests.support.figures import at_least, at_most, figure


def parse() -> argparse.Namespace:
    """Return the options."""
    parser = argparse.ArgumentParser(description="Run seeded lives of a borrower.")
    add = parser.add_argument
    add("--seeds", default="0:200", help="FIRST:END, or seeds with commas")
    add("--results", type=Path, help="a file of finished lives; repeat the command to continue")
    add("--retry", action="store_true", help="run the failed lives of that file again")
    add("--published", action="store_true", help="each seed publishes a stop loss at another time")
    add("--working-bridge", action="store_true", help="leave out the faults of the bridge")
    add("--verbose", action="store_true", help="show every request, log line and notification")
    return parser.parse_args()


async def run(seeds: list[int], options: argparse.Namespace) -> list[LifeOutcome]:
    """Run each life in a copy of one world."""
    command: Any = typer.main.get_command(app)
    command.get_command(None, "guard").list_commands(None)  # imports it once for all lives
    for module in pkgutil.walk_packages(keeper.guard.__path__, "keeper.guard."):
        if ".adapters.exchange" not in module.name:  # ccxt would make each fork slower
            importlib.import_module(module.name)
    outcomes = []
    async with built(market := BorrowersMarket()) as runner:
        runner.verbose = options.verbose

        async def live(seed: int) -> LifeOutcome:
            kind = PublishedStop if options.published else Life
            life = kind(seed, market, runner.world, command)
            life.has_bridge_faults = not options.working_bridge
            return await life.run()

        for seed in seeds:
            outcome, life = runner.run_beside_node(partial(live, seed))
            life = life or LifeOutcome(seed, outcome.violations)
            life.cpu_s = outcome.cpu_s
            outcomes.append(life)
            if options.results:
                with options.results.open("a") as file:
                    file.write(json.dumps(asdict(life)) + "\n")
            if life.violations:
                replay = f"python -m scripts.benches.lives --seeds {seed} --verbose"
                replay += " --published" * options.published
                replay += " --working-bridge" * options.working_bridge
                sys.stderr.write("\n  ".join([replay, *life.events, f"{life.violations}\n"]))
    return outcomes


def main() -> bool:
    """Print the figures, and return whether all meet their goals."""
    options, done = parse(), dict[int, LifeOutcome]()
    first, colon, end = options.seeds.partition(":")
    seeds = range(int(first), int(end)) if colon else list(map(int, first.split(",")))
    if options.results and options.results.exists():
        rows = map(json.loads, options.results.read_text().splitlines())
        done = {row["seed"]: LifeOutcome(**row) for row in rows}
    if left := [s for s in seeds if s not in done or (options.retry and done[s].violations)]:
        done |= {life.seed: life for life in trio.run(run, left, options)}
    lives = [done[seed] for seed in seeds]
    if options.published:
        fired = sum(not life.violations for life in lives)
        return at_least("lives_published_stops_fired", fired, "stop losses", len(lives))
    moved = [seconds for life in lives for seconds in life.moved_notice_s]
    new = [seconds for life in lives for seconds in life.new_notice_s]
    followed = sum(life.advice_followed for life in lives)
    figure("lives_run", len(lives), "lives")
    figure("lives_cpu", sum(life.cpu_s for life in lives) / len(lives), "s per life")
    figure("lives_rescues", sum(life.rescues for life in lives), "rescues")
    figure("lives_outages", sum(life.outages for life in lives), "outages")
    figure("lives_confirmations", sum(life.confirmations for life in lives), "stop losses")
    figure("lives_interrupted_rescues", sum(life.interrupted_rescues for life in lives), "rescues")
    figure("lives_emergencies", sum(life.emergencies for life in lives), "loans")
    figure("lives_moved_loans", len(moved), "loans")
    figure("lives_new_loans", len(new), "loans")
    for kind, count in sorted(Counter(k for life in lives for k in life.bridge_faults).items()):
        figure(f"lives_bridge_{kind}", count, "faults")
    bridge = [seconds for life in lives for seconds in life.bridge_notice_s]
    goals = (
        at_most("lives_violations", sum(bool(life.violations) for life in lives), "lives", 0),
        at_least(
            "lives_advice_ended", sum(life.advice_ended for life in lives), "alerts", followed
        ),
        at_most("lives_moved_loan_notice", max(moved, default=0), "s", MOVED_NOTICE_S),
        at_most("lives_new_loan_notice", max(new, default=0), "s", NEW_NOTICE_S),
        at_most("lives_bridge_notice", max(bridge, default=0), "s", NOTICE_S),
    )
    return all(goals)


if __name__ == "__main__":
    sys.exit(0 if main() else 1)
