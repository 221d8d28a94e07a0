"""The book: the replicated state that one snapshot hands to the next.

    prices        last agreed price per market
    registry      account → (index in the state tree, sequence number, legs hash)
    rules         canonical bytes per decision rule
    outstanding   decisions sealed but not yet seen on their chain, nor expired

Legs and margins are not in it: they follow from the cut and the prices. The book's hash is in the
header, so a late keeper may take the bytes from anybody and check them.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from keeper.common.codec import Codec, Kept, Named, Spread
from keeper.common.hashing import keccak
from keeper.common.memoize import once
from keeper.snapshot.decisions import AgreedPrice, Decision

MAX_OUTSTANDING = 4096
"""Decisions in flight: a minute of a venue that clears everybody at once; more are not made."""


@dataclass(frozen=True, slots=True)
class Registered:
    """An account's place in the state tree, how often its legs changed, and what they hash to."""

    index: int
    sequence: int
    legs_hash: bytes


@dataclass(frozen=True, slots=True)
class SnapshotState:
    """See the drawing; all mappings are iterated in sorted order wherever order matters."""

    prices: Mapping[bytes, Named[AgreedPrice]]
    registry: Kept[Mapping[bytes, Spread[Registered]]]
    rules: Mapping[str, bytes]
    outstanding: tuple[Decision, ...]

    def encode(self) -> bytes:
        """Return the canonical bytes."""
        return _encoded(self)

    def hash(self) -> bytes:
        """Return keccak of the canonical bytes."""
        return keccak(self.encode())


EMPTY_BOOK = SnapshotState({}, {}, {}, ())


_CODEC = Codec[SnapshotState](SnapshotState)
_encoded = once(_CODEC.encode, 4)  # a view hashes a book, then stores it
book_from_bytes = _CODEC.decode
"""Return the book that `encode` wrote; the caller compares `hash()` with a sealed header."""
