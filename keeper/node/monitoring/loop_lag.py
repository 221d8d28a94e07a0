"""How long each step of a task holds the event loop: measured, exported, and told when it lasts.

    step of a task ─▶ longer than `LIMIT_S`? ─▶ by our own work, or by waiting for the machine?
                                                  └▶ counted by task, the worst is logged
    a minute of which too much was held ─▶ a trouble: the owner reads which of the two it is

While one task works, no vote is read and no timer rings. Peers feel a held loop as a slow keeper.
"""

import time
from collections.abc import Iterator, Mapping
from typing import Any

import structlog
import trio

from keeper.common.metrics import Metrics
from keeper.node.monitoring.alerts import Alert

log = structlog.get_logger(__name__)

LIMIT_S = 0.02
"""A twenty-fifth of the fastest tick; a deadline that rings so late changes nothing."""
EVERY_S = 60.0
"""Between two warnings."""
READ_S = 1.0
"""Between two looks at the processor time of a thread: that is a call into the system, and one in
every turn of the loop was a third of what an idle keeper cost."""
MOST_HELD = 0.5
"""Part of a minute that may be held: a machine that is busy for a while is no trouble yet."""
WORK, MACHINE = "work", "machine"


class LoopLagMonitor(trio.abc.Instrument):
    """Watches the steps of all tasks; use it in a `with` block inside of the event loop."""

    def __init__(self, metrics: Metrics) -> None:
        self._began = self._batch = 0.0
        self._worked = self._read = self._busy = 0.0
        """Processor time of this thread at the last look, when that was, and for how long the loop
        has not waited since, the batch of steps that runs left out."""
        self._worst, self._by, self._times = 0.0, "", 0
        self._held = {WORK: 0.0, MACHINE: 0.0}
        self._told = time.perf_counter()
        self.why = ""
        """What held the loop for too much of the last minute, or nothing."""
        self._steps = metrics.histogram(
            "keeper_loop_held_seconds",
            "Steps of a task that held the event loop for long, by own work or a busy machine.",
            (0.05, 0.1, 0.2, 0.5, 1.0, 5.0),
            ("task", "cause"),
        )

    def __enter__(self) -> None:
        self.after_io_wait(0.0)  # the first step seen is the one that adds this
        trio.lowlevel.add_instrument(self)

    def __exit__(self, *_: object) -> None:
        trio.lowlevel.remove_instrument(self)

    def after_io_wait(self, timeout: float) -> None:
        """Note when a batch of steps begins; each ends where the next one begins."""
        del timeout
        self._busy += self._began - self._batch  # the batch before, which ended with its last step
        self._began = self._batch = now = time.perf_counter()
        if now >= self._read + READ_S:
            self._worked, self._read, self._busy = time.thread_time(), now, 0.0

    def after_task_step(self, task: trio.lowlevel.Task) -> None:
        """Count a step that was long."""
        began, now = self._began, time.perf_counter()
        self._began = now
        if now - began > LIMIT_S:
            # whatever came before it took no more of the processor than its time
            worked = time.thread_time() - self._worked
            before = self._busy + began - self._batch
            cause = WORK if 2 * (worked - before) > now - began else MACHINE
            self._batch, self._worked, self._busy = now, self._worked + worked, 0.0
            self._count(now, now - began, task.name.rpartition(".")[2], cause)

    def _count(self, now: float, held: float, name: str, cause: str) -> None:
        self._steps.labels(name, cause).observe(held)
        self._times += 1
        self._held[cause] += held
        if held > self._worst:
            self._worst, self._by = held, f"{name} ({cause})"
        if now >= self._told + EVERY_S:
            self._tell(now)

    def _tell(self, now: float) -> None:
        """Log the worst of the time since the last look, and judge the whole of it."""
        passed, cause = now - self._told, max(self._held, key=self._held.__getitem__)
        if self._times:
            worst_ms = round(self._worst * 1000)
            log.warning("loop_held", times=self._times, worst_ms=worst_ms, task=self._by)
        why = {
            WORK: "its own work is too much for one processor",
            MACHINE: "other programs, or a slow disk, keep it from working",
        }
        share = sum(self._held.values()) / passed
        self.why = f"{why[cause]}: {share:.0%} of the last minute" if share > MOST_HELD else ""
        self._worst, self._by, self._times, self._told = 0.0, "", 0, now
        self._held = dict.fromkeys(self._held, 0.0)

    # what the owner is told

    def look(self, now: float) -> None:
        """Judge a minute in which nothing was held, too."""
        del now
        if time.perf_counter() >= self._told + EVERY_S:
            self._tell(time.perf_counter())

    def troubles(self, now: float) -> Iterator[Alert]:
        """Yield what keeps this keeper from answering in time."""
        del now
        if self.why:
            yield Alert("slow", "", self.why)

    def parts(self, now: float) -> Mapping[str, Mapping[str, Any]]:
        """Return no part of the page."""
        del now
        return {}
