"""Store the position book on disk, so that a restart does not read every borrower again.

`book.packed` encodes one position. `store.cached()` is a transaction that a power loss may roll
back.
"""

import trio

from keeper.common.storage.store import Store
from keeper.venues.lending.position_book import PositionBook

_PAGE = 10_000
"""Rows loaded between two turns of the event loop."""


class PositionStore:
    """One venue's positions, each with the block at which it last changed.

    `synced` is a final block such that every change up to it is stored, or None.
    """

    def __init__(self, store: Store, venue: str) -> None:
        store.table(
            "venue_positions",
            1,
            "CREATE TABLE venue_positions (venue TEXT, key BLOB, legs BLOB NOT NULL,"
            " block INTEGER NOT NULL, PRIMARY KEY (venue, key)) WITHOUT ROWID",
            "CREATE TABLE venue_synced (venue TEXT PRIMARY KEY, block INTEGER NOT NULL)",
        )
        self._store, self._venue = store, venue
        rows = store.read("SELECT block FROM venue_synced WHERE venue = ?", (venue,))
        self.synced: int | None = rows[0][0] if rows else None

    async def load(self, book: PositionBook) -> None:
        """Put the stored positions into a book."""
        query = "SELECT key, legs FROM venue_positions WHERE venue = ? AND key > ? ORDER BY key"
        after = b""
        while rows := self._store.read(f"{query} LIMIT {_PAGE}", (self._venue, after)):
            book.load(rows)
            after = rows[-1][0]
            await trio.lowlevel.checkpoint()

    def save(self, book: PositionBook, synced: int | None = None) -> None:
        """Write the book's changes and clear them; with `synced`, advance that block too."""
        if not book.changes and synced in (None, self.synced):
            return
        with self._store.cached() as rows:
            rows.executemany(
                "INSERT OR REPLACE INTO venue_positions VALUES (?, ?, ?, ?)",
                [(self._venue, k, book.packed(k), at.number) for k, at in book.changes.items()],
            )
            if synced is not None:
                rows.execute(
                    "INSERT OR REPLACE INTO venue_synced VALUES (?, ?)", (self._venue, synced)
                )
        book.changes.clear()
        self.synced = self.synced if synced is None else synced

    def changed_after(self, block: int) -> list[bytes]:
        """Return the keys that last changed after a block."""
        query = "SELECT key FROM venue_positions WHERE venue = ? AND block > ?"
        return [key for (key,) in self._store.read(query, (self._venue, block))]
