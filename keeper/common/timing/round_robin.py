"""Stagger the keepers that may all submit the same permissionless transaction. No I/O or clock.

When an item becomes ready, the first keeper submits it immediately, and each further keeper waits
one more turn. After a failed attempt, a keeper waits a full round, with optional exponential
backoff. One honest keeper with gas funds is enough, and usually only one pays.

With `batch`, an item's turns are longer if many items are ready when it arrives:

    turn length = turn_s · (1 + ready items // (size · batch))

With fixed turns, every keeper would repeat the work of the others as soon as a backlog takes longer
than one turn, and make that backlog longer.
"""

from collections.abc import Callable, Hashable, Iterable

TURN_S = 4.0
"""Time for one member to have a transaction mined and final before the next one tries."""


def turn_of(me: int, size: int, first: int) -> int:
    """Return how many members go before `me`. Member `first % size` goes first."""
    return (me - first) % size


class RoundRobin[Name: Hashable]:
    """Schedules one keeper's attempts for each ready item. Times are in the unit of `turn_s`.

    Invariant: only items that are currently ready are stored.

    Args:
        size: the number of keepers that take turns.
        turn_s: the length of a turn.
        doublings: how often the backoff after a failed attempt doubles, for items that may never
            succeed.
        batch: how many items one keeper submits within `turn_s`; 0 for turns of fixed length.
    """

    def __init__(
        self, size: int, turn_s: float = TURN_S, doublings: int = 0, batch: int = 0
    ) -> None:
        self._round, self._turn_s, self._doublings = size * turn_s, turn_s, doublings
        self._capacity = size * batch
        self._ready: dict[Name, tuple[float, float]] = {}
        """Per item, the time at which it became ready and the length of its turns."""
        self.turn_length = turn_s
        """The time in which the keepers can submit their own shares of the ready items."""
        self._tries: dict[Name, tuple[int, float]] = {}
        """Per item, the number of this keeper's attempts and the time of its next one."""

    def set_ready(
        self, ready: Iterable[Name], now: float, rank: Callable[[Name], int] | None = None
    ) -> None:
        """Record the items that are ready now, and drop all others.

        `rank` counts the ready items that keepers submit no later than one; by default all.
        """
        keys, before = list(ready), self._ready
        self.turn_length = self._length(len(keys))
        self._ready = {
            key: before.get(key) or (now, self._length(rank(key)) if rank else self.turn_length)
            for key in keys
        }
        self._tries = {key: tried for key, tried in self._tries.items() if key in self._ready}

    def _length(self, items: int) -> float:
        return self._turn_s * (1 + (items // self._capacity if self._capacity else 0))

    def due_at(self, key: Name, turn: int) -> float:
        """Return when this keeper may submit the item, if `turn` others go before it."""
        if key in self._tries:
            return self._tries[key][1]
        since, length = self._ready[key]
        return since + turn * length

    def record_attempt(self, key: Name, now: float, pause: float = 0.0) -> None:
        """Record an attempt. The next one waits for the others' turns, and at least for `pause`."""
        tries, _ = self._tries.get(key, (0, now))
        next_attempt = now + max(pause, self._round * 2 ** min(tries, self._doublings))
        self._tries[key] = tries + 1, next_attempt
