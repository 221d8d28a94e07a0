"""Measure how long each task step blocks the event loop, and alert if it is blocked too much.

A step longer than `SLOW_STEP_S` is attributed to the keeper's own work or to waiting for the
machine. Such steps are counted per task, and the worst is logged. If too much of a minute was
blocked, an alert names the cause.

While one task runs, no vote is read and no timer fires, so peers see a slow keeper.
"""

import time

import structlog
import trio

from keeper.common.condition import Condition, Remedy, check
from keeper.common.metrics import Metrics

log = structlog.get_logger(__name__)

SLOW_STEP_S = 0.02
"""1/25 of the shortest consensus time step. A delay this short is harmless."""
REPORT_INTERVAL_S = 60.0
"""The time between two warnings."""
CPU_SAMPLE_S = 1.0
"""The time between two reads of the thread's CPU time. Each is a system call, and one per loop
iteration took a third of an idle keeper's CPU.
"""
MAX_BLOCKED_SHARE = 0.5
"""The share of a minute that may be blocked without an alert, to tolerate a briefly busy machine.
"""
CPU_BOUND, HOST_CONTENTION = "work", "machine"


class LoopLagMonitor(trio.abc.Instrument):
    """Times the steps of all tasks. Use it in a `with` block inside the event loop."""

    def __init__(self, metrics: Metrics) -> None:
        self._step_began = self._batch_began = 0.0
        self._cpu_s = 0.0
        """This thread's CPU time at the last read."""
        self._cpu_read_at = 0.0
        """The time of that read."""
        self._busy_s = 0.0
        """How long the loop has been busy since that read, excluding the current batch of steps."""
        self._worst_s, self._worst_task, self._slow_steps = 0.0, "", 0
        self._blocked_s = {CPU_BOUND: 0.0, HOST_CONTENTION: 0.0}
        self._reported_at = time.perf_counter()
        self.overload_cause = ""
        """The cause if the loop was blocked for too much of the last minute; otherwise empty."""
        self._steps = metrics.histogram(
            "keeper_loop_held_seconds",
            "Slow task steps that blocked the event loop, by task and cause.",
            (0.05, 0.1, 0.2, 0.5, 1.0, 5.0),
            ("task", "cause"),
        )

    def __enter__(self) -> None:
        self.after_io_wait(0.0)  # the first observed step is the one that installs this
        trio.lowlevel.add_instrument(self)

    def __exit__(self, *_: object) -> None:
        trio.lowlevel.remove_instrument(self)

    def after_io_wait(self, timeout: float) -> None:
        """Record the start of a batch. Each step is timed from the end of the previous one."""
        del timeout
        self._busy_s += (
            self._step_began - self._batch_began
        )  # the previous batch, up to its last step
        self._step_began = self._batch_began = now = time.perf_counter()
        if now >= self._cpu_read_at + CPU_SAMPLE_S:
            self._cpu_s, self._cpu_read_at, self._busy_s = time.thread_time(), now, 0.0

    def after_task_step(self, task: trio.lowlevel.Task) -> None:
        """Count the step if it was slow."""
        began, now = self._step_began, time.perf_counter()
        self._step_began = now
        if now - began > SLOW_STEP_S:
            # The step is CPU-bound if it certainly used the CPU for over half of its duration.
            # The earlier steps used at most as much CPU time as wall time.
            cpu_s = time.thread_time() - self._cpu_s
            before = self._busy_s + began - self._batch_began
            cause = CPU_BOUND if 2 * (cpu_s - before) > now - began else HOST_CONTENTION
            self._batch_began, self._cpu_s, self._busy_s = now, self._cpu_s + cpu_s, 0.0
            self._count(now, now - began, task.name.rpartition(".")[2], cause)

    def _count(self, now: float, blocked_s: float, name: str, cause: str) -> None:
        self._steps.labels(name, cause).observe(blocked_s)
        self._slow_steps += 1
        self._blocked_s[cause] += blocked_s
        if blocked_s > self._worst_s:
            self._worst_s, self._worst_task = blocked_s, f"{name} ({cause})"
        if now >= self._reported_at + REPORT_INTERVAL_S:
            self._report(now)

    def _report(self, now: float) -> None:
        """Log the slowest step since the last report, and evaluate the whole period."""
        elapsed = now - self._reported_at
        cause = max(self._blocked_s, key=self._blocked_s.__getitem__)
        if self._slow_steps:
            worst_ms = round(self._worst_s * 1000)
            log.warning(
                "loop_held", times=self._slow_steps, worst_ms=worst_ms, task=self._worst_task
            )
        explanations = {
            CPU_BOUND: "its own work saturates one CPU core",
            HOST_CONTENTION: "other programs or a slow disk delay it",
        }
        share = sum(self._blocked_s.values()) / elapsed
        self.overload_cause = (
            f"{explanations[cause]}: {share:.0%} of the last minute"
            if share > MAX_BLOCKED_SHARE
            else ""
        )
        self._worst_s, self._worst_task, self._slow_steps, self._reported_at = 0.0, "", 0, now
        self._blocked_s = dict.fromkeys(self._blocked_s, 0.0)

    def conditions(self) -> list[Condition]:
        """Report an event loop that was blocked for too much of the last whole minute."""
        if time.perf_counter() >= self._reported_at + REPORT_INTERVAL_S:
            self._report(time.perf_counter())  # no step has been slow since the minute ended
        step = Remedy("Stop other programs or use a faster machine, and check:", "keeper doctor")
        return [check("slow", "", self.overload_cause, step)]
