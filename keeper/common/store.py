"""One SQLite database per node: write-ahead log, one writer, explicit durability.

    with store.durable() as rows:  ...     synchronous=FULL: on disk before the block ends
    with store.cached() as rows:   ...     synchronous=NORMAL: power loss may undo the last

Votes, the sign lock and the execution ledger use `durable`; everything that can be fetched again
uses `cached`. Every room creates its own tables through `Store.table`, with a schema version, and
says how older ones become this one:

    table("agreement", 3, *statements, steps={(1, 2): change, (2, 3): other})

A version that a release has written is never left without a step.
"""

import sqlite3
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Literal
from urllib.parse import quote

from keeper.common import disk_reserve
from keeper.common.errors import StoreBlockedError, StoreError

_META = "CREATE TABLE IF NOT EXISTS schema (name TEXT PRIMARY KEY, version INTEGER NOT NULL)"

Steps = Mapping[tuple[int, int], Callable[[sqlite3.Connection], object]]
"""(from, to) → what changes tables of version `from` into version `to`."""
_Level = Literal["FULL", "NORMAL"]


class Store:
    """A node's database.

    Invariants: at most one write transaction at a time, from any thread; a transaction that raises
    leaves no trace; `durable` blocks return only after an fsync.

    A database is checked whole when it is opened, which takes the longer the more it holds. Who
    opens it to write leaves that out where the last one closed it in order: a start takes as long
    after a year as on the first day. SQLite then finds damage where it reads.
    """

    def __init__(self, path: Path | str, *, read_only: bool = False) -> None:
        """Open or create the database.

        Args:
            path: a file, or ":memory:" for tests.
            read_only: look at another process's database without ever writing to it.

        Raises:
            StoreBlockedError: there is no room, or another program writes to it.
            StoreError: the file is damaged or cannot be read.
        """
        self.path = str(path)
        self._lock = threading.RLock()
        self._read_only = read_only
        self._folder = None if self.path in ("", ":memory:") or read_only else Path(path).parent
        self._make_room()
        self._held = False
        self._standing: _Level | None = None
        """Level of the transaction that keeps others out until the next one, while there is one."""
        in_order = not read_only and not Path(f"{self.path}-wal").exists()  # closing removes it
        with self._plainly():
            self._rows = sqlite3.connect(
                f"file:{quote(self.path)}?mode=ro" if read_only else self.path,
                uri=read_only,
                isolation_level=None,
                check_same_thread=False,
                timeout=5.0,
            )
            if not read_only:
                self._rows.execute("PRAGMA journal_mode=WAL")
                self._rows.execute("PRAGMA foreign_keys=ON")
                self._rows.execute(_META)
            damage = "ok"
            if not in_order:
                (damage,) = self._rows.execute("PRAGMA quick_check(1)").fetchone()
        if damage != "ok":
            raise StoreError(
                f"the database is damaged: {damage}",
                where=self.path,
                remedy="restore it from a backup; without the vote log this keeper must not sign",
            )

    def _make_room(self) -> None:
        if self._folder is not None:
            disk_reserve.make_room(self._folder)

    @contextmanager
    def _plainly(self) -> Iterator[None]:
        """Say in one line what the database could not do."""
        try:
            yield
        except sqlite3.DatabaseError as error:
            code = getattr(error, "sqlite_errorcode", 0) & 0xFF
            remedy = _BLOCKED.get(code)
            if remedy is not None:
                raise StoreBlockedError(str(error), where=self.path, remedy=remedy) from error
            if code in _OURS:
                raise
            raise StoreError(
                f"cannot use the database: {error}",
                where=self.path,
                remedy="check the disk, or restore the file from a backup",
            ) from error

    def table(self, name: str, version: int, *statements: str, steps: Steps | None = None) -> None:
        """Create a room's tables once; bring those of an older release up to this version.

        A file that is only read stays as it is: its older tables are changed in a copy.

        Args:
            name: the room's.
            version: of the tables that `statements` make.
            statements: make the tables where there are none.
            steps: from every version ever released to a newer one.

        Raises:
            StoreError: a newer release wrote them, or a file that is only read has none.
        """
        if self._read_only:
            held = self.read("SELECT version FROM schema WHERE name = ?", (name,))
            if held == [(version,)]:
                return
            if not held:
                raise StoreError(f"there are no tables of {name!r} yet", where=self.path)
            self._continue_in_a_copy()
        with self._transaction("FULL") as rows:
            found = rows.execute("SELECT version FROM schema WHERE name = ?", (name,)).fetchone()
            if found is None:
                for statement in statements:
                    rows.execute(statement)
                rows.execute("INSERT INTO schema VALUES (?, ?)", (name, version))
            elif found[0] != version:
                self._step(rows, name, found[0], version, steps or {})

    def _step(
        self, rows: sqlite3.Connection, name: str, held: int, version: int, steps: Steps
    ) -> None:
        while held != version:
            step = next((step for step in sorted(steps) if step[0] == held), None)
            if step is None:
                raise StoreError(
                    f"tables of {name!r} have version {held}, this program knows {version}",
                    where=self.path,
                    remedy="a newer release wrote them: run that one or a later one",
                )
            steps[step](rows)
            held = step[1]
        rows.execute("UPDATE schema SET version = ? WHERE name = ?", (version, name))

    def _continue_in_a_copy(self) -> None:
        with self._lock, self._plainly():
            copy = sqlite3.connect("", isolation_level=None, check_same_thread=False)
            self._rows.backup(copy)
            self._rows.close()
            self._rows, self._read_only = copy, False

    def hold(self) -> None:
        """Keep other programs from writing until `close`; they may read.

        The next transaction begins as soon as one ends, so an editor is told that the database is
        locked, and this node never has to wait for it.

        Raises:
            StoreBlockedError: another program is writing.
        """
        with self._lock, self._plainly():
            self._begin("FULL")
            self._standing, self._held = "FULL", True

    @contextmanager
    def durable(self) -> Iterator[sqlite3.Connection]:
        """Open a transaction that is on disk when the block ends."""
        with self._transaction("FULL") as rows:
            yield rows

    @contextmanager
    def cached(self) -> Iterator[sqlite3.Connection]:
        """Open a transaction that a power loss may undo, never tear."""
        with self._transaction("NORMAL") as rows:
            yield rows

    @contextmanager
    def _transaction(self, level: _Level) -> Iterator[sqlite3.Connection]:
        with self._lock, self._plainly():
            self._make_room()
            self._begin(level)
            try:
                yield self._rows
                self._rows.execute("COMMIT")
            except BaseException:
                if self._rows.in_transaction:  # a full disk has ended it already
                    self._rows.execute("ROLLBACK")
                raise
            finally:
                if self._held:
                    with suppress(sqlite3.OperationalError):  # the next one tries again, and waits
                        self._begin(level)
                        self._standing = level

    def _begin(self, level: _Level) -> None:
        standing, self._standing = self._standing, None
        if standing == level:
            return
        if standing is not None:
            self._rows.execute("COMMIT")
        self._rows.execute(f"PRAGMA synchronous={level}")
        self._rows.execute("BEGIN IMMEDIATE")

    def read(self, query: str, arguments: tuple[object, ...] = ()) -> list[tuple[Any, ...]]:
        """Return all rows of a query."""
        with self._lock, self._plainly():
            return self._rows.execute(query, arguments).fetchall()

    def version(self) -> tuple[int, int]:
        """Return what is another once anybody has written, this program or another."""
        with self._lock, self._plainly():
            (others,) = self._rows.execute("PRAGMA data_version").fetchone()
            return others, self._rows.total_changes

    def __del__(self) -> None:
        """Close what nobody closed: from Python 3.13 on a connection does not close itself."""
        if rows := getattr(self, "_rows", None):  # none where opening failed
            rows.close()

    def close(self) -> None:
        """Close the database; a second call does nothing."""
        with self._lock:
            self._held = False
            self._rows.close()


_BLOCKED = {
    sqlite3.SQLITE_FULL: "make room on the disk",
    sqlite3.SQLITE_IOERR: "check the disk, and whether it is full",
    sqlite3.SQLITE_BUSY: "stop the program that writes to it: an editor, or a keeper of this home",
}
"""What passes by itself or by the operator's hand, and how."""
_OURS = {0, sqlite3.SQLITE_ERROR, sqlite3.SQLITE_CONSTRAINT, sqlite3.SQLITE_MISUSE}
"""A statement of this program is wrong: nothing an operator could mend."""
