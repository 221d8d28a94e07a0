"""Store versions of a large value so that each distinct chunk is on disk once.

    an owner's row ─▶ root ─▶ groups ─▶ chunks          (keeper/common/storage/chunks.py)

A row of `chunks` holds a chunk's bytes, or the numbers and sizes of its children. Every transaction
leaves exactly the rows that the owner's roots reach, so a crash leaves nothing to repair.

Rows are numbered in the order of their insertion, and the index by hash and the reference counts
are in memory. On disk, both would make each change write pages all over the file.
"""

import sqlite3
import sys
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial

import msgspec

from keeper.common.errors import StoreError
from keeper.common.storage.chunks import CHUNK, GROUP, ROOT, Chunked, ChunkGroup

CREATE_CHUNKS = (
    "CREATE TABLE chunks (number INTEGER PRIMARY KEY, id BLOB NOT NULL, level INTEGER NOT NULL,"
    " content BLOB NOT NULL)"
)

_Children = list[tuple[int, int]]
"""The number and the size in bytes of each child."""
_decode_children = msgspec.msgpack.Decoder(_Children).decode


class ChunkWriter:
    """Adds values to the table `chunks`, and deletes the rows that no value needs."""

    def __init__(self, select_roots: str) -> None:
        """`select_roots` is the query for the numbers of the roots that are in use."""
        self._select_roots = select_roots
        self._index: _ChunkIndex | None = None

    @contextmanager
    def change(self, rows: sqlite3.Connection) -> Iterator[Callable[[Chunked], int]]:
        """Enclose a transaction's changes to the roots in use.

        Yields:
            A function that stores a value and returns the number of its root.
        """
        index, self._index = self._index, None
        roots = self._roots(rows)
        # The roots differ if the last transaction was rolled back after this block had ended.
        if index is None or index.roots != roots:
            index = _ChunkIndex(rows)
        yield partial(index.add, rows)
        index.keep_only(rows, self._roots(rows))
        self._index = index

    def _roots(self, rows: sqlite3.Connection) -> set[int]:
        return {number for (number,) in rows.execute(self._select_roots)}


class _ChunkIndex:
    """The ids and the references of the rows of `chunks`."""

    def __init__(self, rows: sqlite3.Connection) -> None:
        self.roots: set[int] = set()
        self._numbers: dict[bytes, int] = {}
        self._rows: dict[int, tuple[bytes, tuple[int, ...]]] = {}
        """The id of each row and the numbers of its children."""
        self._parents = Counter[int]()
        for number, row_id, level, content in rows.execute(
            "SELECT number, id, level, CASE WHEN level > 0 THEN content END FROM chunks"
        ):
            self._remember(number, row_id, level, _decode_children(content) if level else [])

    def _remember(self, number: int, row_id: bytes, level: int, children: _Children) -> None:
        numbers = tuple([child for child, _ in children])
        self._numbers[row_id], self._rows[number] = number, (row_id, numbers)
        self._parents.update(numbers)
        if level == ROOT:
            self.roots.add(number)

    def add(self, rows: sqlite3.Connection, value: Chunked) -> int:
        """Insert the missing rows of a value, and return the number of its root."""
        number_of = self._numbers.get

        def insert(row_id: bytes, level: int, content: bytes, children: _Children) -> int:
            statement = "INSERT INTO chunks VALUES (NULL, ?, ?, ?)"
            number = rows.execute(statement, (row_id, level, content)).lastrowid
            assert number is not None
            self._remember(number, row_id, level, children)
            return number

        def insert_group(group: ChunkGroup) -> int:
            chunks = [
                (number_of(chunk.id) or insert(chunk.id, CHUNK, chunk.raw, []), len(chunk.raw))
                for chunk in group.chunks
            ]
            return insert(group.id, GROUP, msgspec.msgpack.encode(chunks), chunks)

        if root := number_of(value.id):
            return root
        groups = [(number_of(one.id) or insert_group(one), len(one.raw)) for one in value.groups]
        return insert(value.id, ROOT, msgspec.msgpack.encode(groups), groups)

    def keep_only(self, rows: sqlite3.Connection, roots: set[int]) -> None:
        """Delete every other root, and the rows that only those reach."""
        unused, parents = list(self.roots - roots), self._parents
        self.roots &= roots
        for number in unused:  # the list grows while children lose their last parent
            row_id, children = self._rows.pop(number)
            del self._numbers[row_id]
            for child in children:
                parents[child] -= 1
                if not parents[child]:
                    del parents[child]
                    unused.append(child)
        rows.executemany("DELETE FROM chunks WHERE number = ?", [(number,) for number in unused])


def read_chunks(
    rows: sqlite3.Connection, root: int, start: int = 0, end: int = sys.maxsize
) -> bytes:
    """Return a slice of a stored value. Only the chunks of that slice are read.

    Raises:
        StoreError: a row is missing.
    """
    return b"".join(_slices(rows, root, ROOT, start, end))


def _slices(
    rows: sqlite3.Connection, number: int, level: int, start: int, end: int
) -> Iterable[bytes]:
    query = "SELECT content FROM chunks WHERE number = ? AND level = ?"
    row = rows.execute(query, (number, level)).fetchone()
    if row is None:
        raise StoreError(
            f"the database is damaged: chunk {number} of a state is missing",
            remedy="check the disk, and restore the keeper from a backup",
        )
    if level == CHUNK:
        return (row[0][max(start, 0) : end],)
    slices: list[bytes] = []
    for child, size in _decode_children(row[0]):
        if start < size and end > 0:
            slices += _slices(rows, child, level - 1, start, end)
        start, end = start - size, end - size
    return slices
