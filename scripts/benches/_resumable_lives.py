"""Select seeded lives by options, and keep their outcomes so that a run can resume."""

import argparse
import json
import resource
import sys
import traceback
from collections.abc import Callable
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import Any, Protocol

from scripts.benches._forked_lives import KILLED, run_lives


class Outcome(Protocol):
    """A dataclass that is made from a seed, or from its fields as JSON."""

    seed: int
    violations: list[str]
    events: list[str]
    cpu_s: float


def parser_of(description: str) -> argparse.ArgumentParser:
    """Return a parser with the options that `outcomes_of` reads."""
    parser = argparse.ArgumentParser(description=description)
    add = parser.add_argument
    add("--seeds", default="0:20", help="FIRST:END, or seeds with commas")
    add("--results", type=Path, help="a file of finished lives; repeat the command to continue")
    add("--retry", action="store_true", help="run the failed lives of that file again")
    add("--workers", type=int, default=1, help="the lives that run at once")
    add("--verbose", action="store_true", help="show the events of every life")
    return parser


def outcomes_of[Life: Outcome](
    bench: str,
    options: argparse.Namespace,
    kind: Callable[..., Life],
    live: Callable[[Life], None],
) -> list[Life]:
    """Return the outcome of each seed. `live` plays a life, and fills in its empty outcome."""
    first, colon, end = options.seeds.partition(":")
    seeds = range(int(first), int(end)) if colon else list(map(int, first.split(",")))
    done = dict[int, Life]()
    if options.results and options.results.exists():
        rows = map(json.loads, options.results.read_text().splitlines())
        done = {row["seed"]: kind(**row) for row in rows}
    due = [seed for seed in seeds if seed not in done or (options.retry and done[seed].violations)]
    for outcome in run_lives(due, options.workers, partial(_play, kind, live), kind):
        done[outcome.seed] = outcome
        if options.results and outcome.violations != [KILLED]:  # that life is still due
            row: Any = outcome
            with options.results.open("a") as file:
                file.write(json.dumps(asdict(row)) + "\n")
        if outcome.violations or options.verbose:
            replay = f"scripts/bench {bench} --seeds {outcome.seed} --verbose"
            sys.stderr.write("\n  ".join([replay, *outcome.events, *outcome.violations]) + "\n")
    return [done[seed] for seed in seeds]


def _play[Life: Outcome](
    kind: Callable[..., Life], live: Callable[[Life], None], seed: int
) -> Life:
    """Return the outcome of one life. An unexpected error counts as a violation."""
    outcome = kind(seed)
    try:
        live(outcome)
    except Exception:  # noqa: BLE001  the other lives go on
        outcome.violations.append(f"Recovery: the life ended early: {traceback.format_exc()}")
    usages = map(resource.getrusage, (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
    outcome.cpu_s = sum(usage.ru_utime + usage.ru_stime for usage in usages)
    return outcome
