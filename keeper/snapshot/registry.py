"""Maintain the accounts of the state tree, their sequence numbers, and the tree itself.

The state tree is a Merkle tree with one leaf per account. The leaf hashes the account's legs, which
are its balances, positions and debts.

legs of this view ─┬─ unchanged ───▶ the same entry, nothing is hashed
                   ├─ changed ─────▶ sequence + 1, new leaf
                   ├─ new account ─▶ next index, in id order
                   └─ none left ───▶ the last entry takes over its index

Versions of the registry share their unchanged pieces (keeper/common/storage/rows.py), each encoded
once.
"""

from collections.abc import Collection, ItemsView, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from itertools import pairwise

import msgspec

from keeper.common.legs import legs_hash
from keeper.common.storage.codec import list_header
from keeper.common.storage.rows import PIECE, Rows, Topics
from keeper.contracts.records.request_index import per_piece
from keeper.margin.positions import Legs
from keeper.margin.tree import Tree, state_leaf


@dataclass(frozen=True, slots=True)
class RegisteredAccount:
    """An account's index in the state tree, the number of changes to its legs, and their hash."""

    index: int
    sequence: int
    legs_hash: bytes


_encode = msgspec.msgpack.encode
_decode_row = msgspec.msgpack.Decoder(tuple[bytes, int, int, bytes]).decode
_decode_rows = msgspec.msgpack.Decoder(list[tuple[bytes, int, int, bytes]]).decode
_encoded_pieces = per_piece(lambda piece: b"".join([row for _, row in piece]))


@dataclass(frozen=True, eq=False)
class Registry(Mapping[bytes, RegisteredAccount]):
    """An immutable mapping, sorted by account. A row's data is its canonical encoding."""

    rows: Rows = field(default_factory=Rows)

    @staticmethod
    def of(entries: Mapping[bytes, RegisteredAccount]) -> Registry:
        """Return a mapping as this type."""
        return entries if isinstance(entries, Registry) else Registry().updated(entries)

    @staticmethod
    def decode(raw: bytes | memoryview) -> Registry:
        """Return the registry of a msgpack list of rows, or raise ValueError."""
        rows = [((row[0],), _encode(row)) for row in _decode_rows(raw)]
        if any(one[0] >= other[0] for one, other in pairwise(rows)):
            raise ValueError("the accounts are not sorted")
        pieces = (tuple(rows[at : at + PIECE]) for at in range(0, len(rows), PIECE))
        return Registry(Rows(tuple(pieces)))

    def encode(self) -> bytes:
        """Return the canonical bytes: a list of [account, index, sequence, legs hash]."""
        return b"".join([list_header(len(self)), *self._pieces])

    @cached_property
    def _pieces(self) -> list[bytes]:
        return _encoded_pieces(self.rows.pieces)

    def updated(self, changes: Mapping[bytes, RegisteredAccount | None]) -> Registry:
        """Return a copy with these entries added or replaced, or removed if they are None."""
        rows: dict[Topics, bytes | None] = {
            (account,): _encode((account, at.index, at.sequence, at.legs_hash)) if at else None
            for account, at in changes.items()
        }
        return Registry(self.rows.updated(rows)) if rows else self

    def __getitem__(self, account: bytes) -> RegisteredAccount:
        row = self.rows.get((account,))
        if row is None:
            raise KeyError(account)
        return RegisteredAccount(*_decode_row(row)[1:])

    def __iter__(self) -> Iterator[bytes]:
        return (topics[0] for topics, _ in self.rows)

    def __len__(self) -> int:
        return self._length

    @cached_property
    def _length(self) -> int:
        return sum(map(len, self.rows.pieces))

    def items(self) -> ItemsView[bytes, RegisteredAccount]:
        """Return all entries, without a search for each."""
        return {key: RegisteredAccount(*_decode_row(row)[1:]) for (key,), row in self.rows}.items()


@dataclass(frozen=True, slots=True)
class StateTree:
    """The Merkle tree of a registry, and the account at each index. Neither is modified."""

    tree: Tree
    accounts: Sequence[bytes]


def _leaf(account: bytes, entry: RegisteredAccount) -> bytes:
    return state_leaf(entry.index, account, entry.sequence, entry.legs_hash)


def build_tree(registry: Mapping[bytes, RegisteredAccount]) -> StateTree:
    """Build the state tree from scratch."""
    ordered = sorted(registry.items(), key=lambda item: item[1].index)
    return StateTree(Tree(_leaf(*item) for item in ordered), [account for account, _ in ordered])


def register(
    before: Registry, tree: StateTree | None, legs: Legs, changed: Collection[bytes] | None
) -> tuple[Registry, StateTree]:
    """Return the registry and the state tree after a view.

    Args:
        before: the parent's registry.
        tree: the parent's tree; None if its state was stored or fetched from a peer.
        legs: this view's legs.
        changed: the accounts whose legs may differ from the parent's; None if any may.
    """
    known: Mapping[bytes, RegisteredAccount] = before
    if changed is None:
        known = dict(before.items())
        changed = legs.keys() | known.keys()
    tree = tree or build_tree(known)
    entries, added = dict[bytes, RegisteredAccount](), list[bytes]()
    for account in sorted(changed):
        entry, digest = known.get(account), legs_hash(legs.get(account, ()))
        if entry is None and account in legs:
            entries[account] = RegisteredAccount(len(before) + len(added), 1, digest)
            added.append(account)
        elif entry is not None and entry.legs_hash != digest:
            entries[account] = RegisteredAccount(entry.index, entry.sequence + 1, digest)
    # Every account with legs is registered, so the difference is the number of empty ones.
    leaving = len(before) + len(added) - len(legs)
    if not entries and not leaving:
        return before, tree
    accounts, gone = [*tree.accounts, *added], list[bytes]()
    if leaving:
        gone = [account for account in changed if account in known and account not in legs]
        free = sorted(index for account in gone if (index := known[account].index) < len(legs))
        last = sorted(account for account in accounts[len(legs) :] if account in legs)
        for account, index in zip(last, free, strict=True):
            entries[account] = replace(entries.get(account) or known[account], index=index)
            accounts[index] = account
        del accounts[len(legs) :]
        entries = {account: entry for account, entry in entries.items() if account in legs}
    after = tree.tree.copy()
    after.truncate(len(accounts))
    after.update({entry.index: _leaf(account, entry) for account, entry in entries.items()})
    return before.updated({**entries, **dict.fromkeys(gone)}), StateTree(after, accounts)
