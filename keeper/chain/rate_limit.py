"""Apply one endpoint's rate limit, and serve urgent requests first.

Providers do not announce their rate limits, so the limiter learns them. An endpoint is unlimited
until it refuses twice within a few seconds. A single refusal only causes a short pause, because
shared gateways refuse a request now and then at any rate. From then on a refusal lowers the rate,
unless the endpoint has just served a burst above it.

The learned rate can be far too low, for example after another client has used the same key. It
therefore rises while requests wait: within seconds for current work, and at first slowly for
history scans, which always wait and would otherwise cause constant refusals.

A trio task selects its priority with `with priority(Priority.GUARD):`. Its child tasks inherit it.
"""

import math
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from enum import IntEnum

import trio

from keeper.common.schedule import Backoff, Schedule
from keeper.web.pause import Pause


class Priority(IntEnum):
    """The order in which requests are served when an endpoint is rate limited.

    EXECUTOR sends transactions, GUARD protects the owner's positions, CONSENSUS indexes the blocks
    that a committee member votes on, and HISTORY scans old logs.
    """

    EXECUTOR = 0
    GUARD = 1
    CONSENSUS = 2
    LIQUIDATION = 3
    HISTORY = 4


_priority: ContextVar[Priority | None] = ContextVar("rpc_priority", default=None)

_WINDOW_S = 10.0
"""The first estimate of a limit is the throughput over this period."""
_REPEAT_S = 5.0
"""A second refusal within this period shows a real limit."""
_LIMIT_TTL_S = 600.0
"""A limit without a refusal for this long is dropped, so that a plan upgrade takes effect."""
_MIN_RATE = 1.0
_USABLE_RATE = 4.0
"""Below this rate, the calls of one liquidation take longer than a status may be wrong."""
_DECREASE_FACTOR = 0.7
_BURST_S = 2.0
"""The throughput over this period before a refusal shows whether a burst caused it."""
_GROWTH, _HISTORY_GROWTH = (0.1, 1.0), (0.005, 8.0)
"""(g, d): each second of waiting raises the rate by the share g × 2^(t / d), where t is the number
of seconds since the pause after the last refusal ended."""
_MAX_GROWTH = 0.5
_PAUSE_S = {
    Priority.EXECUTOR: 0.25,
    Priority.GUARD: 0.5,
    Priority.CONSENSUS: 0.5,
    Priority.LIQUIDATION: 1.0,
    Priority.HISTORY: 2.0,
}
"""Pause after a refusal. Urgent requests resume first and get the capacity that has come back."""
_BURST_ALLOWANCE_S = {
    Priority.EXECUTOR: math.inf,
    Priority.GUARD: 3.0,
    Priority.CONSENSUS: 2.0,
    Priority.LIQUIDATION: 1.0,
    Priority.HISTORY: 0.0,
}
"""The seconds of calls that each priority may send ahead of the rate. Lower ones then wait."""
_MAX_BACKLOG_S = 5.0
_RETRIES, _MAX_RETRY_AFTER_S = 5, 2.0
"""After more refusals in a row, or a longer Retry-After, the caller can use another endpoint."""
_LAST_RESORT_RETRIES, _LAST_RESORT_RETRY_AFTER_S = 10, 30.0
"""The same for a command that has no other endpoint, and would otherwise fail."""
_LAST_RESORT_BACKOFF_S = 20.0
"""A command doubles a Retry-After up to this time while its request is refused again."""
_CONSENSUS_WAIT_S = 1.0
"""The first waiting CONSENSUS request is sent after this time, unless a Retry-After forbids it.
Transactions and their refusals could otherwise delay it without end."""
_MAX_SLEEP_S = 0.5
"""A waiting request raises the rate at least this often."""


@contextmanager
def priority(level: Priority) -> Iterator[None]:
    """Give this priority to all RPC requests inside the block."""
    with _priority.set(level):
        yield


def current_priority(default: Priority = Priority.LIQUIDATION) -> Priority:
    """Return the priority of the running task, or `default` if it has selected none."""
    level = _priority.get()
    return default if level is None else level


