"""Hold the latest contract event per key on one chain (the account table), under one root.

    log(address, topics, data)   key = address ‖ topics     value = data      last one wins

Each entry is a record. Snapshots are derived from these tables.

Contracts emit absolute values, so the table at a block depends only on the logs. The root hashes
256 buckets, so a block that changes a few keys re-hashes a few buckets:

    root = keccak(b₀ ‖ … ‖ b₂₅₅)      bᵢ = keccak of bucket i's leaves in the order of keys, or 0
    leaf = keccak(len ‖ key ‖ value)  kept beside its value, so an unchanged record is hashed once

A table is immutable: `apply` returns a new one that shares all untouched records. It also holds
the records sorted by event (`Rows`), so reading one event does not scan the others.

Finished records, such as posted snapshot headers, executed decisions and closed orders and flows,
would grow the table without bound. A table that folds (`FOLDING`) therefore removes them. A
terminal event is never replaced, and may end other records, as `Closed(order)` ends `Open(order)`.
The table keeps a running hash f of the terminal events, which is part of its root:

    root = keccak(b₀ ‖ … ‖ b₂₅₅ ‖ f)      f = keccak(f before ‖ leaf)

A removed record stays readable until an agreed cut includes its block. `prune` then drops it
without changing the root. A caller that needs the full history does not call `prune`.

Other finished records, such as empty balances and old fills, are removed at the event `Compaction`
(keeper/contracts/records/compaction.py).
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import lru_cache
from heapq import merge
from struct import unpack_from

from keeper.chain.index.bucket import Bucket, record_leaf
from keeper.common.hashing import keccak
from keeper.common.storage.rows import Row, Rows, Topics
from keeper.contracts.records import compaction
from keeper.contracts.records.events import unsigned
from keeper.contracts.records.terminal_events import (
    ENDED_TOPICS,
    HEADER_TOPICS,
    TERMINAL_EVENTS,
)

BUCKETS = 256
"""One byte of a key's hash: a block with few changes stays cheap, and an empty table is small."""

_NO_ROWS = Rows()
_ADDRESS_BYTES = 20


