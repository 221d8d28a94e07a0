"""Decide whether a keeper is behind the agreed cut of one chain for long enough to report it.

A member cannot vote for a view whose cut it has not indexed. Short lags are normal, because members
read a chain at different moments. A counter therefore rises while the keeper is late and falls
while it is not. The module does no I/O, and takes the time as an argument.
"""

import math
from collections import deque

GRACE_S = 2.0
"""A block is late if it is not indexed this long after a cut that names it was agreed."""
BEHIND_S = 15.0
"""The late time at which the lag is reported. It exceeds the 12 s between two reads of Ethereum."""
_RECOVERY_FACTOR = 2.0
"""One second without lag cancels this many late seconds. The report ends when none is left."""
_MAX_PENDING = 1024
"""The limit on pending cuts, enough for several minutes. Further cuts replace the newest."""


class CutLag:
    """Compares the newest indexed block with the agreed cut."""

    def __init__(self) -> None:
        self.cut = self.indexed = self.target = -1
        """The target is the cut, or a later block that other members have indexed."""
        self._pending: deque[tuple[int, float]] = deque()
        """The cuts that are not indexed yet, each with the time at which it was agreed."""
        self._late_s, self._updated_at, self._behind = 0.0, -math.inf, False

    def on_cut(self, number: int, now: float) -> None:
        """Record that an agreed cut names this block."""
        self.cut = max(self.cut, number)
        self.on_others(number, now)

    def on_others(self, number: int, now: float) -> None:
        """Record that other members have indexed this block."""
        self._advance(now)
        if number > max(self.target, self.indexed):
            if len(self._pending) == _MAX_PENDING:
                self._pending.pop()
            self._pending.append((number, now))
        self.target = max(self.target, number)

    def on_indexed(self, number: int, now: float) -> None:
        """Record the newest indexed block."""
        self._advance(now)
        self.indexed = number
        while self._pending and self._pending[0][0] <= number:
            self._pending.popleft()

    def report(self, now: float) -> str:
        """Return the lag as a clause, or an empty string if it is ordinary."""
        self._advance(now)
        if not self._behind:
            return ""
        if not self._pending:
            return "it was behind the agreed cut until a few seconds ago"
        blocks, age_s = self.target - self.indexed, now - self._pending[0][1]
        ahead = "the agreed cut" if self.target == self.cut else "the other members"
        return (
            f"{blocks:,} {'block' if blocks == 1 else 'blocks'} ({age_s:.0f} s) behind {ahead}"
            f" at block {self.target:,}"
        )

    def _advance(self, now: float) -> None:
        late_from = (
            min(now, max(self._updated_at, self._pending[0][1] + GRACE_S)) if self._pending else now
        )
        self._late_s = max(0.0, self._late_s - _RECOVERY_FACTOR * (late_from - self._updated_at))
        self._behind &= self._late_s > 0
        self._late_s = min(BEHIND_S, self._late_s + now - late_from)
        self._behind |= self._late_s == BEHIND_S
        self._updated_at = now
