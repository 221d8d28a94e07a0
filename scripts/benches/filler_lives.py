"""Run seeded lives of a keeper that fills orders and routes its funds.

See docs/development/faults.md.
"""

# ruff: noqa: E402
import os
import sys

if os.environ.get("PYTHONHASHSEED") != "0":  # a replay needs the same order of sets
    os.execve(sys.executable, sys.orig_argv, os.environ | {"PYTHONHASHSEED": "0"})

from tests.support.faults import clock

clock.install()

import argparse
import json
import resource
import tempfile
import traceback
from dataclasses import asdict
from functools import partial
from pathlib import Path

from scripts.benches._figure import at_most, figure
from scripts.benches._forked_lives import run_lives
from tests.support.filler_lives.checker import GOAL_S, LifeOutcome
from tests.support.filler_lives.life import Life, set_up_of
from tests.support.filler_lives.plan import Plan
from tests.support.filler_lives.world import run_in_world


def parse() -> argparse.Namespace:
    """Return the options."""
    parser = argparse.ArgumentParser(description="Run seeded lives of a filler.")
    add = parser.add_argument
    add("--seeds", default="0:20", help="FIRST:END, or seeds with commas")
    add("--results", type=Path, help="a file of finished lives; repeat the command to continue")
    add("--retry", action="store_true", help="run the failed lives of that file again")
    add("--workers", type=int, default=1, help="the lives that run at once")
    add("--minutes", type=int, help="end each life after so many minutes")
    add("--verbose", action="store_true", help="show the events of every life")
    return parser.parse_args()


def live(seed: int, cut_s: int | None) -> LifeOutcome:
    """Return the outcome of one life. An unexpected error counts as a violation."""
    outcome, plan = LifeOutcome(seed), Plan.of(seed)
    try:
        with tempfile.TemporaryDirectory() as folder:
            choices = set_up_of(plan, Path(folder))
            run_in_world(choices, lambda world: Life(plan, world, outcome).run(cut_s))
    except Exception:  # noqa: BLE001  the other lives go on
        outcome.violations.append(f"Recovery: the life ended early: {traceback.format_exc()}")
    usages = map(resource.getrusage, (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
    outcome.cpu_s = sum(usage.ru_utime + usage.ru_stime for usage in usages)
    return outcome


def record(outcome: LifeOutcome, options: argparse.Namespace) -> None:
    """Store a life's outcome, and show its events if it has failed."""
    if options.results:
        with options.results.open("a") as file:
            file.write(json.dumps(asdict(outcome)) + "\n")
    if outcome.violations or options.verbose:
        replay = f"scripts/bench filler_lives --seeds {outcome.seed} --verbose"
        sys.stderr.write("\n  ".join([replay, *outcome.events, *outcome.violations]) + "\n")


def main() -> bool:
    """Print the figures, and return whether all meet their goals."""
    options, done = parse(), dict[int, LifeOutcome]()
    first, colon, end = options.seeds.partition(":")
    seeds = range(int(first), int(end)) if colon else list(map(int, first.split(",")))
    if options.results and options.results.exists():
        rows = map(json.loads, options.results.read_text().splitlines())
        done = {row["seed"]: LifeOutcome(**row) for row in rows}
    due = [seed for seed in seeds if seed not in done or (options.retry and done[seed].violations)]
    one_life = partial(live, cut_s=options.minutes and 60 * options.minutes)
    for outcome in run_lives(due, options.workers, one_life, LifeOutcome):
        record(outcome, options)
        done[outcome.seed] = outcome
    lives = [done[seed] for seed in seeds]
    resumed = [life.resumed_s for life in lives if life.resumed_s is not None]
    figure("filler_lives_run", len(lives), "lives")
    figure("filler_lives_cpu", sum(life.cpu_s for life in lives) / len(lives), "s per life")
    figure("filler_lives_fills", sum(life.fills for life in lives), "orders")
    figure("filler_lives_outages", len(resumed), "outages after which a transfer was needed")
    figure("filler_lives_causes", sum(len(life.explained) for life in lives), "causes shown")
    figure("filler_lives_healthy", sum(life.healthy for life in lives), "transfers")
    goals = (
        at_most("filler_lives_resumed", max(resumed, default=0), "s", GOAL_S),
        at_most("filler_lives_explained", max(life.explained_s for life in lives), "s", GOAL_S),
        at_most(
            "filler_lives_healthy_late", sum(one.healthy_late for one in lives), "transfers", 0
        ),
        at_most("filler_lives_violations", sum(bool(one.violations) for one in lives), "lives", 0),
    )
    return all(goals)


if __name__ == "__main__":
    sys.exit(0 if main() else 1)
