"""Keep sorted rows in an immutable list whose versions share pieces.

    (topics, data) … │ (topics, data) … │ …       a change copies only the pieces that it touches

The event index (keeper/chain/index/table.py) keeps one such list per event, and one version per
block. Reading one event costs only that event's rows, and keeping a version costs only its changes.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from itertools import chain, compress, count
from operator import is_not, itemgetter

PIECE = 64
"""Rows in a piece: copying one costs about as much as finding it."""

Topics = tuple[bytes, ...]
Row = tuple[Topics, bytes]
_last_row = itemgetter(-1)


def _shared(one: tuple[object, ...], other: tuple[object, ...]) -> int:
    """Return how many items at the start of both are the same objects."""
    return next(compress(count(), map(is_not, one, other, strict=False)), min(len(one), len(other)))


@dataclass(frozen=True, slots=True)
class Rows:
    """Rows sorted by their topics, which are unique; build it with `Rows().updated(changes)`."""

    pieces: tuple[tuple[Row, ...], ...] = ()

    def __iter__(self) -> Iterator[Row]:
        return chain.from_iterable(self.pieces)

    def get(self, topics: Topics) -> bytes | None:
        """Return the data of the row with exactly these topics, or None."""
        at = bisect_left(self.pieces, (topics,), key=_last_row)
        if at == len(self.pieces):
            return None
        found, data = self.pieces[at][bisect_left(self.pieces[at], (topics,))]
        return data if found == topics else None

    def starting(self, first: Topics) -> Iterator[Row]:
        """Yield the rows whose topics begin with these."""
        pieces = self.pieces
        for at in range(bisect_left(pieces, (first,), key=_last_row), len(pieces)):
            for row in pieces[at][bisect_left(pieces[at], (first,)) :]:
                if row[0][: len(first)] != first:
                    return
                yield row

    def changed(self, before: Rows) -> set[Topics]:
        """Return the topics whose rows differ from `before`, skipping shared pieces."""
        if self.pieces is before.pieces:
            return set()
        if not before.pieces:
            return {topics for topics, _ in self}
        first = _shared(before.pieces, self.pieces)
        rests = before.pieces[first:][::-1], self.pieces[first:][::-1]
        last = _shared(*rests)
        old, new = ({id(piece): piece for piece in rest[last:]} for rest in rests)
        removed = chain.from_iterable(old[key] for key in old.keys() - new.keys())
        added = chain.from_iterable(new[key] for key in new.keys() - old.keys())
        return {topics for topics, _ in set(removed).symmetric_difference(added)}

    def updated(self, changes: Mapping[Topics, bytes | None]) -> Rows:
        """Return a copy with these rows added or replaced, or removed if their data is None."""
        if not changes:
            return self
        pieces = list(self.pieces) or [()]
        bounds = [piece[0][0] for piece in pieces[1:]]
        touched: dict[int, list[Topics]] = {}
        for topics in sorted(changes):
            touched.setdefault(bisect_right(bounds, topics), []).append(topics)
        for at in sorted(touched, reverse=True):
            rows, place = list(pieces[at]), 0
            for topics in touched[at]:
                place = bisect_left(rows, (topics,), place)
                if place < len(rows) and rows[place][0] == topics:
                    del rows[place]
                if (data := changes[topics]) is not None:
                    rows.insert(place, (topics, data))
                    place += 1
            size = PIECE if len(rows) > 2 * PIECE else len(rows)
            pieces[at : at + 1] = [
                tuple(rows[first : first + size]) for first in range(0, len(rows), size or 1)
            ]
        return Rows(tuple(pieces))
