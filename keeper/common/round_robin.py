"""Stagger the keepers that may all submit the same permissionless transaction. No I/O or clock.

When an item becomes ready, the first keeper submits it immediately, and each further keeper waits
one more turn. After a failed attempt, a keeper waits a full round, with optional exponential
backoff. One honest keeper with gas funds is enough, and usually only one pays.
"""

from collections.abc import Hashable, Iterable
from typing import Generic, TypeVar

Name = TypeVar("Name", bound=Hashable)

TURN_S = 4.0
"""Time for one member to have a transaction mined and final before the next one tries."""


def turn_of(me: int, size: int, first: int) -> int:
    """Return how many members go before `me`. Member `first % size` goes first."""
    return (me - first) % size


class RoundRobin(Generic[Name]):
    """Schedules one keeper's attempts for each ready item. Times are in the unit of `patience`.

    Invariant: only items that are currently ready are stored.

    Args:
        size: the number of keepers that take turns.
        patience: the length of a turn.
        doublings: how often the backoff after a failed attempt doubles, for items that may never
            succeed.
    """

    def __init__(self, size: int, patience: float = TURN_S, doublings: int = 0) -> None:
        self._round, self._turn_length, self._doublings = size * patience, patience, doublings
        self._ready_at: dict[Name, float] = {}
        self._tries: dict[Name, tuple[int, float]] = {}
        """Per item, the number of this keeper's attempts and the time of its next one."""

    def keep(self, ready: Iterable[Name], now: float) -> None:
        """Record the items that are ready now, and drop all others."""
        self._ready_at = {name: self._ready_at.get(name, now) for name in ready}
        self._tries = {name: tried for name, tried in self._tries.items() if name in self._ready_at}

    def at(self, name: Name, turn: int) -> float:
        """Return when this keeper may submit the item, if `turn` others go before it."""
        if name in self._tries:
            return self._tries[name][1]
        return self._ready_at[name] + turn * self._turn_length

    def tried(self, name: Name, now: float) -> None:
        """Record an attempt, and delay the next one until all others have had their turns."""
        tries, _ = self._tries.get(name, (0, now))
        again = now + self._round * 2 ** min(tries, self._doublings)
        self._tries[name] = tries + 1, again
