"""Stop a devnet's child processes when the devnet exits, even if it is killed.

    devnet ──"PID"──▶ reaper        holds each child by a pidfd, so a reused pid is never signalled
       ✗ SIGKILL        └─ the pipe closes ─▶ SIGTERM to the remaining children, then SIGKILL

Only the devnet holds the pipe's write end, so the pipe closes exactly when the devnet exits. This
works on Linux only. Elsewhere, the children of a killed devnet keep running.
"""

import os
import select
import signal
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager, suppress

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
    pidfds = []
    for name in names:
        with suppress(ProcessLookupError):
            pidfds.append(os.pidfd_open(int(name)))
    poll = select.poll()
    for fd in pidfds:
        poll.register(fd, select.POLLIN)
        _send(fd, signal.SIGTERM)
    end, left = time.monotonic() + timeout_s, set(pidfds)
    while left and time.monotonic() < end:
        for fd, _ in poll.poll(1_000 * (end - time.monotonic())):
            poll.unregister(fd)
            left.discard(fd)
    for fd in left:
        _send(fd, signal.SIGKILL)


def _send(fd: int, number: signal.Signals) -> None:
    with suppress(ProcessLookupError):
        signal.pidfd_send_signal(fd, number)


if __name__ == "__main__":
    if hasattr(os, "pidfd_open"):
        watch(sys.stdin)
    else:
        sys.stdin.read()
