"""Memoize a function by the identity of its argument.

A lookup takes constant time for an argument of any size, because its value is never hashed or
compared. Arguments must therefore be immutable.
"""

from collections.abc import Callable
from functools import lru_cache


def memoize_by_identity[T, Result](
    make: Callable[[T], Result], maxsize: int
) -> Callable[[T], Result]:
    """Wrap `make` in an LRU cache, keyed by identity, that holds up to `maxsize` results."""

    @lru_cache(maxsize=maxsize)
    def entry_of(_identity: int) -> list[tuple[T, Result]]:
        return []

    def cached(value: T) -> Result:
        entry = entry_of(id(value))
        if not entry:  # an entry keeps its value alive, so that no other value gets this id
            entry.append((value, make(value)))
        return entry[0][1]

    return cached
