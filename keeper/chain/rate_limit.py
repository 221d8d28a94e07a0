"""Apply one endpoint's rate limit, and serve urgent requests first.

Providers do not announce their rate limits, so the limiter learns them. An endpoint is unlimited
until it refuses twice within a few seconds. From then on each refusal lowers the rate, and the rate
rises slowly while requests have to wait. A single refusal only causes a short pause, because shared
gateways refuse a request now and then at any rate.

A task selects its priority with `with priority(Priority.GUARD):`. Its child tasks inherit it.
"""

import math
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from enum import IntEnum

import trio


class Priority(IntEnum):
    """The order in which requests are served when an endpoint is rate limited."""

    EXECUTOR = 0
    GUARD = 1
    LIQUIDATION = 2
    HISTORY = 3


_priority: ContextVar[Priority | None] = ContextVar("rpc_priority", default=None)

_WINDOW_S = 10.0
"""The first estimate of a limit is the throughput over this period."""
_REPEAT_S = 5.0
"""A second refusal within this period shows a real limit."""
_FORGET_S = 600.0
"""A limit without a refusal for this long is dropped, so that a plan upgrade takes effect."""
_MIN_RATE = 1.0
_DECREASE = 0.7
_FAST_GROWTH, _SLOW_GROWTH = 0.05, 0.005
"""Relative increase per second of waiting: below, and near or above, the rate last refused."""
_PAUSE_S = {
    Priority.EXECUTOR: 0.25,
    Priority.GUARD: 0.5,
    Priority.LIQUIDATION: 1.0,
    Priority.HISTORY: 2.0,
}
"""Pause after a refusal. Urgent requests resume first and get the capacity that has come back."""
_CREDIT_S = {
    Priority.EXECUTOR: math.inf,
    Priority.GUARD: 3.0,
    Priority.LIQUIDATION: 1.0,
    Priority.HISTORY: 0.0,
}
"""How far each priority may run ahead of the rate. Lower priorities then wait for the backlog."""
_MAX_BACKLOG_S = 5.0


@contextmanager
def priority(level: Priority) -> Iterator[None]:
    """Give this priority to all RPC requests inside the block."""
    token = _priority.set(level)
    try:
        yield
    finally:
        _priority.reset(token)


def current_priority(default: Priority = Priority.LIQUIDATION) -> Priority:
    """Return the priority of the running task, or `default` if it has selected none."""
    level = _priority.get()
    return default if level is None else level


class RateLimiter:
    """The learned rate limit of one endpoint, in calls per second."""

    def __init__(self) -> None:
        self.rate = math.inf
        self._accepted: deque[tuple[float, int]] = deque()
        self._refused_at = self._lowered_at = -math.inf
        self._refused_rate = math.inf
        self._retry_after_s = 0.0
        self._booked_until = -math.inf
        """The time at which all calls sent so far would have been sent at exactly `rate`."""
        self._queues = {level: trio.Lock() for level in Priority}

    @property
    def served_recently(self) -> bool:
        """Return whether the endpoint has answered within a minute, so that a retry can succeed."""
        return bool(self._accepted) and trio.current_time() - self._accepted[-1][0] < 60

    async def acquire(self, calls: int) -> None:
        """Wait until the running task may send this many calls."""
        level, now = current_priority(), trio.current_time()
        if now - self._refused_at > _FORGET_S:
            self.rate = self._refused_rate = math.inf
        if self._delay(level) > 0 or self._queues[level].locked():
            async with self._queues[level]:
                while (delay := self._delay(level)) > 0:
                    await trio.sleep(delay)
                    self._grow(delay)
            now = trio.current_time()
        booked = max(self._booked_until, now) + calls / self.rate
        self._booked_until = min(booked, now + _MAX_BACKLOG_S)

    def accepted(self, calls: int) -> None:
        """Record calls that the endpoint has answered."""
        if not calls:
            return
        now = trio.current_time()
        self._accepted.append((now, calls))
        while self._accepted[0][0] < now - _WINDOW_S:
            self._accepted.popleft()

    def refused(self, retry_after_s: float | None) -> None:
        """Record a rate-limit error, with the value of its Retry-After header."""
        now = trio.current_time()
        # Requests that were in flight together are refused together, and count as one refusal.
        repeated = _PAUSE_S[Priority.EXECUTOR] <= now - self._refused_at < _REPEAT_S
        if (repeated or self.rate < math.inf) and now - self._lowered_at >= 1:
            if self.rate == math.inf:
                recent = sum(calls for at, calls in self._accepted if at >= now - _WINDOW_S)
                self.rate = recent / _WINDOW_S
            else:
                self._refused_rate = self.rate
            self.rate, self._lowered_at = max(_MIN_RATE, self.rate * _DECREASE), now
        self._refused_at, self._retry_after_s = now, retry_after_s or 0.0

    def _delay(self, level: Priority) -> float:
        paused_until = self._refused_at + max(_PAUSE_S[level], self._retry_after_s)
        delay = max(paused_until, self._booked_until - _CREDIT_S[level]) - trio.current_time()
        return delay if delay > 1e-6 else 0.0

    def _grow(self, waited_s: float) -> None:
        if trio.current_time() - self._refused_at >= _REPEAT_S:
            near_limit = self.rate >= _DECREASE * self._refused_rate
            self.rate *= 1 + (_SLOW_GROWTH if near_limit else _FAST_GROWTH) * waited_s
