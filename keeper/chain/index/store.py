"""Store the events of one chain's contracts on disk, up to the last block that was read.

    span ─▶ rows ─▶ span ─▶ rows ─▶ …        a restart resumes after the last span
                  └▶ fold: delete superseded and finished records

A span is the block range of one log query. A record is a contract event; the latest one per address
and topics holds the current value. A finished record, such as a closed order, is folded into a
running hash (`table.py`), if the chain's `spec.folds` is set.

History is read only once, and storage grows with the number of records and not with their updates.
The table of all records can be rebuilt at any block from `folded_to` on. Rows are folded only up to
an agreed cut, and no earlier table is needed again. Writes use `Store.cached`, which does not sync:
events that a power loss undoes are read again.
"""

from collections.abc import Callable, Iterator, Sequence

from keeper.chain.index.table import IndexedLog, Table, initial_table
from keeper.chain.index.table_copy import in_log_order, rows_of
from keeper.chain.port import Log as ChainLog
from keeper.common.hashing import keccak
from keeper.common.storage.rows import Row
from keeper.common.storage.store import Store
from keeper.contracts.records.compaction import COMPACTION_TOPIC
from keeper.contracts.records.terminal_events import ENDED_TOPICS, TERMINAL_EVENTS
from keeper.settings.network import ChainSpec

FOLD_INTERVAL_BLOCKS = 600
"""The number of blocks between two folds."""
FOLD_EVENTS = 20_000
"""The events in one fold of a long history, which take about 20 MB of memory."""
QUIET_BLOCKS = 64
"""Progress is not written for up to this many blocks without events.

At startup, the table's root in the latest agreed cut confirms that they had none.
"""
_WORD_BYTES, _ADDRESS_BYTES = 32, 20


