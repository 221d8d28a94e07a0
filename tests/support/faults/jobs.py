"""Run the stories of the fault harness: each in a copy of this process, a few at a time.

In the gate, the seed orders the stories. A story reports its groups of cases, and runs those that
no earlier story has. The selection therefore depends only on the seed and the code.
"""

import gc
import os
import random
import signal
import subprocess
import sys
import time
from collections import deque
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from functools import partial
from multiprocessing.connection import Connection, Pipe, wait
from multiprocessing.context import ForkProcess

from tests.support.figures import at_most, figure

COSTLY = (
    "duty",
    "member",
    "duty-settlement",
    "policy",
    "withheld-reveals",
    "full-block",
    "stop-loss",
    "routing",
    "vault-theft",
    "filling",
    "hedging",
    "deleverage",
    "empty-liquidation",
)
"""A case of these stories takes several times longer, so they come last."""
VARIANTS = (
    "free-loan-sale",
    "share-liquidation",
    "lent-out-liquidation",
    "flash-swap-unwind",
    "two-pool-unwind",
)
"""These only vary another story's transaction, so they get the groups that are left."""
LIVES = {"lives": 6, "hedge_orders": 6, "trader_lives": 4, "committee_lives": 2}
"""The lives of a borrower, a hedger, a trader and a committee, by their benchmarks."""
PROCESSES = (os.cpu_count() or 1) + 1
"""One more than there are cores, because a story waits for blocks while it is built."""
_PASSED = 100
"""The exit status of a job that has passed. A command that ends the job early would give 0."""

Claim = Callable[[Collection[str]], list[str]]
"""Takes a story's groups, and returns those that no earlier story has."""
Job = Callable[[Claim], bool]
"""Runs in a process of its own, and returns whether it has passed."""


def run_gate(seed: int, stories: Mapping[str, Job], processes: int, *, with_lives: bool) -> bool:
    """Print the figures, and return whether every story passed."""
    began, names = time.monotonic(), sorted(stories.keys() - set(VARIANTS))
    order = random.Random(seed).sample(names, len(names))
    order = [name for name in order if name not in COSTLY] + [*COSTLY, *VARIANTS]
    jobs = {name: stories[name] for name in order if name in stories}
    for bench in LIVES if with_lives else ():
        jobs[bench] = partial(_run_lives, bench, seed * LIVES[bench])
    failed, groups = run_jobs(jobs, processes)
    figure("faults_gate_seed", seed, "")
    figure("faults_gate_groups", len(groups), "")
    figure("faults_gate_time", (time.monotonic() - began) / 60, "minutes")
    return at_most("faults_gate_failed_stories", len(failed), "", 0)


def run_jobs(jobs: Mapping[str, Job], processes: int = PROCESSES) -> tuple[list[str], set[str]]:
    """Start jobs in their order. Return the names of the failed ones, and all claimed groups."""
    waiting, unanswered = deque(jobs), deque[Connection]()
    running, failed, taken = dict[int, ForkProcess](), list[str](), set[str]()
    gc.freeze()
    while waiting or running:
        while waiting and len(running) < processes:
            name, (here, there) = waiting.popleft(), Pipe()
            unanswered.append(here)
            process = ForkProcess(target=_run_job, name=name, args=(jobs[name], there, unanswered))
            process.start()
            there.close()
            running[process.sentinel] = process
        for ready in wait([*running, *list(unanswered)[:1]]):
            if isinstance(ready, int):
                (process := running.pop(ready)).join()
                if process.exitcode != _PASSED:
                    is_blocked = process.exitcode == -signal.SIGALRM
                    failed.append(process.name + " (its set-up is blocked)" * is_blocked)
                continue
            with unanswered.popleft() as pipe, suppress(EOFError, BrokenPipeError):
                taken.update(new := sorted(pipe.recv() - taken))
                pipe.send(new)
    if failed:
        sys.stderr.write(f"failed stories: {', '.join(failed)}\n")
    return failed, taken


def _run_job(job: Job, parent: Connection, inherited: Collection[Connection]) -> None:
    for pipe in inherited:  # a claim must fail when the parent has ended
        pipe.close()

    def claim(groups: Collection[str]) -> list[str]:
        parent.send(set(groups))
        return list(parent.recv())

    sys.exit(_PASSED if job(claim) else 1)


def _run_lives(bench: str, first: int, _: Claim) -> bool:
    module, seeds = f"scripts.benches.{bench}", f"--seeds={first}:{first + LIVES[bench]}"
    return not subprocess.run([sys.executable, "-m", module, seeds], check=False).returncode
