"""The agreed state in a backup: one final block, its certificate, and the state after it.

    archive, consensus log ─ backup create ─▶ table `backup_state` ─ committee resume ─▶ archive

A restored keeper does not start from this state, because the network may have a newer one. The
bytes are opaque here. `keeper.network.sync.newest_state` verifies them.
"""

import sqlite3

from keeper.common.storage.chunk_store import read_chunks
from keeper.common.storage.store import Store

SCHEMA, _VERSION = "backup_state", 1
_CREATE = (
    "CREATE TABLE IF NOT EXISTS backup_state (epoch INTEGER NOT NULL, view INTEGER NOT NULL,"
    " block BLOB NOT NULL, certificate BLOB NOT NULL, state BLOB NOT NULL)"
)
_SOURCES = {"states", "snapshots", "chunks", "agreement_proposals", "agreement_certificates"}
_FINALIZE = 3
"""The stored kind of a certificate that finalizes. A standalone keeper imports no consensus."""
_NEWEST_CERTIFIED = (
    "SELECT epoch, view, block.raw, certificate.raw, chunk FROM states"
    " CROSS JOIN snapshots USING (view, digest)"
    " JOIN agreement_proposals AS block USING (view, digest)"
    " JOIN agreement_certificates AS certificate USING (epoch, view)"
    " WHERE kind = ? ORDER BY epoch DESC, view DESC LIMIT 1"
)
"""A view that only a descendant has finalized has no certificate, and is passed over."""


def add_newest_state(copy: sqlite3.Connection) -> None:
    """Store the newest certified state of the attached database `home` in its copy.

    The copy keeps a state from an earlier backup if that one is newer.
    """
    tables = {name for (name,) in copy.execute("SELECT name FROM home.sqlite_master")}
    if not tables >= _SOURCES:  # a standalone keeper's, or one of release 0.3.0 or earlier
        return
    newest = copy.execute(_NEWEST_CERTIFIED, (_FINALIZE,)).fetchone()
    if newest is None:
        return
    epoch, view, block, certificate, chunk = newest
    copy.execute(_CREATE)
    copy.execute("INSERT OR IGNORE INTO main.schema VALUES (?, ?)", (SCHEMA, _VERSION))
    copy.execute("DELETE FROM main.backup_state WHERE (epoch, view) <= (?, ?)", (epoch, view))
    if not copy.execute("SELECT 1 FROM main.backup_state").fetchone():
        row = epoch, view, block, certificate, read_chunks(copy, chunk)
        copy.execute("INSERT INTO main.backup_state VALUES (?, ?, ?, ?, ?)", row)


def has_state(database: sqlite3.Connection) -> bool:
    """Return whether the copy of a database holds an agreed state."""
    table = database.execute("SELECT 1 FROM main.sqlite_master WHERE name = ?", (SCHEMA,))
    return bool(table.fetchone() and database.execute("SELECT 1 FROM main.backup_state").fetchone())


class BackupState:
    """Reads the state that came with the backup from which a database was restored."""

    def __init__(self, store: Store) -> None:
        self._store = store
        store.table(SCHEMA, _VERSION, _CREATE, added=True)

    def view(self) -> int | None:
        """Return the state's view, or None without a state."""
        rows = self._store.read("SELECT view FROM backup_state")
        return int(rows[0][0]) if rows else None

    def certified_block(self) -> tuple[bytes, bytes] | None:
        """Return the encoded block and its encoded certificate, or None without a state."""
        rows = self._store.read("SELECT block, certificate FROM backup_state")
        return (rows[0][0], rows[0][1]) if rows else None

    def state(self, start: int, size: int) -> bytes:
        """Return a slice of the state's canonical bytes; empty beyond their end."""
        rows = self._store.read("SELECT substr(state, ?, ?) FROM backup_state", (start + 1, size))
        return bytes(rows[0][0] or b"") if rows else b""
