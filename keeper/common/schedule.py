"""Decide when repeated work is due: by its interval, or after a failure by a backoff."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import NoReturn

import structlog
import trio

from keeper.common.errors import FlowkeeperError
from keeper.common.timing.clock import CLOCK, NEVER, Clock, Instant

log = structlog.get_logger(__name__)

_MAX_STEPS = 100
"""More steps of a backoff would pass every `max_s`, and could overflow a float."""


@dataclass(frozen=True, slots=True)
class Backoff:
    """Pauses that double from `first_s` up to `max_s`.

    With a `share`, a pause is instead that part of the time for which the work has failed. Early
    attempts then do not lengthen it, and the share bounds how late the end of a fault is noticed.
    """

    first_s: float
    max_s: float
    share: float = 0.0

    def pause_s(self, failures: int, failing_s: float = 0) -> float:
        """Return the pause after at least one failure in a row, which span `failing_s`."""
        doubled_s = self.first_s * 2.0 ** min(max(failures - 1, 0), _MAX_STEPS)
        return min(
            max(self.share * failing_s if self.share else doubled_s, self.first_s), self.max_s
        )


URGENT = Backoff(1, 4)
"""For work that a rescue, a liquidation or a vote waits for."""
ROUTINE = Backoff(2, 15)
"""For work that a status rests on, which must be true within 30 s of the end of a fault."""
BACKGROUND = Backoff(15, 600)
"""For work that nothing waits for, or whose attempts are expensive."""


class Schedule:
    """Records the attempts at one piece of work, and says when the next is due.

    Attributes:
        failure: the cause of the last attempt's failure, or an empty string.
        failures: the number of failed attempts since the last success.
        failing_s: the time from the first of them to the last.
    """

    __slots__ = (
        "_clock", "_failed_at", "_retry", "_started_at", "_succeeded_at", "failing_s", "failure",
        "failures",
    )  # fmt: skip

    def __init__(self, retry: Backoff = ROUTINE, clock: Clock = CLOCK) -> None:
        self._retry, self._clock = retry, clock
        self._started_at = self._succeeded_at = self._failed_at = NEVER
        self.failure, self.failures, self.failing_s = "", 0, 0.0

    @property
    def age_s(self) -> float:
        """The time since the last success, which is infinite before the first."""
        return self._clock.age_s(self._succeeded_at)

    @property
    def idle_s(self) -> float:
        """The time since the last attempt started or failed."""
        return self._clock.age_s(self._started_at)

    @property
    def retry_s(self) -> float:
        """The backoff's pause for the failures so far."""
        return self._retry.pause_s(self.failures, self.failing_s)

    def wait_s(self, every_s: float = 0) -> float:
        """Return the time until the work is due. A failure replaces the interval by the backoff."""
        pause_s, idle_s = self.retry_s if self.failures else every_s, self.idle_s
        return 0.0 if idle_s >= pause_s else pause_s - idle_s

    def is_due(self, every_s: float = 0) -> bool:
        """Return whether the next attempt may start."""
        return not self.wait_s(every_s)

    def start_if_due(self, every_s: float = 0) -> bool:
        """Return whether the work is due, and if so record the start of an attempt."""
        if is_due := self.is_due(every_s):
            self.start()
        return is_due

    def start(self, age_s: float = 0) -> None:
        """Record the start of an attempt, from which the interval counts. It began `age_s` ago."""
        self._started_at = Instant(self._clock.now() - age_s)

    def succeed(self) -> None:
        """Record a success."""
        self._succeeded_at = self._clock.now()
        self.failure, self.failures, self.failing_s = "", 0, 0.0

    def fail(self, cause: str) -> None:
        """Record a failure, from which the backoff counts."""
        self.failing_s += self._clock.age_s(self._failed_at) if self.failures else 0
        self._started_at = self._failed_at = self._clock.now()
        self.failure = cause
        self.failures += 1

    def finish(self, failure: str = "") -> None:
        """Record the end of an attempt, from which its interval or its backoff counts."""
        if failure:
            self.fail(failure)
        else:
            self.start()
            self.succeed()

    def doubt(self) -> None:
        """Make the work due, because something has changed its result."""
        self._started_at = NEVER


async def keep_running(
    name: str,
    step: Callable[[], Awaitable[float]],
    schedule: Schedule | None = None,
    sleep: Callable[[float], Awaitable[None]] = trio.sleep,
    *,
    event: str = "step_failed",
) -> NoReturn:
    """Repeat a step until cancelled. No error of the step ends the loop.

    Args:
        name: the name of the work in the log.
        step: does one round, and returns the seconds until the next.
        schedule: gives the backoff, and records each outcome for the owner's status.
        sleep: waits between rounds. An owner that can be woken early passes its own.
        event: the log event of a failure.
    """
    schedule = schedule or Schedule()
    while True:
        schedule.start()
        try:
            pause_s = await step()
        except Exception as error:
            is_timeout = isinstance(error, trio.TooSlowError)
            cause = str(error) or ("no answer in time" if is_timeout else type(error).__name__)
            if cause != schedule.failure:
                is_expected = is_timeout or isinstance(error, FlowkeeperError)
                log.warning(event, work=name, error=cause, exc_info=not is_expected)
            schedule.fail(cause)
            pause_s = schedule.wait_s()
        else:
            schedule.succeed()
        await sleep(pause_s)
