"""A timeout that grows while a service is slow. A fixed one would fail every attempt."""

import math
from collections.abc import Iterator
from contextlib import contextmanager

import trio

REMEMBERED_S = 60.0
"""For this long, faster attempts do not lower the timeout, because only some kinds may be slow."""


class AdaptiveTimeout:
    """Allows twice the time of the slowest recent attempt, up to `max_s`.

    An attempt that timed out counts with its timeout, so each one doubles the next.
    """

    def __init__(self, max_s: float) -> None:
        self._max_s, self._slowest_s, self._slowest_at = max_s, 0.0, -math.inf

    def seconds(self, usual_s: float) -> float:
        """Return the timeout of the next attempt, which is at least the usual one."""
        return max(usual_s, min(2 * self._slowest_s, self._max_s))

    def record(self, started: float) -> None:
        """Record an attempt that began at a time on trio's clock, and ends now."""
        now = trio.current_time()
        if now - started >= self._slowest_s or now - self._slowest_at > REMEMBERED_S:
            self._slowest_s, self._slowest_at = now - started, now

    @contextmanager
    def move_on_after(self, usual_s: float) -> Iterator[trio.CancelScope]:
        """Cancel an attempt at the timeout, and record it."""
        started = trio.current_time()
        with trio.move_on_after(self.seconds(usual_s)) as scope:
            yield scope
        self.record(started)
