"""Store how far the relayer has read an origin, and the messages not known to have arrived.

Without them, every start would read and sign a bridge's whole history. A message is *checked* once
its destination has said whether it has arrived.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping

from keeper.bridges.origin import FinalMessage
from keeper.common.storage.store import Store
from keeper.common.units import BlockNumber, ChainId

_TABLES = (
    "CREATE TABLE relayer_origin (origin BLOB PRIMARY KEY, next_block INTEGER NOT NULL,"
    " progress BLOB NOT NULL)",
    "CREATE TABLE relayer_message (number INTEGER PRIMARY KEY, origin BLOB NOT NULL,"
    " id BLOB NOT NULL, destination INTEGER NOT NULL, is_checked INTEGER NOT NULL DEFAULT 0,"
    " record BLOB NOT NULL, UNIQUE (origin, id))",
    "CREATE INDEX relayer_state ON relayer_message (origin, is_checked, destination)",
)


def prepare(store: Store, starts: Mapping[bytes, BlockNumber]) -> None:
    """Keep the rows of these origins only, and let each of their messages be checked again."""
    store.table("relayer", 1, *_TABLES, added=True)
    with store.cached() as rows:
        for (origin,) in rows.execute("SELECT origin FROM relayer_origin").fetchall():
            if origin not in starts:
                rows.execute("DELETE FROM relayer_origin WHERE origin = ?", (origin,))
                rows.execute("DELETE FROM relayer_message WHERE origin = ?", (origin,))
        rows.executemany("INSERT OR IGNORE INTO relayer_origin VALUES (?, ?, X'')", starts.items())
        rows.executemany(
            "UPDATE relayer_message SET is_checked = 0 WHERE origin = ? AND is_checked = 1",
            [(origin,) for origin in starts],
        )


class OriginRows:
    """The rows of one origin. A write raises `StoreBlockedError` if the disk is full."""

    def __init__(self, store: Store, origin: bytes) -> None:
        self._store, self._origin = store, origin

    def progress(self) -> tuple[BlockNumber, bytes]:
        """Return the first unread block, and the origin's progress before it."""
        query = "SELECT next_block, progress FROM relayer_origin WHERE origin = ?"
        ((next_block, progress),) = self._store.read(query, (self._origin,))
        return next_block, progress

    def set_progress(self, next_block: BlockNumber, progress: bytes) -> None:
        """Store the progress. The messages of earlier blocks must be stored already."""
        with self._store.cached() as rows:
            values = self._origin, next_block, progress
            rows.execute("REPLACE INTO relayer_origin VALUES (?, ?, ?)", values)

    def add(self, messages: Iterable[FinalMessage]) -> None:
        """Store new messages."""
        with self._store.cached() as rows:
            rows.executemany(
                "INSERT OR IGNORE INTO relayer_message (origin, id, destination, record)"
                " VALUES (?, ?, ?, ?)",
                ((self._origin, it.id, it.destination, it.record) for it in messages),
            )

    def destinations(self) -> Iterator[ChainId]:
        """Yield the destinations of unchecked messages, without reading the other rows."""
        query = (
            "SELECT min(destination) FROM relayer_message"
            " WHERE origin = ? AND is_checked = 0 AND destination > ?"
        )
        chain = -1
        while (chain := self._store.read(query, (self._origin, chain))[0][0]) is not None:
            yield ChainId(chain)

    def newest_unchecked(self, destination: ChainId, count: int) -> dict[bytes, bytes]:
        """Return the records of the newest unchecked messages to a chain by ID, oldest first."""
        rows = self._store.read(
            "SELECT id, record FROM relayer_message WHERE origin = ? AND destination = ?"
            " AND is_checked = 0 ORDER BY number DESC LIMIT ?",
            (self._origin, destination, count),
        )
        return dict(reversed(rows))

    def record_check(self, arrived: Collection[bytes], unarrived: Collection[bytes]) -> None:
        """Delete the messages that have arrived, and mark the others as checked."""
        if not arrived and not unarrived:
            return
        with self._store.cached() as rows:
            rows.executemany(
                "DELETE FROM relayer_message WHERE origin = ? AND id = ?",
                ((self._origin, message_id) for message_id in arrived),
            )
            rows.executemany(
                "UPDATE relayer_message SET is_checked = 1 WHERE origin = ? AND id = ?",
                ((self._origin, message_id) for message_id in unarrived),
            )

    def uncheck(self, message_ids: Iterable[bytes]) -> None:
        """Let these messages be checked again."""
        with self._store.cached() as rows:
            rows.executemany(
                "UPDATE relayer_message SET is_checked = 0 WHERE origin = ? AND id = ?",
                ((self._origin, message_id) for message_id in message_ids),
            )

    def clear(self) -> None:
        """Delete all messages."""
        with self._store.cached() as rows:
            rows.execute("DELETE FROM relayer_message WHERE origin = ?", (self._origin,))
