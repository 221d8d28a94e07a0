"""Store the last causes of overdue work, because its next attempt can be hours after a restart."""

from collections.abc import Iterable
from contextlib import suppress
from itertools import islice

from keeper.common.errors import StoreBlockedError
from keeper.common.hashing import keccak
from keeper.common.pending_work import PendingWork
from keeper.common.storage.store import Store

MAX_STORED = 1_000
"""Outsiders can make much work fail, and every change rewrites the table."""
_TABLE = "CREATE TABLE overdue_causes (work BLOB PRIMARY KEY, cause TEXT NOT NULL) WITHOUT ROWID"


def _key(work: PendingWork) -> bytes:
    """Return the identity of some work, which is the same in every process."""
    return keccak(repr((work.name, work.chain, work.id)).encode())


class StoredCauses:
    """The table of causes, in the node's database."""

    def __init__(self, store: Store) -> None:
        self._store = store
        store.table("overdue_causes", 1, _TABLE, added=True)
        self._written: dict[bytes, str] = dict(store.read("SELECT work, cause FROM overdue_causes"))

    def get(self, work: PendingWork) -> str:
        """Return the stored cause of some work, or an empty string."""
        return self._written.get(_key(work), "") if self._written else ""

    def replace(self, causes: Iterable[tuple[PendingWork, str]]) -> None:
        """Store only these causes. The first ones are kept if there are too many."""
        kept = {_key(work): cause for work, cause in islice(causes, MAX_STORED)}
        if kept == self._written:
            return
        with suppress(StoreBlockedError):  # the next call tries again
            with self._store.cached() as rows:
                rows.execute("DELETE FROM overdue_causes")
                rows.executemany("INSERT INTO overdue_causes VALUES (?, ?)", kept.items())
            self._written = kept
