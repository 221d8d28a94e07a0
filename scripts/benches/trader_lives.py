"""Run seeded lives of a trader against a whole member. See docs/development/faults.md."""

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
import traceback
from dataclasses import asdict
from functools import partial
from pathlib import Path

from scripts.benches._figure import at_least, at_most, figure
from scripts.benches._forked_lives import run_lives
from tests.support.trader_lives.checker import HEALTH_TOLERANCE, LifeOutcome
from tests.support.trader_lives.life import Life, Start
from tests.support.trader_lives.owner import Owner
from tests.support.trader_lives.world import World, run_in_world


def parse() -> argparse.Namespace:
    """Return the options."""
    parser = argparse.ArgumentParser(description="Run seeded lives of a trader.")
    add = parser.add_argument
    add("--seeds", default="0:20", help="FIRST:END, or seeds with commas")
    add("--results", type=Path, help="a file of finished lives; repeat the command to continue")
    add("--retry", action="store_true", help="run the failed lives of that file again")
    add("--workers", type=int, default=1, help="the lives that run at once")
    add("--actions", type=int, help="cash out after so many of a life's fourteen actions")
    add("--first", default="", help="the actions to begin with, such as stops,freeze")
    add("--tidy", action="store_true", help="one market, one price, and an owner who waits")
    add("--verbose", action="store_true", help="show the events and the client's progress")
    return parser.parse_args()


def live(seed: int, options: argparse.Namespace) -> LifeOutcome:
    """Return the outcome of one life. An unexpected error counts as a violation."""
    outcome, start = LifeOutcome(seed), Start.of(seed, is_tidy=options.tidy)

    async def story(world: World) -> None:
        life = Life(start, world, outcome, Owner(world))
        if options.verbose:
            life.owner.progress = lambda line: life.checker.note(f"    {line}")
        await life.fund()
        await life.run(options.actions, options.first.replace(",", " ").split())

    try:
        run_in_world(start.setting, story)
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
        replay = f"scripts/bench trader_lives --seeds {outcome.seed} --verbose"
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
    for outcome in run_lives(due, options.workers, partial(live, options=options), LifeOutcome):
        record(outcome, options)
        done[outcome.seed] = outcome
    lives = [done[seed] for seed in seeds]
    figure("trader_lives_run", len(lives), "lives")
    figure("trader_lives_cpu", sum(life.cpu_s for life in lives) / len(lives), "s per life")
    figure("trader_lives_requests", sum(life.requests for life in lives), "requests")
    figure("trader_lives_trigger_fills", sum(life.trigger_fills for life in lives), "fills")
    error = max(life.health_error for life in lives)
    goals = (
        at_least("trader_lives_healths", sum(life.healths for life in lives), "comparisons", 1),
        at_most("trader_lives_health_error", 100 * error, "%", 100 * HEALTH_TOLERANCE),
        at_most("trader_lives_violations", sum(bool(one.violations) for one in lives), "lives", 0),
    )
    return all(goals)


if __name__ == "__main__":
    sys.exit(0 if main() else 1)
