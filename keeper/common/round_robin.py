"""Whose turn it is to bring what anybody may bring: no I/O, no clock.

    ready ─▶ the first keeper at once ─▶ the next one a patience later ─▶ … ─▶ all had theirs
          ─▶ whoever tried in vain tries again, and may wait longer after every try

One honest keeper with coin is enough, and mostly only one pays.
"""

from collections.abc import Hashable, Iterable
from typing import Generic, TypeVar

Name = TypeVar("Name", bound=Hashable)

TURN_S = 4.0
"""Time for one member to have a transaction mined and final before the next one tries."""


def turn_of(me: int, size: int, first: int) -> int:
    """Return how many members go before `me`; `first` is any number, the one it names begins."""
    return (me - first) % size


class RoundRobin(Generic[Name]):
    """When one keeper may bring each thing that is ready. Times are in the unit of `patience`.

    Invariant: only what is ready now is kept.

    Args:
        size: how many take turns.
        patience: what the next one waits for the one before.
        doublings: how often the wait after a failed try doubles; for what may never arrive.
    """

    def __init__(self, size: int, patience: float = TURN_S, doublings: int = 0) -> None:
        self._round, self._patience, self._doublings = size * patience, patience, doublings
        self._ready_at: dict[Name, float] = {}
        self._tries: dict[Name, tuple[int, float]] = {}
        """How often this keeper tried, and when it may again."""

    def keep(self, ready: Iterable[Name], now: float) -> None:
        """Take note of everything that is ready now, and forget the rest."""
        self._ready_at = {name: self._ready_at.get(name, now) for name in ready}
        self._tries = {name: tried for name, tried in self._tries.items() if name in self._ready_at}

    def at(self, name: Name, turn: int) -> float:
        """Return when this keeper may bring it, before whom `turn` others go."""
        if name in self._tries:
            return self._tries[name][1]
        return self._ready_at[name] + turn * self._patience

    def tried(self, name: Name, now: float) -> None:
        """Let all others have their turns before the next try."""
        tries, _ = self._tries.get(name, (0, now))
        again = now + self._round * 2 ** min(tries, self._doublings)
        self._tries[name] = tries + 1, again
