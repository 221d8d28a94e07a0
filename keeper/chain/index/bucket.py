"""Hold one of a table's 256 buckets, so that a changed record copies only its neighbours.

    piece │ piece │ …       the records in the order of their keys; versions share unchanged pieces

The index keeps a table for each of a thousand blocks. With 100,000 accounts a bucket has more than
a thousand records, and a copy of it for each change would take gigabytes.
"""

from bisect import bisect_left
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import NamedTuple

from keeper.common.hashing import keccak

PIECE_RECORDS = 16
"""A piece is split when it has more than twice as many."""
_LEAF_BYTES = 32


class _BucketPiece(NamedTuple):
    """Sorted keys, their values, and their joined leaves."""

    keys: tuple[bytes, ...]
    values: tuple[bytes, ...]
    leaves: bytes


@dataclass(frozen=True, slots=True, eq=False)
class Bucket:
    """An immutable set of records. Iterating it yields their keys in order."""

    _pieces: tuple[_BucketPiece, ...] = ()
    _last_keys: tuple[bytes, ...] = ()
    """The last key of each piece."""
    _length: int = 0

    def __iter__(self) -> Iterator[bytes]:
        return (key for piece in self._pieces for key in piece.keys)

    def __len__(self) -> int:
        return self._length

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None."""
        at = bisect_left(self._last_keys, key)
        if at == len(self._pieces):
            return None
        keys, values, _ = self._pieces[at]
        place = bisect_left(keys, key)
        return values[place] if keys[place] == key else None

    def root(self) -> bytes:
        """Return the hash of all leaves, or zeros for an empty bucket."""
        leaves = b"".join([piece.leaves for piece in self._pieces])
        return keccak(leaves) if leaves else bytes(32)

    def changed(self, changes: Mapping[bytes, bytes | None]) -> Bucket:
        """Return the bucket with these values, or without those that are None."""
        pieces = list(self._pieces) or [_BucketPiece((), (), b"")]
        touched: dict[int, list[bytes]] = {}
        for key in sorted(changes):
            at = bisect_left(self._last_keys, key, hi=len(pieces) - 1)
            touched.setdefault(at, []).append(key)
        last_keys, length = list(self._last_keys), self._length
        for at, keys in reversed(touched.items()):
            old = pieces[at]
            new = pieces[at : at + 1] = _changed_pieces(old, keys, changes)
            length += sum(len(piece.keys) for piece in new) - len(old.keys)
            last_keys[at : at + 1] = [piece.keys[-1] for piece in new]
        return Bucket(tuple(pieces), tuple(last_keys), length) if touched else self


def record_leaf(key: bytes, value: bytes) -> bytes:
    """Return the hash of one record."""
    return keccak(len(key).to_bytes(2, "big") + key + value)


def _changed_pieces(
    piece: _BucketPiece, changed_keys: list[bytes], changes: Mapping[bytes, bytes | None]
) -> list[_BucketPiece]:
    """Return the pieces that replace one: none if it is empty, and several if it is too large."""
    keys, values, leaves = list(piece.keys), list(piece.values), bytearray(piece.leaves)
    for key in changed_keys:
        start = bisect_left(keys, key)
        end = start + (start < len(keys) and keys[start] == key)
        span = slice(_LEAF_BYTES * start, _LEAF_BYTES * end)
        if (value := changes[key]) is None:
            del keys[start:end], values[start:end], leaves[span]
        else:
            keys[start:end], values[start:end] = (key,), (value,)
            leaves[span] = record_leaf(key, value)
    size = PIECE_RECORDS if len(keys) > 2 * PIECE_RECORDS else 2 * PIECE_RECORDS
    return [
        _BucketPiece(
            tuple(keys[at : at + size]),
            tuple(values[at : at + size]),
            bytes(leaves[_LEAF_BYTES * at : _LEAF_BYTES * (at + size)]),
        )
        for at in range(0, len(keys), size)
    ]
