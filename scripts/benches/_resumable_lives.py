"""Select seeded lives by options, and keep their outcomes so that a run can resume."""

import argparse
import gc
import json
import resource
import select
import sys
import traceback
from collections.abc import Callable, Sequence
from dataclasses import asdict
from multiprocessing.connection import Connection, Pipe
from multiprocessing.context import ForkProcess
from pathlib import Path
from typing import Any, Protocol

KILLED = "Recovery: the life's process was killed"


class Outcome(Protocol):
    """A dataclass that is made from a seed, or from its fields as JSON."""

    seed: int
    violations: list[str]
    events: list[str]
    cpu_s: float


def parser_of(description: str, *, has_workers: bool = True) -> argparse.ArgumentParser:
    """Return a parser with the options that `outcomes_of` reads."""
    parser = argparse.ArgumentParser(description=description)
    add = parser.add_argument
    add("--seeds", default="0:20", help="FIRST:END, or seeds with commas")
    add("--results", type=Path, help="a file of finished lives; repeat the command to continue")
    add("--retry", action="store_true", help="run the failed lives of that file again")
    if has_workers:
        add("--workers", type=int, default=1, help="the lives that run at once")
    add("--verbose", action="store_true", help="show the events of every life")
    return parser


def seeds_of(text: str) -> Sequence[int]:
    """Return the seeds that `--seeds` names."""
    first, colon, end = text.partition(":")
    return range(int(first), int(end)) if colon else list(map(int, first.split(",")))


def due_lives[Life: Any](
    options: argparse.Namespace, kind: Callable[..., Life]
) -> tuple[dict[int, Life], list[int]]:
    """Return the stored outcomes of the chosen seeds, and the seeds that are still to run."""
    seeds = seeds_of(options.seeds)
    done = dict[int, Life]()
    if options.results and options.results.exists():
        rows = map(json.loads, options.results.read_text().splitlines())
        done = {row["seed"]: kind(**row) for row in rows if row["seed"] in seeds}
    due = [seed for seed in seeds if seed not in done or (options.retry and done[seed].violations)]
    return done, due


def record(bench: str, options: argparse.Namespace, outcome: Any) -> None:
    """Store an outcome, and show a failed one with the command that replays it."""
    if options.results and outcome.violations != [KILLED]:  # that life is still due
        with options.results.open("a") as file:
            file.write(json.dumps(asdict(outcome)) + "\n")
    if outcome.violations or options.verbose:
        replay = f"scripts/bench {bench} --seeds {outcome.seed} --verbose"
        found = outcome.violations
        lines = map(": ".join, found.items()) if isinstance(found, dict) else found
        sys.stderr.write("\n  ".join([replay, *outcome.events, *lines]) + "\n")


def outcomes_of[Life: Outcome](
    bench: str, options: argparse.Namespace, kind: Callable[..., Life], live: Callable[[Life], None]
) -> list[Life]:
    """Return the outcome of each seed. In a copy of this process, `live` fills in an empty one."""
    done, due = due_lives(options, kind)
    running = dict[Any, tuple[int, ForkProcess]]()
    while due or running:
        while due and len(running) < options.workers:
            seed, (here, there) = due.pop(0), Pipe()
            running[here] = seed, ForkProcess(target=_play, args=(kind(seed), live, there))
            running[here][1].start()
            there.close()
        for here in select.select(list(running), [], [])[0]:
            seed, process = running.pop(here)
            try:
                done[seed] = here.recv()
            except EOFError:
                done[seed] = kind(seed, [KILLED])
            process.join()
            record(bench, options, done[seed])
    return list(done.values())


def _play[Life: Outcome](outcome: Life, live: Callable[[Life], None], parent: Connection) -> None:
    """Send the outcome of one life. An unexpected error counts as a violation."""
    # A life makes many short-lived objects, and the collector would visit every module's each time.
    gc.freeze()
    gc.set_threshold(100_000)
    try:
        live(outcome)
    except Exception:  # noqa: BLE001  the other lives go on
        outcome.violations.append(f"Recovery: the life ended early: {traceback.format_exc()}")
    usages = map(resource.getrusage, (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
    outcome.cpu_s = sum(usage.ru_utime + usage.ru_stime for usage in usages)
    parent.send(outcome)
