"""The virtual clock of an event loop whose tasks talk over real sockets."""

import os
import select
import signal
import sys
import traceback
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from unittest.mock import patch

import trio

from tests.support.faults.clock import CLOCKS, VirtualClock

MAX_STEPS = 300_000
"""More steps of tasks between two jumps come from a loop that never waits."""
EXIT_POLL_S, MAX_EXIT_POLLS = 0.005, 12_000


class SocketClock(VirtualClock, trio.abc.Instrument):
    """Jumps only if no socket is ready either. A task that blocks the loop uses that much time."""

    _has_polled, _steps = False, 0

    def start_clock(self) -> None:
        """Begin to observe the tasks."""
        trio.lowlevel.add_instrument(self)

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        """End the process if time stands still. trio would ignore an exception here."""
        self._steps += 1
        if self._steps > MAX_STEPS:
            stack = "".join(traceback.StackSummary.extract(task.iter_await_frames()).format())
            print(f"virtual time stands still in {task.name}:\n{stack}", file=sys.__stderr__)
            signal.raise_signal(signal.SIGKILL)

    def after_task_step(self, task: trio.lowlevel.Task) -> None:
        """Add the task's blocking sleeps, and note that it may have written to a socket."""
        self.time += CLOCKS.blocked_s
        CLOCKS.blocked_s, self._has_polled = 0.0, False

    def deadline_to_sleep_time(self, deadline: float) -> float:
        """Let trio poll the sockets once before each jump."""
        if self._has_polled:
            self._steps = 0
            return super().deadline_to_sleep_time(deadline)
        self._has_polled = True
        return 0


@contextmanager
def instant_exits() -> Iterator[None]:
    """Let a signalled process end in no virtual time, so that anvil can save its chain."""
    terminate, kill_group = trio.Process.terminate, os.killpg

    def terminate_and_wait(process: trio.Process) -> None:
        terminate(process)
        _wait_for_exit(process.pid)

    def kill_and_wait(pid: int, number: int) -> None:
        kill_group(pid, number)
        _wait_for_exit(pid)

    with (
        patch.object(trio.Process, "terminate", terminate_and_wait),
        patch("os.killpg", kill_and_wait),
    ):
        yield


def _wait_for_exit(pid: int) -> None:
    with suppress(ChildProcessError):  # it has been reaped
        for _ in range(MAX_EXIT_POLLS):
            if os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT):
                return
            select.select([], [], [], EXIT_POLL_S)  # `time.sleep` is virtual
