"""Measure what an outsider's floods cost honest users. See docs/development/faults.md."""

import argparse
import json
import logging
import os
import subprocess
import sys
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import structlog

from keeper.contracts.quotes import QUOTE_S
from keeper.devnet import previous_release
from tests.support.figures import at_least, at_most, figure
from tests.support.floods.bounds import FLOODED
from tests.support.floods.checker import harms, violations
from tests.support.floods.hidden_openings import gain_on_version_6, gain_on_version_7
from tests.support.floods.users import Results
from tests.support.releases.checkouts import checkout
from tests.support.shared_data import ROOT

RELEASE = "9f973d89"
"""Release 0.6.0."""
_Options = argparse.Namespace


def _result(command: Sequence[object], code: Path) -> Any:
    words = [sys.executable, "-P", *map(str, command)]
    environment = os.environ | {"PYTHONPATH": str(code)}
    done = subprocess.run(words, cwd=code, env=environment, stdout=subprocess.PIPE, check=True)
    return json.loads(done.stdout.splitlines()[-1])


def story(name: str) -> Any:
    """Return the result of a story."""
    return _result(("-m", "scripts.benches._flood_story", name), ROOT)


def _idle_before_bounds() -> Any:
    """Return the result of the story `idle` on 0.6.0, as the benchmark of 0.7.0 plays it."""
    program = checkout(previous_release.COMMIT) / "scripts" / "benches" / "_flood_story.py"
    return _result((program, "idle"), checkout(RELEASE))


def orders(_: _Options) -> None:
    """Time an opening of $2,000,000 beside 10,000 dust orders, with a member down."""
    seen = story("orders")
    figure("an opening's fill without a flood", seen["alone_s"], "s")
    at_most(
        "an opening beside 10,000 dust orders", seen["beside_s"] - seen["alone_s"], "s later", 10
    )
    at_most("that opening's whole wait, within its quote", seen["beside_s"], "s", QUOTE_S)
    at_most("its value split over 1,000 accounts", seen["split_s"] - seen["alone_s"], "s later", 30)
    later_s = seen["behind_paid_s"] - seen["alone_s"]
    at_most("an opening behind that dust, 2,000 stops and 1,000 orders", later_s, "s later", 10)


def hidden(_: _Options) -> None:
    """Let an owner hide a long and a short of $2,000,000 from members while ether rises by 1 %."""
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.WARNING))
    at_most("the gain from hiding openings on version 7", gain_on_version_7(), "USD", 0)
    at_most("the gain from hiding openings on version 6", gain_on_version_6(), "USD", 0)


def quotes(_: _Options) -> None:
    """Count the orders with two quotes, in a life with restarts, reorgs and a new epoch."""
    seen = story("quotes")
    at_least("quoted orders", seen["quoted"], "orders", 100)
    at_least("epochs that have quoted", seen["epochs"], "epochs", 2)
    at_least("attempts to fetch the state from peers", seen["fetches"], "attempts", 1)
    at_most("orders with two quotes", seen["twice"], "orders", 0)


def logs(_: _Options) -> None:
    """Answer a margin call among junk logs."""
    seen = story("logs")
    at_least("junk logs", seen["logs"], "logs", 1_000_000)
    at_most("liquidated after an answer", seen["liquidated_usd"], "USD", 0)
    at_most("other users who were not served", seen["unserved"], "users", 0)
    figure("the member's added memory", seen["added_mb"], "MB")
    figure("the member's CPU time while it holds them", seen["view_s"], "s a view")


def gossip(_: _Options) -> None:
    """Count the bids that arrive while the most followers replay old messages."""
    seen = story("gossip")
    at_least("bids that arrive beside replays", seen["arrived"], "copies", max(1, seen["due"]))
    at_most("honest keepers muted or banned", seen["banned"], "keepers", 0)


def followers(_: _Options) -> None:
    """Count the followers that get every view."""
    seen = story("followers")
    at_least(f"followers that get all {seen['views']} views", seen["served"], "followers", 100)
    figure("followers that a member has told that it is full", seen["told"], "followers")
    at_most("followers that miss a view without being told why", seen["silent"], "followers", 0)


def lowered(options: _Options) -> None:
    """Lower one bound at a time, and compare the users' results with the control."""
    runs = [run for run in FLOODED if any(part in run.name for part in options.bound or [""])]

    def results(name: str) -> Results:
        return Results(**story(name))

    failed = 0
    with ThreadPoolExecutor(options.workers) as pool:
        ends = pool.map(results, ["control", *(run.name for run in runs)])
        control = next(ends)
        if problems := harms(control, control):
            sys.exit(f"the control fails: {problems}")
        for run, end in zip(runs, ends, strict=True):
            found = violations(run, end, control)
            named = f"named by `{run.alert}`" if harms(end, control) else "no harm"
            sys.stderr.write(f"{run.name}: {'; '.join(found) or named}\n")
            failed += bool(found)
    figure("lowered bounds", len(runs), "runs")
    at_most("runs in which a user loses or waits under a green status", failed, "runs", 0)


def idle(_: _Options) -> None:
    """Compare an idle member with the release's, while both run."""
    with ThreadPoolExecutor(2) as pool:
        earlier = pool.submit(_idle_before_bounds)
        new, old = story("idle"), earlier.result()
    at_most("an idle member's RPC calls", new["calls"] / old["calls"], "of 0.6.0's", 1.05)
    at_most("an idle member's CPU time", new["cpu_s"] / old["cpu_s"], "of 0.6.0's", 1.05)


def main(_: _Options) -> None:
    """Run the main job beside floods of orders, requests and gossip."""
    report = story("main")
    failed = report["failed"]
    sys.stderr.write("".join(f"the main job's report fails: {name}\n" for name in failed))
    at_most("assertions that fail in the flooded main job", len(failed), "assertions", 0)


PARTS: dict[str, Callable[[_Options], None]] = {
    part.__name__: part
    for part in (orders, hidden, quotes, logs, gossip, followers, lowered, idle, main)
}

if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--part", action="append", choices=PARTS, help="by default, all")
    parser.add_argument("--bound", action="append", help="lower only bounds with this in the name")
    parser.add_argument(
        "--workers", type=int, default=1, help="the lowered bounds that run at once"
    )
    chosen = parser.parse_args()
    for part_name in chosen.part or PARTS:
        PARTS[part_name](chosen)
