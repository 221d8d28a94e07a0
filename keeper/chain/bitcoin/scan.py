"""Scan each final block of a Bitcoin-family chain once, and store the data that affects the vault.

    block, hub events ─▶ BitcoinLedger ─▶ records   one row per block: its header, the hub's events
                                                    and the relevant transactions

The records of any block can be recomputed by replaying the rows, so they are not stored. A replay
begins at a saved state of the ledger if there is one, so a restart does not slow down with age.

The hub's events install a committee's key (`NewKey`), register an account's exit key (`NewOwner`),
or request a withdrawal. With its exit key, an owner can recover a deposit without the committee.
"""

from collections import OrderedDict
from collections.abc import Callable, Iterator, Sequence

import msgpack

from keeper import __version__
from keeper.chain.bitcoin.blocks import BitcoinBlock
from keeper.chain.bitcoin.encoding import Reader
from keeper.chain.bitcoin.headers import BitcoinHeader
from keeper.chain.bitcoin.ledger import (
    BitcoinLedger,
    HubEvent,
    NewKey,
    NewOwner,
    Record,
    WithdrawalRequest,
)
from keeper.chain.bitcoin.transactions import Transaction, read_transaction
from keeper.common.storage.store import Store

CACHED_BLOCKS = 64
"""The number of blocks whose records are cached, which is more than one request covers."""
SAVE_BLOCKS = 256
"""The ledger is saved at this interval. The last two states are kept."""
_EVENT_TYPES = (NewKey, NewOwner, WithdrawalRequest)

ScannedBlock = tuple[int, list[Record], int]
"""(height, records, the vault's total after the block)."""


