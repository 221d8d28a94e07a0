"""Count the billed calls and the sequential round trips that a provider serves."""

import math
from collections import Counter, deque
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass

import trio

_MAX_REQUESTS = 200_000
"""Requests kept in the timeline, so that a devnet that runs for days has bounded memory."""


@dataclass(frozen=True, slots=True)
class ServedRequest:
    """One request, with the trio times at which it arrived and was answered."""

    began: float
    ended: float
    methods: tuple[str, ...]


class Meter:
    """The requests that a provider has served since the last `reset`."""

    def __init__(self) -> None:
        self.calls: Counter[str] = Counter()
        """Billed calls by method. A call that exceeds the rate limit is not billed."""
        self.units = 0
        """The total price of the billed calls, in the provider's billing units."""
        self.timeline: deque[ServedRequest] = deque(maxlen=_MAX_REQUESTS)
        self._since: float | None = None

    def reset(self) -> None:
        """Start counting again."""
        self.calls.clear()
        self.timeline.clear()
        self.units, self._since = 0, trio.current_time()

    def bill(self, method: str, units: int) -> None:
        """Count one call."""
        self.calls[method] += 1
        self.units += units

    @contextmanager
    def request(self, methods: Sequence[str]) -> Iterator[None]:
        """Record the request that is answered inside the block."""
        began = trio.current_time()
        self._since = began if self._since is None else self._since
        try:
            yield
        finally:
            self.timeline.append(ServedRequest(began, trio.current_time(), tuple(methods)))

    @property
    def billed(self) -> int:
        """Return the number of billed calls. Each call of a batch counts."""
        return self.calls.total()

    def calls_a_day(self) -> int:
        """Return the billed calls, scaled to one day."""
        elapsed = 0.0 if self._since is None else trio.current_time() - self._since
        return round(self.billed * 86_400 / elapsed) if elapsed else 0

    def round_trips(self, since: float = -math.inf, send: int = 0) -> int:
        """Return the longest series of requests from a time up to and including a broadcast.

        Each request of the series began after the previous one had ended. Unrelated polling can
        lengthen the series, so the result is an upper bound.

        Args:
            since: requests that began before this trio time are ignored.
            send: which request with `eth_sendRawTransaction` ends the series, counted from 0.

        Raises:
            LookupError: there was no such broadcast.
        """
        rows = sorted((row for row in self.timeline if row.began >= since), key=lambda r: r.began)
        last = [row for row in rows if "eth_sendRawTransaction" in row.methods][send]
        trips, began = 1, last.began
        for row in reversed(rows):
            if row.ended <= began and row is not last:
                trips, began = trips + 1, row.began
        return trips
