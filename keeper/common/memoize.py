"""Memoize a function by the identity of its argument.

A lookup takes constant time for an argument of any size, because its value is never hashed or
compared. Arguments must therefore be immutable.
"""

from collections.abc import Callable
from functools import lru_cache
from typing import Generic, TypeVar

T = TypeVar("T")
Result = TypeVar("Result")


class _ByIdentity(Generic[T]):
    """A wrapper that is hashed and compared by the identity of its value."""

    __slots__ = ("value",)

    def __init__(self, value: T) -> None:
        self.value = value

    def __hash__(self) -> int:
        return id(self.value)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _ByIdentity) and self.value is other.value


def memoize_by_identity(make: Callable[[T], Result], maxsize: int) -> Callable[[T], Result]:
    """Wrap `make` in an LRU cache, keyed by identity, that holds up to `maxsize` results."""

    @lru_cache(maxsize=maxsize)
    def cached(key: _ByIdentity[T]) -> Result:
        return make(key.value)

    return lambda value: cached(_ByIdentity(value))
