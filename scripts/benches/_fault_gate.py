"""Run the gate of the fault harness: each story in its own process, a few at a time.

The seed orders the stories. A story's process reports its groups of cases, and runs those that no
earlier story has. The selection therefore depends only on the seed and the code.
"""

import json
import os
import random
import subprocess
import sys
import time
from collections.abc import Collection, Sequence

import trio

from scripts.benches._figure import at_most, figure

GOAL_MINUTES = 30
COSTLY = ("member", "full-block", "duty", "duty-settlement", "withheld-reveals", "policy")
"""A case of these stories takes several times longer, so they come last."""
LIVES = 6
"""The lives of a borrower, and of a hedger, in which an owner changes and moves positions."""
PROCESSES = (os.cpu_count() or 1) + 1
"""One more than there are cores, because a story waits for blocks while it is built."""
_GROUPS = b'{"groups": '


def own_groups(names: Collection[str]) -> list[str]:
    """In a story's process, return those of its groups that no earlier story has."""
    sys.stdout.write(json.dumps({"groups": sorted(names)}) + "\n")
    sys.stdout.flush()
    granted: list[str] = json.loads(sys.stdin.readline())
    return granted


class Gate:
    """One run. `options` are passed on to each story's process."""

    def __init__(self, seed: int, options: Sequence[str]) -> None:
        self._seed, self._options = seed, options
        self._taken, self._failed = set[str](), list[str]()

    async def run(self, stories: Sequence[str], *, with_lives: bool) -> bool:
        """Print the figures, and return whether every story passed in time."""
        began, slots = time.monotonic(), trio.Semaphore(PROCESSES)
        order = random.Random(self._seed).sample(sorted(stories), len(stories))
        turn = trio.Event()
        turn.set()
        async with trio.open_nursery() as nursery:
            for story in sorted(order, key=COSTLY.__contains__):
                await slots.acquire()
                nursery.start_soon(self._run_story, story, turn, turn := trio.Event(), slots)
            first = self._seed * LIVES
            for bench in ("lives", "hedge_orders") if with_lives else ():
                await slots.acquire()
                nursery.start_soon(self._run_lives, bench, f"{first}:{first + LIVES}", slots)
        figure("faults_gate_seed", self._seed, "")
        figure("faults_gate_groups", len(self._taken), "cases")
        if self._failed:
            sys.stderr.write(f"failed stories: {', '.join(self._failed)}\n")
        passed = at_most("faults_gate_failed_stories", len(self._failed), "", 0)
        minutes = (time.monotonic() - began) / 60
        return at_most("faults_gate_time", minutes, "minutes", GOAL_MINUTES) and passed

    async def _run_lives(self, bench: str, seeds: str, slots: trio.Semaphore) -> None:
        command = [sys.executable, "-m", f"scripts.benches.{bench}", f"--seeds={seeds}"]
        if (await trio.run_process(command, check=False)).returncode:
            self._failed.append(bench)
        slots.release()

    async def _run_story(
        self, story: str, turn: trio.Event, next_turn: trio.Event, slots: trio.Semaphore
    ) -> None:
        command = [sys.executable, "-m", "scripts.benches.faults", *self._options]
        process = await trio.lowlevel.open_process(
            [*command, f"--in-gate={story}"], stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )
        assert process.stdin is not None
        assert process.stdout is not None
        unread = b""
        async for data in process.stdout:
            *lines, unread = (unread + data).split(b"\n")
            for line in lines:
                if not line.startswith(_GROUPS):
                    sys.stdout.write(line.decode() + "\n")
                    sys.stdout.flush()
                    continue
                await turn.wait()
                new = sorted(set(json.loads(line)["groups"]) - self._taken)
                self._taken.update(new)
                next_turn.set()
                await process.stdin.send_all(json.dumps(new).encode() + b"\n")
        if await process.wait():
            self._failed.append(story)
        await turn.wait()
        next_turn.set()
        slots.release()
