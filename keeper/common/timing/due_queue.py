"""Order items by the time at which they are due. No I/O or clock."""

import heapq
import math
from collections.abc import Hashable
from itertools import count


class DueQueue[Item: Hashable]:
    """A set of items, each with a time. No operation passes over the items that are not due.

    Items with equal times leave in the order in which they were put.
    """

    def __init__(self) -> None:
        self._entries: dict[Item, tuple[float, int, Item]] = {}
        self._heap: list[tuple[float, int, Item]] = []
        """It may hold outdated entries, but not many more than current ones."""
        self._numbers = count()

    def __len__(self) -> int:
        return len(self._entries)

    def __contains__(self, item: Item) -> bool:
        return item in self._entries

    def put(self, item: Item, due_at: float) -> None:
        """Add an item, or change its time."""
        entry = self._entries[item] = due_at, next(self._numbers), item
        heapq.heappush(self._heap, entry)
        if len(self._heap) > 2 * len(self._entries) + 64:
            self._heap = sorted(self._entries.values())

    def discard(self, item: Item) -> None:
        """Remove an item, if it is there."""
        self._entries.pop(item, None)

    def next_at(self) -> float:
        """Return the earliest time, or infinity without items."""
        while self._heap and self._entries.get(self._heap[0][2]) is not self._heap[0]:
            heapq.heappop(self._heap)
        return self._heap[0][0] if self._heap else math.inf

    def take(self, now: float, limit: int) -> list[Item]:
        """Remove and return up to `limit` items that are due, the earliest first."""
        taken: list[Item] = []
        while len(taken) < limit and self._entries and self.next_at() <= now:
            taken.append(heapq.heappop(self._heap)[2])
            del self._entries[taken[-1]]
        return taken
