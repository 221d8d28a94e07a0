"""Take a table apart into rows for a peer or the disk, and build it again.

    rows: every record ‖ the marked records again          summary: what the rows must add up to

The account root covers the records and the fold hash. It does not cover the marks, which decide
what the next compaction removes. The summary therefore has a hash of them.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from hashlib import sha256
from itertools import chain as concatenate
from itertools import islice, repeat

from keeper.chain.index.table import IndexedLog, Table, initial_table
from keeper.common.storage.rows import Row, Rows
from keeper.contracts.records.compaction import COMPACTION_TOPIC

KeyValue = tuple[bytes, bytes]
_KEY_LENGTHS = range(20, 20 + 4 * 32 + 1, 32)
"""An address and up to four topics."""


@dataclass(frozen=True, slots=True)
class TableSummary:
    """A table's fold hash, its number of records, the bytes of its rows, and its marks' hash."""

    folded: bytes
    records: int
    size: int
    marks: bytes


def _by_event(events: Mapping[bytes, Rows]) -> Iterator[tuple[bytes, Row]]:
    return concatenate.from_iterable(zip(repeat(event), events[event]) for event in sorted(events))


def rows_of(table: Table, start: int = 0) -> Iterator[KeyValue]:
    """Yield the rows from a position on. Equal tables have them in the same order."""
    rows = islice(concatenate(_by_event(table.events), _by_event(table.marked)), start, None)
    return ((event + b"".join(topics), data) for event, (topics, data) in rows)


def size_of(rows: Iterable[KeyValue]) -> int:
    """Return the bytes of all keys and values."""
    return sum(len(key) + len(data) for key, data in rows)


def summary_of(table: Table) -> TableSummary:
    """Return the summary of a table."""
    marks = sha256()
    for key, _ in rows_of(table, len(table)):
        marks.update(bytes((len(key),)) + key)
    return TableSummary(table.folded, len(table), size_of(rows_of(table)), marks.digest())


def in_log_order(rows: Sequence[KeyValue], records: int) -> list[KeyValue]:
    """Order the records as logs that rebuild the marks: the marked, `Compaction`, the others."""
    marked = {key for key, _ in rows[records:]}
    return sorted(
        rows[:records], key=lambda row: (row[0] not in marked, row[0][20:] != COMPACTION_TOPIC)
    )


def table_from(
    rows: Sequence[KeyValue], summary: TableSummary, number: int, account_root: bytes
) -> Table | None:
    """Return the table after block `number`, or None unless the rows have this root and summary."""
    if any(len(key) not in _KEY_LENGTHS for key, _ in rows):
        return None
    first = initial_table(folds=False).with_folded(summary.folded, number)
    logs = (IndexedLog.of_row(number, *row) for row in in_log_order(rows, summary.records))
    table = first.apply(logs)
    return table if table.root == account_root and summary_of(table) == summary else None
