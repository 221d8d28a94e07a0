"""Stop a devnet's child processes when the devnet exits, even if it is killed.

    devnet ──"PID"──▶ reaper        notes when each child began, so a reused pid is not signalled
       ✗ SIGKILL        └─ the pipe closes ─▶ SIGTERM to the remaining children, then SIGKILL

Only the devnet holds the pipe's write end, so the pipe closes exactly when the devnet exits.
"""

import signal
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager, suppress

import psutil
import trio

RegisterChild = Callable[[int], Awaitable[None]]
"""Registers a process that must stop when this one exits."""

KILL_TIMEOUT_S = 10.0
"""Time between SIGTERM and SIGKILL, enough for a keeper to close its database."""


async def stop_process(process: trio.Process, timeout_s: float) -> None:
    """Terminate a process, and kill it if it does not exit in time."""
    process.terminate()
    with trio.move_on_after(timeout_s) as waiting:
        await process.wait()
    if waiting.cancelled_caught:
        process.kill()
        await process.wait()


@asynccontextmanager
async def run_reaper() -> AsyncIterator[RegisterChild]:
    """Run the reaper inside the context, and yield the function that registers a child."""
    process = await trio.lowlevel.open_process(
        [sys.executable, "-m", "keeper.devnet.reaper"],
        stdin=subprocess.PIPE,
        start_new_session=True,
    )
    assert process.stdin is not None
    stream, lock = process.stdin, trio.Lock()

    async def guard(pid: int) -> None:
        async with lock:  # keepers may be started concurrently
            await stream.send_all(b"%d\n" % pid)

    try:
        yield guard
    finally:
        with trio.CancelScope(shield=True):
            await stream.aclose()
            await process.wait()


def watch(names: Iterable[str], timeout_s: float = KILL_TIMEOUT_S) -> None:
    """Read one process id per line, and stop those processes when the input ends."""
    children = []
    for name in names:
        with suppress(psutil.NoSuchProcess):
            children.append(psutil.Process(int(name)))
    _send(children, signal.SIGTERM)
    end = time.monotonic() + timeout_s
    while (children := list(filter(is_running, children))) and time.monotonic() < end:
        time.sleep(0.02)
    _send(children, signal.SIGKILL)


def is_running(process: psutil.Process) -> bool:
    """Return whether a process has not ended, even if its parent has not waited for it."""
    with suppress(psutil.NoSuchProcess):
        return bool(process.is_running() and process.status() != psutil.STATUS_ZOMBIE)
    return False


def _send(processes: Iterable[psutil.Process], number: signal.Signals) -> None:
    for process in processes:
        with suppress(psutil.NoSuchProcess):
            process.send_signal(number)


if __name__ == "__main__":
    watch(sys.stdin)