@dataclass(frozen=True, slots=True)
class IndexedLog:
    """One log: a 20-byte address, 32-byte topics, data and the block number.

    The block number is used only for pruning.
    """

    address: bytes
    topics: tuple[bytes, ...]
    data: bytes
    block: int = 0

    @staticmethod
    def of_row(block: int, key: bytes, data: bytes) -> IndexedLog:
        """Return the log that has this table key."""
        topics = unpack_from("32s" * (len(key) // 32), key, _ADDRESS_BYTES)
        return IndexedLog(key[:_ADDRESS_BYTES], topics, data, block)

    @property
    def event(self) -> bytes:
        """The event's identity: the contract address and first topic."""
        return self.address + b"".join(self.topics[:1])

    @property
    def key(self) -> bytes:
        """The table key: address and all topics."""
        return self.address + b"".join(self.topics)


FinishedRecords = Mapping[bytes, Mapping[Topics, tuple[int, bytes]]]
"""Event → arguments → (block in which the record finished, data)."""
_Changes = dict[bytes, dict[Topics, bytes | None]]
"""Event → arguments → data, or None if the record is removed."""


@dataclass(frozen=True, slots=True)
class Table:
    """Records of one chain at one block; build it with `EMPTY_TABLE.apply(logs)`.

    Args:
        buckets, hashes: the records by the first byte of their key's hash, and each bucket's hash.
        events: the same records by contract address and first topic.
        folded: hash of the folded events; empty if the table does not fold.
        finished: finished records that are not pruned yet.
        complete_after: `finished` has every record that finished after this block.
        marked: the records that were finished at the last compaction, and not logged since.
    """

    buckets: tuple[Bucket, ...] = field(compare=False)  # equal hashes mean equal buckets
    hashes: tuple[bytes, ...]
    events: Mapping[bytes, Rows] = field(default_factory=dict)
    folded: bytes = b""
    finished: FinishedRecords = field(default_factory=dict)
    complete_after: int = -1
    marked: Mapping[bytes, Rows] = field(default_factory=dict)

    @property
    def root(self) -> bytes:
        """The account root, a 32-byte commitment to the whole table."""
        return _root(self.hashes, self.folded)

    def apply(self, logs: Iterable[IndexedLog]) -> Table:
        """Return the table after these logs, in order."""
        table, batch = self, []
        for log in logs:
            batch.append(log)
            if log.topics[:1] == (compaction.COMPACTION_TOPIC,):
                table, batch = table._with_logs(batch)._compacted(unsigned(log.data, 0)), []
        return table._with_logs(batch)

    def _compacted(self, now: int) -> Table:
        """Return the table without its marked records, and with the finished ones marked."""
        marked = {(event, topics) for event, rows in self.marked.items() for topics, _ in rows}
        removed: _Changes = {}
        for event, topics in marked:
            address, topic = event[:_ADDRESS_BYTES], event[_ADDRESS_BYTES:]
            if not compaction.is_needed(self, address, topic, topics, marked):
                removed.setdefault(event, {})[topics] = None
        after = self._changed(removed)
        finished = {
            event: {key: data for key, data in rows if compaction.is_finished(topic, data, now)}
            for event, rows in after.events.items()
            if (topic := event[_ADDRESS_BYTES:]) in compaction.COMPACTED_TOPICS
        }
        return replace(after, marked={e: _NO_ROWS.updated(rows) for e, rows in finished.items()})

    def _with_logs(self, logs: Sequence[IndexedLog]) -> Table:
        if not logs:
            return self
        changes: _Changes = {}
        begun: dict[bytes, list[Topics]] = {}  # new records that a later log may end
        may_end = bool(self.folded) and any(
            log.topics[0] in ENDED_TOPICS for log in logs if log.topics
        )
        finished: dict[bytes, dict[Topics, tuple[int, bytes]]] = {}
        folded = self.folded
        for log in logs:
            topic, topics = log.topics[:1], log.topics[1:]
            if not folded or not topic or topic[0] not in TERMINAL_EVENTS:
                changes.setdefault(log.event, {})[topics] = log.data
                if may_end and topics and topic[0] in _ENDABLE_TOPICS:
                    begun.setdefault(log.event + topics[0], []).append(topics)
                continue
            folded = keccak(folded + record_leaf(log.key, log.data))
            if topic[0] not in HEADER_TOPICS:  # no rule reads the events of posted headers
                finished.setdefault(log.event, {})[topics] = log.block, log.data
            for ended_topic in ENDED_TOPICS.get(topic[0], ()) if topics else ():
                event = log.address + ended_topic
                for ended, data in self._ended(event, topics, changes, begun):
                    finished.setdefault(event, {})[ended] = log.block, data
                    changes.setdefault(event, {})[ended] = None
        after = self._changed(changes)
        if folded == self.folded:
            return after
        known = {
            event: {**self.finished.get(event, {}), **rows} for event, rows in finished.items()
        }
        return replace(after, folded=folded, finished={**self.finished, **known})

    def _ended(
        self,
        event: bytes,
        first: Topics,
        changes: _Changes,
        begun: Mapping[bytes, Sequence[Topics]],
    ) -> list[Row]:
        """Return the records of an event whose arguments begin with these, changes included."""
        now = changes.get(event, {})
        rows: dict[Topics, bytes | None] = dict(self.events.get(event, _NO_ROWS).starting(first))
        for row in (*rows, *begun.get(event + first[0], ())):
            if row in now and row[: len(first)] == first:
                rows[row] = now[row]
        return [(topics, data) for topics, data in rows.items() if data is not None]

    def prune(self, number: int) -> Table:
        """Return the table with the records that finished up to a block pruned."""
        left = self.since(number)
        return self if left is self else replace(left, complete_after=number)

    def since(self, number: int) -> Table:
        """Return the table with only those finished records that finished after a block."""
        if not self.finished or all(
            block > number for rows in self.finished.values() for block, _ in rows.values()
        ):
            return self
        remaining = {
            event: {topics: record for topics, record in rows.items() if record[0] > number}
            for event, rows in self.finished.items()
        }
        return replace(self, finished={event: rows for event, rows in remaining.items() if rows})

    def with_folded(self, folded: bytes, number: int) -> Table:
        """Return the table with this fold hash, treating records up to a block as pruned."""
        return replace(self, folded=folded, complete_after=number) if folded else self

    def _changed(self, changes: _Changes) -> Table:
        if not changes:
            return self
        touched: dict[int, dict[bytes, bytes | None]] = {}
        for event, rows in changes.items():
            for topics, data in rows.items():
                key = event + b"".join(topics)
                touched.setdefault(keccak(key)[0], {})[key] = data
        buckets, hashes = list(self.buckets), list(self.hashes)
        for index, new in touched.items():
            buckets[index] = buckets[index].changed(new)
            hashes[index] = buckets[index].root()
        events = {name: self.events.get(name, _NO_ROWS).updated(c) for name, c in changes.items()}
        events = {**self.events, **events}
        marked = {
            event: rows.updated(dict.fromkeys(changes.get(event, ())))
            for event, rows in self.marked.items()
        }
        return replace(
            self, buckets=tuple(buckets), hashes=tuple(hashes), events=events, marked=marked
        )

    def get(self, address: bytes, *topics: bytes) -> bytes | None:
        """Return the data of the last event with exactly these topics, or None."""
        if not self.folded or topics[0] not in TERMINAL_EVENTS:
            key = address + b"".join(topics)
            value = self.buckets[keccak(key)[0]].get(key)
            if value is not None:
                return value
        finished = (
            self.finished.get(address + topics[0], {}).get(topics[1:]) if self.finished else None
        )
        return None if finished is None else finished[1]

    def records(self, address: bytes, topic: bytes) -> Iterator[Row]:
        """Yield (indexed topics after the first, data) of one event of one contract, sorted."""
        event = address + topic
        rows, finished = self.events.get(event, _NO_ROWS), self.finished.get(event)
        if not finished:
            return iter(rows)
        return merge(rows, sorted((topics, data) for topics, (_, data) in finished.items()))

    def pieces(self, address: bytes, topic: bytes) -> Iterable[Sequence[Row]]:
        """Return `records` in pieces that versions share, so results can be cached per piece."""
        rows = self.events.get(address + topic, _NO_ROWS)
        finished = self.finished.get(address + topic)
        return (tuple(self.records(address, topic)),) if finished else rows.pieces

    def starting(self, address: bytes, topic: bytes, first: Topics) -> Iterator[Row]:
        """Yield the unfinished records of one event whose arguments start with this prefix."""
        return self.events.get(address + topic, _NO_ROWS).starting(first)

    def __len__(self) -> int:
        return sum(len(bucket) for bucket in self.buckets)


@lru_cache(maxsize=16)  # most blocks change no record, and a network has few chains
def _root(hashes: tuple[bytes, ...], folded: bytes) -> bytes:
    return keccak(b"".join(hashes) + folded)


_ENDABLE_TOPICS = frozenset().union(*ENDED_TOPICS.values())
EMPTY_TABLE = Table((Bucket(),) * BUCKETS, (Bucket().root(),) * BUCKETS)
FOLDING = replace(EMPTY_TABLE, folded=bytes(32))


def initial_table(*, folds: bool) -> Table:
    """Return the table before the first record, of a chain that folds or not."""
    return FOLDING if folds else EMPTY_TABLE