class RateLimiter:
    """The learned rate limit of one endpoint, in calls per second.

    Args:
        name: the endpoint's name in errors.
        pause: the pause that the endpoint has asked for. Requests wait for the end of a short one.
        is_last_resort: returns whether a command has no other endpoint, and so waits for longer.
    """

    def __init__(self, name: str, pause: Pause, is_last_resort: Callable[[], bool]) -> None:
        self.rate, self._name, self._pause = math.inf, name, pause
        self._is_last_resort = is_last_resort
        self._accepted: deque[tuple[float, int]] = deque()
        self._refused_at = self._lowered_at = self._waited_at = -math.inf
        self._reserved_until = -math.inf
        """The time at which all calls sent so far would have been sent at exactly `rate`."""
        self._queues = {level: trio.Lock() for level in Priority}
        self._low_rates = Schedule()

    @property
    def is_unusably_slow(self) -> bool:
        """Return whether refusals have kept the rate very low for a while."""
        is_recent = trio.current_time() - self._refused_at < _WINDOW_S
        return is_recent and self._low_rates.failing_s >= _WINDOW_S

    @property
    def is_limiting(self) -> bool:
        """Return whether a request was refused or had to wait within the last seconds."""
        return trio.current_time() - max(self._refused_at, self._waited_at) < _WINDOW_S

    async def acquire(self, calls: int) -> None:
        """Wait until the running task may send this many calls.

        Raises:
            RemoteFault: the endpoint has asked for a pause that is too long to wait for.
        """
        level = current_priority()
        if self._delay(level) > 0 or self._queues[level].locked():
            async with self._queues[level]:
                wait_s = _CONSENSUS_WAIT_S if level is Priority.CONSENSUS else math.inf
                deadline = trio.current_time() + wait_s
                while (delay := self._delay(level, deadline)) > 0:
                    if self._is_pause_too_long():
                        self._pause.admit(self._name)
                    await trio.sleep(delay)
                    self._grow(level, delay)
        self._reserve(calls)

    def accepted(self, calls: int) -> None:
        """Record calls that the endpoint has answered."""
        if not calls:
            return
        if current_priority() is Priority.HISTORY:  # a scan gets only what other work leaves
            self._low_rates.succeed()
        now = trio.current_time()
        self._accepted.append((now, calls))
        while self._accepted[0][0] < now - _WINDOW_S:
            self._accepted.popleft()

    def refused(self, failures: int, asked_s: float | None) -> bool:
        """Record a rate-limit error, and return whether the request should be repeated.

        Args:
            failures: the request's refusals in a row, without any progress.
            asked_s: the error's Retry-After.
        """
        served_recently = bool(self._accepted) and trio.current_time() - self._accepted[-1][0] < 60
        if self._is_pause_too_long() or not (served_recently or self._is_last_resort()):
            return False
        self._slow_down()
        if not self._is_last_resort():
            return failures <= _RETRIES
        if not asked_s:
            return failures <= _LAST_RESORT_RETRIES
        if failures <= _RETRIES:
            self._pause.begin(Backoff(asked_s, _LAST_RESORT_BACKOFF_S).pause_s(failures))
        return failures <= _RETRIES

    def _is_pause_too_long(self) -> bool:
        longest_s = _LAST_RESORT_RETRY_AFTER_S if self._is_last_resort() else _MAX_RETRY_AFTER_S
        return self._pause.left_s > longest_s + 1e-6  # the sum of two times is rounded

    def _slow_down(self) -> None:
        now = trio.current_time()
        # Requests that were in flight together are refused together, and count as one refusal.
        repeated = _PAUSE_S[Priority.EXECUTOR] <= now - self._refused_at < _REPEAT_S
        if (repeated or self.rate < math.inf) and now - self._lowered_at >= 1:
            rate = self._throughput(_WINDOW_S) if self.rate == math.inf else self.rate
            lowered = _DECREASE_FACTOR * max(rate, self._throughput(_BURST_S))
            self.rate, self._lowered_at = max(_MIN_RATE, min(rate, lowered)), now
        if self.rate >= _USABLE_RATE or now - self._refused_at > 2 * _WINDOW_S:
            self._low_rates.succeed()
        else:
            self._low_rates.fail("the rate is low")
        self._refused_at = now

    def _throughput(self, seconds: float) -> float:
        since = trio.current_time() - seconds
        return sum(calls for at, calls in self._accepted if at > since) / seconds

    def _reserve(self, calls: int) -> None:
        now = trio.current_time()
        if now - self._refused_at > _LIMIT_TTL_S:
            self.rate = math.inf
        booked = max(self._reserved_until, now) + calls / self.rate
        self._reserved_until = min(booked, now + _MAX_BACKLOG_S)

    def _delay(self, level: Priority, deadline: float = math.inf) -> float:
        due = max(
            self._refused_at + _PAUSE_S[level], self._reserved_until - _BURST_ALLOWANCE_S[level]
        )
        delay = max(min(due, deadline), self._pause.end) - trio.current_time()
        return min(delay, _MAX_SLEEP_S) if delay > 1e-6 else 0.0

    def _grow(self, level: Priority, waited_s: float) -> None:
        """Raise the rate for the part of a wait that was not the pause after a refusal."""
        self._waited_at = now = trio.current_time()
        quiet_s = now - max(self._refused_at + _PAUSE_S[level], self._pause.end)
        initial_growth, doubling_s = _HISTORY_GROWTH if level is Priority.HISTORY else _GROWTH
        growth = min(_MAX_GROWTH, initial_growth * 2 ** min(quiet_s / doubling_s, 10))
        factor = 1 + growth * max(0.0, min(waited_s, quiet_s))
        self.rate *= factor
        self._reserved_until = now + max(0.0, self._reserved_until - now) / factor
