"""A devnet that is killed leaves no process behind."""

import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from psutil import Process

from keeper.devnet.reaper import is_running, watch

ROOT = Path(__file__).resolve().parents[3]
PARENT = """
import subprocess, sys, trio
from keeper.devnet.reaper import run_reaper

async def main():
    async with run_reaper() as guard:
        children = [subprocess.Popen(command) for command in COMMANDS]
        for child in children[1:]:
            await guard(child.pid)
        print(*[child.pid for child in children], flush=True)
        END

trio.run(main)
"""
SLEEPER = ["sleep", "600"]
DEAF = ["sh", "-c", "trap '' TERM; echo deaf; read nothing"]


@contextmanager
def parent(end: str, *commands: list[str]) -> Iterator[tuple[subprocess.Popen[str], list[Process]]]:
    """Run a process whose reaper watches all its children but the first. Yields them."""
    code = PARENT.replace("COMMANDS", repr(list(commands))).replace("END", end)
    with subprocess.Popen(
        [sys.executable, "-c", code], stdin=-1, stdout=-1, text=True, cwd=ROOT
    ) as process:
        assert process.stdout is not None
        pids = [int(text) for text in process.stdout.readline().split()]
        children = list(map(Process, pids))
        try:
            yield process, children
        finally:
            process.kill()
            for child in filter(is_running, children):
                child.kill()


def ended(child: Process, seconds: float = 30) -> bool:
    """Return whether a process has ended, waiting for it that long."""
    end = time.monotonic() + seconds
    while is_running(child) and time.monotonic() < end:
        time.sleep(0.02)
    return not is_running(child)


def test_the_children_of_a_killed_devnet_end() -> None:
    with parent("await trio.sleep_forever()", SLEEPER, SLEEPER, SLEEPER) as (process, children):
        outsider, *guarded = children
        assert not any(ended(child, 0) for child in children)
        process.kill()
        assert all(ended(child) for child in guarded)
        assert not ended(outsider, 0), "nobody named it"


def test_a_process_that_ignores_sigterm_is_killed() -> None:
    with subprocess.Popen(DEAF, stdin=-1, stdout=-1) as deaf:
        assert deaf.stdout is not None
        assert deaf.stdout.readline() == b"deaf\n"
        watch([f"{deaf.pid}\n"], timeout_s=0.2)
        assert deaf.wait(timeout=30) == -signal.SIGKILL


def test_a_clean_shutdown_does_not_wait() -> None:
    end = "sys.stdin.read(); [(child.kill(), child.wait()) for child in children]"
    with parent(end, SLEEPER, SLEEPER) as (process, children):
        assert process.stdin is not None
        process.stdin.close()  # not before its children are held: they end at once
        assert process.wait(timeout=30) == 0
        assert all(ended(child, 0) for child in children)
