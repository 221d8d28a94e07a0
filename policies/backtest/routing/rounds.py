"""Choose the rounds that a backtest on orders plays. A node has one every five seconds.

Between two events, only the time in a view changes. A policy is a pure function, so it can be asked
what it would do at a later time without any effect. Rounds are left out only up to a time at which
it would still neither act nor change its state.
"""

from collections.abc import Callable

from keeper.common.units import ceil_div
from policies.api import Kind
from policies.views import DEFINITIONS

ROUND_MS = DEFINITIONS[Kind.ROUTING].min_interval_ms
PROBE_MS = 60_000
"""An idle policy is asked at each whole minute."""


class Rounds:
    """The time of the current round, and until when none is left out."""

    def __init__(self, start_ms: int) -> None:
        self.now_ms = start_ms // ROUND_MS * ROUND_MS
        self._busy_until_ms = 0

    def play_until(self, at_ms: int) -> None:
        """Leave out no round before this time."""
        self._busy_until_ms = max(self._busy_until_ms, at_ms)

    def advance(self, event_ms: int, is_idle_at: Callable[[int], bool] | None) -> None:
        """Go to the next round that matters, at the latest to the one before an event.

        `is_idle_at` is None if no policy acts on the time alone.
        """
        following_ms = self.now_ms + ROUND_MS
        # A policy that measures rates needs the round before an event too.
        last_ms = (ceil_div(event_ms, ROUND_MS) - 1) * ROUND_MS
        if self.now_ms < self._busy_until_ms or last_ms <= following_ms:
            self.now_ms = following_ms
            return
        if is_idle_at is not None:
            minutes = range((following_ms // PROBE_MS + 1) * PROBE_MS, last_ms, PROBE_MS)
            for at_ms in (following_ms, *minutes, last_ms):
                if not is_idle_at(at_ms):
                    self.now_ms += ROUND_MS
                    self.play_until(self.now_ms + PROBE_MS)
                    return
                self.now_ms = at_ms
        self.now_ms = last_ms