class Scan:
    """The scanned blocks of one chain.

    Args:
        store: the node's database.
        chain: the chain's ID.
        new_ledger: creates the vault's state before the first block.
    """

    def __init__(self, store: Store, chain: int, new_ledger: Callable[[], BitcoinLedger]) -> None:
        self._store, self._chain, self._new_ledger = store, chain, new_ledger
        # `hub` is `hub_resume_block`; `seen` is msgpack of [fee rate, hub events, transactions].
        store.table(
            "coins",
            1,
            "CREATE TABLE coin_blocks (chain INTEGER NOT NULL, height INTEGER NOT NULL,"
            " id BLOB NOT NULL, header BLOB NOT NULL, hub INTEGER NOT NULL, seen BLOB NOT NULL,"
            " PRIMARY KEY (chain, height)) WITHOUT ROWID",
            "CREATE INDEX coin_ids ON coin_blocks (chain, id)",
        )
        store.table(
            "coin_states",
            1,
            "CREATE TABLE coin_states (chain INTEGER NOT NULL, height INTEGER NOT NULL,"
            " release TEXT NOT NULL, block BLOB NOT NULL, state BLOB NOT NULL,"
            " PRIMARY KEY (chain, height))",
            added=True,
        )
        self._recent: OrderedDict[int, tuple[list[Record], int]] = OrderedDict()
        self.state, self.height = new_ledger(), -1
        self._load()

    def _load(self) -> None:
        self.state, self.height = self._new_ledger(), -1
        self._recent.clear()
        query = "SELECT coalesce(max(height), 0) FROM coin_blocks WHERE chain = ?"
        ((newest,),) = self._store.read(query, (self._chain,))
        for scanned in self._replay(self.state, newest - CACHED_BLOCKS + 1):
            self._remember(*scanned)

    def _replay(self, state: BitcoinLedger, first: int) -> Iterator[ScannedBlock]:
        """Apply the stored blocks to a new ledger, beginning at `first` or before it."""
        saved = self._store.read(
            "SELECT height, state FROM coin_states JOIN coin_blocks USING (chain, height)"
            " WHERE chain = ? AND height < ? AND release = ? AND block = id"
            " ORDER BY height DESC LIMIT 1",
            (self._chain, first, __version__),
        )
        if saved:
            state.restore(saved[0][1])
        rows = self._store.read(
            "SELECT height, header, seen FROM coin_blocks WHERE chain = ? AND height > ?"
            " ORDER BY height",
            (self._chain, saved[0][0] if saved else -1),
        )
        for height, header, seen in rows:
            rate, event_rows, raws = msgpack.unpackb(seen)
            events = [_EVENT_TYPES[kind](*fields) for kind, *fields in event_rows]
            transactions = [_decode_transaction(raw) for raw in raws]
            time = BitcoinHeader.of(header).time
            records, _ = state.apply_block(height, time, rate, events, transactions)
            yield height, records, state.total

    def _remember(self, height: int, records: list[Record], total: int) -> None:
        self.height = height
        self._recent[height] = records, total
        while len(self._recent) > CACHED_BLOCKS:
            self._recent.popitem(last=False)

    @property
    def hub_resume_block(self) -> int | None:
        """The hub block from which to resume reading, or None before the first scanned block."""
        rows = self._store.read(
            "SELECT hub FROM coin_blocks WHERE chain = ? AND height = ?",
            (self._chain, self.height),
        )
        return rows[0][0] if rows else None

    def headers(self, since: int = 0) -> list[BitcoinHeader]:
        """Return the headers of all blocks read, from a height on."""
        rows = self._store.read(
            "SELECT header FROM coin_blocks WHERE chain = ? AND height >= ? ORDER BY height",
            (self._chain, since),
        )
        return [BitcoinHeader.of(raw) for (raw,) in rows]

    def header(self, height: int) -> BitcoinHeader:
        """Return the header of one block that was read."""
        ((raw,),) = self._store.read(
            "SELECT header FROM coin_blocks WHERE chain = ? AND height = ?", (self._chain, height)
        )
        return BitcoinHeader.of(raw)

    def find(self, block: bytes) -> int | None:
        """Return the height of a block that was read, by its id."""
        rows = self._store.read(
            "SELECT height FROM coin_blocks WHERE chain = ? AND id = ?", (self._chain, block)
        )
        return rows[0][0] if rows else None

    def apply_block(
        self,
        height: int,
        block: BitcoinBlock,
        rate: int,
        hub_events: Sequence[HubEvent],
        hub_resume_block: int,
    ) -> None:
        """Apply and store the next block. After a power loss, it may be scanned again."""
        events = [[_EVENT_TYPES.index(type(event)), *_fields(event)] for event in hub_events]
        records, relevant = self.state.apply_block(
            height, block.header.time, rate, hub_events, block.transactions[1:]
        )
        packed = msgpack.packb(
            [rate, events, [transaction.encode(witness=False) for _, transaction in relevant]]
        )
        with self._store.cached() as rows:  # a transaction that a power loss may roll back
            rows.execute(
                "INSERT INTO coin_blocks VALUES (?, ?, ?, ?, ?, ?)",
                (self._chain, height, block.header.id, block.header.raw, hub_resume_block, packed),
            )
            if height % SAVE_BLOCKS == 0:
                rows.execute(
                    "DELETE FROM coin_states WHERE chain = ? AND height != ?",
                    (self._chain, height - SAVE_BLOCKS),
                )
                rows.execute(
                    "INSERT INTO coin_states VALUES (?, ?, ?, ?, ?)",
                    (self._chain, height, __version__, block.header.id, self.state.save()),
                )
        self._remember(height, records, self.state.total)

    def rewind(self, height: int) -> None:
        """Delete a block and all later ones, after a reorganization of final blocks."""
        with self._store.durable() as rows:
            rows.execute(
                "DELETE FROM coin_blocks WHERE chain = ? AND height >= ?", (self._chain, height)
            )
        self._load()

    def records(self, first: int, last: int) -> Iterator[tuple[int, list[Record]]]:
        """Yield (height, records) of blocks that were read."""
        if first in self._recent:
            for height in range(first, last + 1):
                yield height, self._recent[height][0]
            return
        for height, records, _ in self._replay(self._new_ledger(), first):
            if first <= height <= last:
                yield height, records

    def total(self, height: int) -> int | None:
        """Return the sum of the vault's UTXOs after a recent block."""
        cached = self._recent.get(height)
        return None if cached is None else cached[1]


def _fields(event: HubEvent) -> list[object]:
    return [getattr(event, name) for name in event.__slots__]


def _decode_transaction(raw: bytes) -> tuple[bytes, Transaction]:
    transaction, txid, _ = read_transaction(Reader(raw))
    return txid, transaction
