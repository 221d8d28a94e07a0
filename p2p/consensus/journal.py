"""Store each view's events and each epoch's committee, for `keeper audit view` and `evidence`.

A note is one consensus event, such as a timeout. The journal does not affect safety, so it is not
fsynced and a crash may lose the last few notes. Only the newest `NOTES_KEPT` notes are kept.
"Agreement" in the table names means consensus.
"""

from dataclasses import dataclass

import msgpack

from keeper.common.storage.store import Store
from p2p.consensus.effects import Noted
from p2p.types import Committee, Member

NOTES_KEPT = 100_000
"""About five hours at one view a second. Notes are counted, because view numbers jump at a skip."""
_SCHEMA = (
    "CREATE TABLE agreement_journal (id INTEGER PRIMARY KEY, epoch INTEGER, view INTEGER,"
    " at_ms INTEGER, event TEXT, members BLOB, detail TEXT)",
    "CREATE INDEX agreement_journal_view ON agreement_journal (epoch, view)",
    "CREATE TABLE agreement_committees (config BLOB PRIMARY KEY, epoch INTEGER, raw BLOB NOT NULL)",
)
FLUSH_BATCH_SIZE = 64
"""Notes buffered before they are written in one transaction: about ten views' worth."""


@dataclass(frozen=True, slots=True)
class JournalEntry:
    """One noted event; `at_ms` is this keeper's wall clock."""

    view: int
    at_ms: int
    event: str
    members: tuple[int, ...]
    detail: str


class Journal:
    """Notes of one node, in its database."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._pending: list[tuple[int, int, int, str, bytes, str]] = []
        store.table("agreement_journal", 1, *_SCHEMA)

    def store_committee(self, committee: Committee) -> None:
        """Store the committee of an epoch."""
        members = [[member.address, member.peer_id] for member in committee.members]
        raw = msgpack.packb(
            [committee.network, committee.epoch, members, committee.parameters_digest]
        )
        with self._store.cached() as connection:
            connection.execute(
                "INSERT OR IGNORE INTO agreement_committees VALUES (?, ?, ?)",
                (committee.config, committee.epoch, raw),
            )

    def committees(self) -> tuple[Committee, ...]:
        """Return every committee remembered, oldest epoch first."""
        rows = self._store.read("SELECT raw FROM agreement_committees ORDER BY epoch")
        return tuple(_committee(row[0]) for row in rows)

    def committee(self, config: bytes) -> Committee | None:
        """Return the committee of a config, if it is remembered."""
        rows = self._store.read("SELECT raw FROM agreement_committees WHERE config = ?", (config,))
        return _committee(rows[0][0]) if rows else None

    def note(self, epoch: int, note: Noted, now: float) -> None:
        """Buffer one note; `now` is unix time in seconds."""
        members = bytes(note.members)
        self._pending.append((epoch, note.view, int(now * 1000), note.event, members, note.detail))
        if len(self._pending) >= FLUSH_BATCH_SIZE:
            self.flush()

    @property
    def has_pending(self) -> bool:
        """Return whether there is something to write."""
        return bool(self._pending)

    def flush(self) -> None:
        """Write the buffered notes and prune old views. Notes can be added concurrently."""
        pending, self._pending = self._pending, []
        if not pending:
            return
        epoch = max(row[0] for row in pending)
        with self._store.cached() as connection:
            connection.executemany(
                "INSERT INTO agreement_journal (epoch, view, at_ms, event, members, detail)"
                " VALUES (?, ?, ?, ?, ?, ?)",
                pending,
            )
            connection.execute("DELETE FROM agreement_journal WHERE epoch < ?", (epoch - 1,))
            connection.execute(
                "DELETE FROM agreement_journal"
                " WHERE id <= (SELECT max(id) FROM agreement_journal) - ?",
                (NOTES_KEPT,),
            )

    def entries(self, epoch: int, view: int) -> tuple[JournalEntry, ...]:
        """Return the notes of a view, oldest first."""
        rows = self._store.read(
            "SELECT view, at_ms, event, members, detail FROM agreement_journal"
            " WHERE epoch = ? AND view = ? ORDER BY id",
            (epoch, view),
        )
        return tuple(
            JournalEntry(view, at_ms, event, tuple(members), detail)
            for view, at_ms, event, members, detail in rows
        )

    def last(self) -> tuple[int, int] | None:
        """Return the newest (epoch, view) with a note."""
        rows = self._store.read(
            "SELECT epoch, view FROM agreement_journal ORDER BY epoch DESC, view DESC LIMIT 1"
        )
        return (rows[0][0], rows[0][1]) if rows else None


def _committee(raw: object) -> Committee:
    network, epoch, members, parameters = msgpack.unpackb(raw)
    return Committee(network, epoch, tuple(Member(*member) for member in members), parameters)
