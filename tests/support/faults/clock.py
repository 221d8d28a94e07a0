"""The clocks of the harness. Call `install` before the product is imported, in a new process.

Some classes bind `time.time` or `time.monotonic` as a default argument, so the functions are
replaced once, and later only change what they return. Until `go_virtual`, time is real.
"""

import heapq
import itertools
import math
import subprocess
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from types import SimpleNamespace
from typing import Any

import trio

_real_time, _real_monotonic, _real_sleep = time.time, time.monotonic, time.sleep


class VirtualClock(trio.abc.Clock):
    """Jumps to the next deadline whenever no task can run. It is faster than trio's `MockClock`."""

    def __init__(self) -> None:
        self.time = 0.0
        self._sleepers: list[tuple[float, int, list[trio.lowlevel.Task]]] = []
        """A heap by deadline. The list is empty if its task was cancelled."""
        self._order = itertools.count()

    def start_clock(self) -> None:
        """Do nothing."""

    def current_time(self) -> float:
        """Return the seconds since the start."""
        return self.time

    def deadline_to_sleep_time(self, deadline: float) -> float:
        """Jump instead of sleeping, and wake the tasks that are then due."""
        sleepers = self._sleepers
        if sleepers:
            deadline = min(deadline, sleepers[0][0])
        if deadline == math.inf:
            return deadline
        self.time = max(self.time, deadline)
        while sleepers and sleepers[0][0] <= self.time:
            for task in heapq.heappop(sleepers)[2]:
                trio.lowlevel.reschedule(task)
        return 0

    async def sleep_until(self, deadline: float) -> None:
        """Sleep without the cancel scope and the exception that trio's own function costs."""
        waiting = [trio.lowlevel.current_task()]

        def abort(_: object) -> trio.lowlevel.Abort:
            waiting.clear()
            return trio.lowlevel.Abort.SUCCEEDED

        heapq.heappush(self._sleepers, (deadline, next(self._order), waiting))
        await trio.lowlevel.wait_task_rescheduled(abort)
        await trio.lowlevel.checkpoint_if_cancelled()  # a timeout at the same moment comes first


@dataclass
class Clocks:
    """The world's time is real or virtual time plus `offset_s`; the keeper's adds `error_s`."""

    virtual: VirtualClock | None = None
    offset_s: float = 0.0
    error_s: float = 0.0
    blocked_s: float = 0.0
    """How long the running blocking call would have waited in its thread."""


CLOCKS = Clocks()


def now() -> float:
    """Return the true unix time of the world."""
    return CLOCKS.offset_s + (CLOCKS.virtual.time if CLOCKS.virtual else _real_time())


def skip_to(moment: float) -> None:
    """Move the world's time forward."""
    CLOCKS.offset_s += max(0.0, moment - now())


def block(seconds: float) -> None:
    """Wait in blocking code. On virtual time, the wait is made up when its thread returns."""
    if CLOCKS.virtual:
        CLOCKS.blocked_s += seconds
    else:
        _real_sleep(seconds)


def _monotonic() -> float:
    return CLOCKS.virtual.time if CLOCKS.virtual else _real_monotonic()


async def _in_thread(work: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
    """Run a thread's work inline on virtual time, which would otherwise jump while it works."""
    if not CLOCKS.virtual:
        return await _real_in_thread(work, *arguments, **options)
    await trio.lowlevel.checkpoint()
    CLOCKS.blocked_s = 0.0
    try:
        return work(*arguments)
    finally:
        blocked_s, CLOCKS.blocked_s = CLOCKS.blocked_s, 0.0
        if blocked_s:
            await trio.sleep(blocked_s)


def _sleep_until(deadline: float) -> Awaitable[None]:
    if (virtual := CLOCKS.virtual) and virtual.time < deadline:
        return virtual.sleep_until(deadline)
    return _trio_sleep_until(deadline)


_real_in_thread, _trio_sleep_until = trio.to_thread.run_sync, trio.sleep_until


def install() -> None:
    """Replace the system clocks, and trio's threads and sleeps, for the rest of the process."""
    replaced: dict[str, Any] = {
        "time": lambda: now() + CLOCKS.error_s,
        "time_ns": lambda: int((now() + CLOCKS.error_s) * 1e9),
        "monotonic": _monotonic,
        "perf_counter": _monotonic,
        "sleep": block,
    }
    vars(time).update(replaced)
    # A child process ends in real time. The sleeps of a wait for it are therefore not virtual.
    vars(subprocess).update(time=SimpleNamespace(sleep=_real_sleep), _time=_real_monotonic)
    vars(trio.to_thread)["run_sync"] = _in_thread
    vars(trio)["sleep_until"] = trio.sleep.__globals__["sleep_until"] = _sleep_until


def go_virtual(start: float, virtual: VirtualClock | None = None) -> VirtualClock:
    """Return a clock for `trio.run` that starts at a unix time and jumps when all tasks wait."""
    assert trio.to_thread.run_sync is _in_thread, "without `install`, time jumps during threads"
    CLOCKS.virtual, CLOCKS.offset_s = virtual or VirtualClock(), start
    return CLOCKS.virtual