class IndexStore:
    """The stored events of one chain.

    Invariants: every event from the contracts' first block to `until` is stored, unless it was
    folded. `hash` is the hash of block `until`, or empty if a span ended there.
    """

    def __init__(
        self,
        store: Store,
        spec: ChainSpec,
        on_logs: Callable[[Sequence[ChainLog]], None] = lambda _: None,
    ) -> None:
        """Resume from the stored events of these contracts, or start from the first block.

        `on_logs` receives the logs that are added, whose transactions this store does not keep.
        """
        self._on_logs = on_logs
        self._store, self._chain, self._start_block = store, int(spec.id), spec.start_block
        # The column `made_of` holds this hash, so that a change of contracts restarts the index.
        self._spec_hash = keccak(repr((spec.contracts, spec.start_block, spec.folds)).encode())
        self._empty_table = initial_table(folds=spec.folds)
        self.until = -1
        self.hash = b""
        self._folded_hash = self._empty_table.folded
        self.folded_to = -1
        self._written_until, self._deletions = -1, 0
        store.table(
            "index",
            1,  # the schema version
            "CREATE TABLE index_until (chain INTEGER PRIMARY KEY, made_of BLOB NOT NULL,"
            " block INTEGER NOT NULL, hash BLOB NOT NULL, folded BLOB NOT NULL,"
            " folded_to INTEGER NOT NULL)",
            "CREATE TABLE index_logs (chain INTEGER NOT NULL, block INTEGER NOT NULL,"
            " position INTEGER NOT NULL, key BLOB NOT NULL, data BLOB NOT NULL,"
            " PRIMARY KEY (chain, block, position)) WITHOUT ROWID",
            "CREATE INDEX index_keys ON index_logs (chain, key, block, position)",
        )
        progress = store.read(
            "SELECT block, hash, folded, folded_to FROM index_until"
            " WHERE chain = ? AND made_of = ?",
            (self._chain, self._spec_hash),
        )
        if progress:
            self.until, self.hash, self._folded_hash, self.folded_to = progress[0]
            self._written_until = self.until
        else:
            self.delete_from(self._start_block)

    def add(self, until: int, logs: Sequence[ChainLog], block_hash: bytes = b"") -> None:
        """Add the events of the blocks after the previous `until`, up to the new one."""
        self._on_logs(logs)
        rows = [
            (
                self._chain,
                log.block.number,
                log.position,
                log.address + b"".join(log.topics),
                log.data,
            )
            for log in logs
        ]
        if not rows and until < self._written_until + QUIET_BLOCKS:
            self.until, self.hash = until, block_hash
            return
        with self._store.cached() as write:
            write.executemany("INSERT OR REPLACE INTO index_logs VALUES (?, ?, ?, ?, ?)", rows)
            self.until, self.hash = until, block_hash
            write.execute(*self._progress_statement())

    def advance_to(self, number: int, block_hash: bytes) -> None:
        """Record that the stored events are complete up to a block."""
        if number > self.until:
            self.until, self.hash = number, block_hash

    def _progress_statement(self) -> tuple[str, tuple[object, ...]]:
        self._written_until = self.until
        state = (self.until, self.hash, self._folded_hash, self.folded_to)
        statement = "INSERT OR REPLACE INTO index_until VALUES (?, ?, ?, ?, ?, ?)"
        return statement, (self._chain, self._spec_hash, *state)

    def delete_from(self, first: int) -> None:
        """Delete the events from a block on, or all events if that block was already folded."""
        with self._store.cached() as write:
            if first <= max(self.folded_to, self._start_block):
                first = self._start_block
                self._folded_hash = self._empty_table.folded
                self.folded_to = -1
            self.until, self.hash = first - 1, b""
            self._deletions += 1
            write.execute(
                "DELETE FROM index_logs WHERE chain = ? AND block >= ?", (self._chain, first)
            )
            write.execute(*self._progress_statement())

    def replace(self, number: int, block_hash: bytes, table: Table) -> None:
        """Replace all events by the table after a block. This may run in another thread."""
        rows = in_log_order(list(rows_of(table)), len(table))
        with self._store.cached() as write:
            write.execute("DELETE FROM index_logs WHERE chain = ?", (self._chain,))
            write.executemany(
                "INSERT INTO index_logs VALUES (?, ?, ?, ?, ?)",
                ((self._chain, number, position, *row) for position, row in enumerate(rows)),
            )
            self.until, self.hash = number, block_hash
            self._folded_hash, self.folded_to = table.folded, number
            self._deletions += 1
            write.execute(*self._progress_statement())

    def next_fold(self, limit: int) -> int | None:
        """Return the block up to `limit` at which the unfolded events reach `FOLD_EVENTS`."""
        rows = self._store.read(
            "SELECT block FROM index_logs WHERE chain = ? AND block > ? AND block <= ?"
            " ORDER BY block LIMIT 1 OFFSET ?",
            (self._chain, self.folded_to, min(limit, self.until), FOLD_EVENTS),
        )
        return rows[0][0] if rows else None

    def is_fold_due(self, number: int) -> bool:
        """Return whether enough blocks have passed to fold up to this one."""
        return self.folded_to + FOLD_INTERVAL_BLOCKS <= number <= self.until

    def fold(self, number: int) -> None:
        """Delete the records that are superseded or finished as of a block.

        This may run in another thread. It does nothing if `delete_from` has removed that block, or
        is called meanwhile. The database's write lock orders the two.
        """
        deletions = self._deletions
        if not self.folded_to < number <= self.until:
            return
        rows = self._store.read(
            "SELECT block, position, key, data FROM index_logs"
            " WHERE chain = ? AND block > ? AND block <= ? ORDER BY block, position",
            (self._chain, self.folded_to, number),
        )
        replaced: dict[tuple[bytes, bytes], tuple[int, int]] = {}
        """Key range → the (block, position) before which its records are deleted."""
        endings: list[IndexedLog] = []
        for block, position, key, data in rows:
            log, place = IndexedLog.of_row(block, key, data), (block, position)
            if not self._folded_hash or not log.topics or log.topics[0] not in TERMINAL_EVENTS:
                replaced[key, key + b"\0"] = place
                continue
            endings.append(log)  # a terminal event: it deletes itself and the records that it ends
            replaced[key, key + b"\0"] = block, position + 1
            for ended in ENDED_TOPICS.get(log.topics[0], ()):
                first = log.address + ended + b"".join(log.topics[1:])
                replaced[first, _prefix_end(first)] = place
        if any(key[_ADDRESS_BYTES:] == COMPACTION_TOPIC for _, _, key, _ in rows):
            replaced |= {(key, key + b"\0"): (number + 1, 0) for key in self._removed_keys(number)}
        table = self._empty_table.with_folded(self._folded_hash, self.folded_to).apply(endings)
        with self._store.cached() as write:
            if deletions != self._deletions or number > self.until:
                return
            # Newer versions of SQLite would choose the primary key, and read all rows for each key.
            write.executemany(
                "DELETE FROM index_logs INDEXED BY index_keys WHERE chain = ?"
                " AND key >= ? AND key < ? AND (block, position) < (?, ?)",
                [(self._chain, *keys, *place) for keys, place in replaced.items()],
            )
            self._folded_hash, self.folded_to = table.folded, number
            write.execute(*self._progress_statement())

    def _removed_keys(self, number: int) -> set[bytes]:
        """Return the keys that are stored up to a block, and that its table no longer has."""
        stored = self._store.read(
            "SELECT key FROM index_logs WHERE chain = ? AND block <= ?", (self._chain, number)
        )
        return {key for (key,) in stored}.difference(*self.table(number).buckets)

    def records(self, address: bytes, topic: bytes) -> Iterator[Row]:
        """Yield (indexed topics after the first, data) of the latest records of one event."""
        name = address + topic
        rows = self._store.read(
            "SELECT block, key, data FROM index_logs INDEXED BY index_keys WHERE chain = ?"
            " AND block <= ? AND key >= ? AND key < ? ORDER BY block, position",
            (self._chain, self.until, name, name + b"\xff" * _WORD_BYTES),
        )
        return iter(sorted({IndexedLog.of_row(*row).topics[1:]: row[2] for row in rows}.items()))

    def table(self, number: int) -> Table:
        """Return the table of all records after a block."""
        rows = self._store.read(
            "SELECT block, key, data FROM index_logs WHERE chain = ? AND block <= ?"
            " ORDER BY block, position",
            (self._chain, number),
        )
        first = self._empty_table.with_folded(self._folded_hash, self.folded_to)
        return first.apply([IndexedLog.of_row(*row) for row in rows])


def _prefix_end(first: bytes) -> bytes:
    """Return the smallest key above all keys with this prefix."""
    return (int.from_bytes(first, "big") + 1).to_bytes(len(first), "big")
