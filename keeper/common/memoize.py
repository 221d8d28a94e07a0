"""What follows from an object is made once for that very object, however large it is.

Looking it up costs the same for any size: objects are told apart by what they are, not by what they
say. So they must not change.
"""

from collections.abc import Callable
from functools import lru_cache
from typing import Generic, TypeVar

T = TypeVar("T")
Made = TypeVar("Made")


class _Same(Generic[T]):
    """An object that equals itself only."""

    __slots__ = ("value",)

    def __init__(self, value: T) -> None:
        self.value = value

    def __hash__(self) -> int:
        return id(self.value)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _Same) and self.value is other.value


def once(make: Callable[[T], Made], most: int) -> Callable[[T], Made]:
    """Return the same function, which remembers what it made of the last objects, so many."""

    @lru_cache(maxsize=most)
    def made(held: _Same[T]) -> Made:
        return make(held.value)

    return lambda value: made(_Same(value))
