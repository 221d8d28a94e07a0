"""Share a bounded number of slots among clients, so that slow ones cannot keep others out."""

from collections import Counter
from collections.abc import Callable, Hashable

import trio


class FairSlots[Source: Hashable]:
    """Admits every client at once. Beyond `limit`, it cancels the oldest of the busiest source.

    A refusal or a queue would let whoever holds all slots exclude everybody else. The clients of a
    source that `is_preferred` are cancelled last.
    """

    def __init__(
        self, limit: int, is_preferred: Callable[[Source], bool] = lambda _: False
    ) -> None:
        self._limit, self._is_preferred = limit, is_preferred
        self._open: dict[trio.CancelScope, Source] = {}

    def __len__(self) -> int:
        return len(self._open)

    def enter(self, source: Source, timeout_s: float) -> trio.CancelScope:
        """Return the scope of one more client, which must be passed to `leave`."""
        if len(self._open) >= self._limit:
            others = [other for other in self._open.values() if not self._is_preferred(other)]
            busiest = Counter(others or self._open.values()).most_common(1)[0][0]
            oldest = next(scope for scope, other in self._open.items() if other == busiest)
            oldest.cancel()
            del self._open[oldest]
        scope = trio.CancelScope(deadline=trio.current_time() + timeout_s)
        self._open[scope] = source
        return scope

    def leave(self, scope: trio.CancelScope) -> None:
        """Free a client's slot, unless it has lost that already."""
        self._open.pop(scope, None)
