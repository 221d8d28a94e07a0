"""The sign lock: durably bind each view to one digest before a signature share is sent.

The lock keeps a committee member from helping to seal two different roots for one view, even after
a crash.

    acquire(epoch, view, digest)    none yet → write, sync     same → nothing     other → refuse

All views below a moving floor are refused, so the table stays small (as EIP-3076 does for
validators). For a finished epoch only the floor is kept. `next_boot` numbers the signer's process
starts, so that peers can discard the signing nonces of earlier ones. If the database is lost, the
keeper waits until its committee has moved past everything that it may have signed.
"""

import sqlite3
from dataclasses import dataclass
from typing import cast

from keeper.common.errors import StoreError
from keeper.common.storage.store import Store

LOCKS_KEPT = 1024
"""Locks kept below the highest; far more views than a signer works on at once."""


@dataclass(frozen=True, slots=True)
class Locks:
    """An epoch's locks (view → digest), and the floor below which all views are refused."""

    digests: dict[int, bytes]
    floor: int


class SqliteSignLock:
    """The sign lock in the node's database."""

    def __init__(self, store: Store) -> None:
        self._store = store
        store.table(
            "frost_sign_lock",
            1,
            "CREATE TABLE frost_lock (epoch INTEGER NOT NULL, view INTEGER NOT NULL, "
            "digest BLOB NOT NULL, PRIMARY KEY (epoch, view)) WITHOUT ROWID",
            "CREATE TABLE frost_floor (epoch INTEGER PRIMARY KEY, view INTEGER NOT NULL)",
            "CREATE TABLE frost_boot (one INTEGER PRIMARY KEY CHECK (one = 1), boot INTEGER)",
        )

    def acquire(self, epoch: int, view: int, digest: bytes) -> None:
        """Lock a view to a digest; on disk when this returns.

        Raises:
            StoreError: the view is locked to another digest, or below the floor.
        """
        with self._store.durable() as connection:
            row = connection.execute(
                "SELECT digest FROM frost_lock WHERE epoch = ? AND view = ?", (epoch, view)
            ).fetchone()
            if row is not None:
                if bytes(row[0]) != digest:
                    raise StoreError(
                        f"view {view} of epoch {epoch} is locked to another digest",
                        where=self._store.path,
                        remedy="two final blocks in one view: stop, and keep this file as evidence",
                    )
                return
            floor = connection.execute(
                "SELECT view FROM frost_floor WHERE epoch = ?", (epoch,)
            ).fetchone()
            if floor is not None and view < floor[0]:
                raise StoreError(
                    f"view {view} of epoch {epoch} is below the lock's floor {floor[0]}",
                    where=self._store.path,
                    remedy="old views are never signed again; nothing to do",
                )
            connection.execute("INSERT INTO frost_lock VALUES (?, ?, ?)", (epoch, view, digest))
            if view % (LOCKS_KEPT // 4) == 0:
                self._prune(connection, epoch)

    @staticmethod
    def _prune(connection: sqlite3.Connection, epoch: int) -> None:
        highest = connection.execute(
            "SELECT MAX(view) FROM frost_lock WHERE epoch = ?", (epoch,)
        ).fetchone()[0]
        floor = max(0, highest - LOCKS_KEPT)
        connection.execute("DELETE FROM frost_lock WHERE epoch = ? AND view < ?", (epoch, floor))
        connection.execute("INSERT OR REPLACE INTO frost_floor VALUES (?, ?)", (epoch, floor))
        # The previous epoch keeps its locks, because it may still await the seal of its last view.
        previous_epoch = (epoch - 1,)
        connection.execute(
            "INSERT OR REPLACE INTO frost_floor"
            " SELECT epoch, MAX(view) + 1 FROM frost_lock WHERE epoch < ? GROUP BY epoch",
            previous_epoch,
        )
        connection.execute("DELETE FROM frost_lock WHERE epoch < ?", previous_epoch)

    def load(self, epoch: int) -> Locks:
        """Return the locks of an epoch."""
        pairs = self._store.read("SELECT view, digest FROM frost_lock WHERE epoch = ?", (epoch,))
        floor = self._store.read("SELECT view FROM frost_floor WHERE epoch = ?", (epoch,))
        digests = {cast(int, view): bytes(cast(bytes, digest)) for view, digest in pairs}
        return Locks(digests, cast(int, floor[0][0]) if floor else 0)

    def next_boot(self, now: int = 0) -> int:
        """Durably assign this run a number that is at least the unix time `now`.

        Peers reject nonces from a run older than one that they know. After an old backup is
        restored, only the clock yields a number that is new to them.
        """
        with self._store.durable() as connection:
            row = connection.execute("SELECT boot FROM frost_boot").fetchone()
            boot = max(now, (row[0] if row else 0) + 1)
            connection.execute("INSERT OR REPLACE INTO frost_boot VALUES (1, ?)", (boot,))
        return int(boot)
