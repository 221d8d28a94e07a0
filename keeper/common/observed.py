"""Hold a value that is read from outside, until it expires."""

import math
from collections.abc import Awaitable, Callable
from contextlib import suppress

import trio

from keeper.common.errors import RemoteFault, UnreachableError
from keeper.common.schedule import ROUTINE, Backoff, Schedule
from keeper.common.timing.clock import CLOCK, NEVER, Clock, Instant

_FAILURES = (RemoteFault, UnreachableError, trio.TooSlowError)


class Observed[T]:
    """A value that is read again when due, and outlasts failed reads until it expires.

    Args:
        read: reads the value. It raises `RemoteFault` or `UnreachableError` if it cannot.
        valid_s: the age at which the value expires, counted from the start of its read.
        retry: the pauses after failed reads.
        timeout_s: the time after which a read counts as failed.
        clock: measures the ages.
    """

    def __init__(
        self,
        read: Callable[[], Awaitable[T]],
        valid_s: float = math.inf,
        retry: Backoff = ROUTINE,
        *,
        timeout_s: float = math.inf,
        clock: Clock = CLOCK,
    ) -> None:
        self._read, self._valid_s, self._timeout_s, self._clock = read, valid_s, timeout_s, clock
        self._value: T | None = None
        self._read_at, self._reading = NEVER, trio.Lock()
        self.schedule = Schedule(retry, clock)

    @property
    def age_s(self) -> float:
        """The age of the value, which is infinite before the first successful read."""
        return self._clock.age_s(self._read_at)

    @property
    def value(self) -> T | None:
        """The value, or None before the first successful read and after it has expired."""
        return self._value if self.age_s < self._valid_s else None

    @property
    def problem(self) -> str:
        """The reason why there is no value, or an empty string."""
        if self.age_s < self._valid_s:
            return ""
        is_unread = self._read_at == NEVER
        return self.schedule.failure or (
            "it has not been read yet" if is_unread else "its last reading is too old"
        )

    def doubt(self) -> None:
        """Make a read due, because something has changed the value. It counts until then."""
        self.schedule.doubt()

    def restore(self, value: T, age_s: float) -> None:
        """Take a value that was read some time ago, for example by an earlier process."""
        self._value, self._read_at = value, Instant(self._clock.now() - age_s)
        self.schedule.start(age_s)

    async def refresh(self, every_s: float = 0) -> T | None:
        """Read the value if that is due, and return `value`. A failure is recorded, not raised.

        An expired value is due regardless of `every_s`. Concurrent callers take turns, so that
        one read serves all for which it is recent enough.
        """
        every_s = min(every_s, self._valid_s)
        if self.schedule.is_due(every_s) or self._reading.locked():
            async with self._reading:
                if self.schedule.is_due(every_s):
                    with suppress(*_FAILURES):
                        await self.read()
        return self.value

    async def read(self) -> T:
        """Read the value now, for a caller that cannot do without it. A failure is also raised."""
        started = self._clock.now()
        self.schedule.start()
        try:
            with trio.fail_after(self._timeout_s):
                value = await self._read()
        except _FAILURES as fault:
            self.schedule.fail(str(fault) or "the service does not answer")
            raise
        except BaseException:  # a read that was cancelled stays due
            self.schedule.doubt()
            raise
        self._value, self._read_at = value, started
        self.schedule.succeed()
        return value
