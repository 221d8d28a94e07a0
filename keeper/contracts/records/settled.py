"""Hold the ledger's settled amounts so that a change, its encoding and a comparison cost little.

An account keeps its entry for good, and anyone can add entries by naming new payees for fill fees.
Versions therefore share their unchanged pieces (keeper/common/storage/rows.py), each encoded only
once.
"""

from collections.abc import ItemsView, Iterable, Iterator, Mapping
from dataclasses import dataclass, field

import msgspec

from keeper.common.storage.codec import list_header
from keeper.common.storage.rows import Rows, Topics
from keeper.common.units import ChainId
from keeper.contracts.records.events import Piece
from keeper.contracts.records.request_index import per_piece

Key = tuple[ChainId, bytes, bytes]
"""(chain of the venue, venue, account)."""


@dataclass(frozen=True, slots=True, eq=False)
class SettledAmounts(Mapping[Key, int]):
    """An immutable mapping to µUSD, sorted by key. A row's data is the amount in decimal digits."""

    rows: Rows = field(default_factory=Rows)

    @staticmethod
    def of(amounts: Mapping[Key, int]) -> SettledAmounts:
        """Return a mapping as this type."""
        if isinstance(amounts, SettledAmounts):
            return amounts
        rows = {_topics(key): b"%d" % amount for key, amount in amounts.items()}
        return SettledAmounts(Rows().updated(rows))

    def __getitem__(self, key: Key) -> int:
        digits = self.rows.get(_topics(key))
        if digits is None:
            raise KeyError(key)
        return int(digits)

    def __iter__(self) -> Iterator[Key]:
        return (_key(topics) for topics, _ in self.rows)

    def __len__(self) -> int:
        return sum(map(len, self.rows.pieces))

    def items(self) -> ItemsView[Key, int]:
        """Return all entries, without a search for each."""
        return {_key(topics): int(digits) for topics, digits in self.rows}.items()

    def plus(self, entries: Iterable[tuple[Key, int]]) -> SettledAmounts:
        """Return the amounts with these added. An entry that becomes zero is removed."""
        totals: dict[Key, int] = {}
        for key, amount in entries:
            totals[key] = (totals[key] if key in totals else self.get(key, 0)) + amount
        changes = {_topics(key): b"%d" % total if total else None for key, total in totals.items()}
        return SettledAmounts(self.rows.updated(changes)) if changes else self

    def changed(self, before: SettledAmounts) -> set[Key]:
        """Return the keys whose amounts differ from `before`."""
        return set(map(_key, self.rows.changed(before.rows)))

    def encoded_parts(self) -> list[bytes]:
        """Return parts that join to the codec's bytes for `Mapping[Inline[Key], BigInt]`."""
        return [list_header(len(self)), *_encoded_pieces(self.rows.pieces)]


def _topics(key: Key) -> Topics:
    return key[0].to_bytes(8, "big"), key[1], key[2]


def _key(topics: Topics) -> Key:
    return ChainId(int.from_bytes(topics[0], "big")), topics[1], topics[2]


def _encode_piece(piece: Piece) -> bytes:
    rows = [(*_key(topics), digits.decode()) for topics, digits in piece]
    return msgspec.msgpack.encode(rows)[len(list_header(len(rows))) :]


_encoded_pieces = per_piece(_encode_piece)
