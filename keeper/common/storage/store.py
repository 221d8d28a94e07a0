"""One SQLite database per node: write-ahead log, one writer, explicit durability.

    with store.durable() as rows:  ...     synchronous=FULL: on disk before the block ends
    with store.cached() as rows:   ...     synchronous=NORMAL: power loss may undo the last commits

Votes, the sign lock (which prevents conflicting signatures) and the log of transactions use
`durable`; everything that can be fetched again uses `cached`. Each component creates its own tables
through `Store.table`, with a schema version and the migrations from older versions:

    table("votes", 3, *statements, migrations={(1, 2): change, (2, 3): other})

Every schema version that was ever released must have a migration. Before the first one, the
database is copied to `NAME.before-RELEASE` beside it.
"""

import os
import shutil
import sqlite3
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any, Literal
from urllib.parse import quote

import msgspec
import structlog

from keeper import __version__
from keeper.common.errors import StoreBlockedError, StoreError, StoreVersionError
from keeper.common.storage import disk_reserve

log = structlog.get_logger(__name__)

_SCHEMA_TABLE = (
    "CREATE TABLE IF NOT EXISTS schema (name TEXT PRIMARY KEY, version INTEGER NOT NULL)"
)

WAL_BYTES = 8 << 20
"""The write-ahead log shrinks to this size. Only another program's open read keeps it larger."""

Migrations = Mapping[tuple[int, int], Callable[[sqlite3.Connection], object]]
"""Migrations, keyed by (from version, to version)."""
_SyncLevel = Literal["FULL", "NORMAL"]


class Store:
    """A node's database.

    Invariants: at most one write transaction at a time, from any thread; a transaction that raises
    is rolled back; `durable` blocks return only after an fsync.

    Opening a database runs an integrity check, whose duration grows with its size. A writer skips
    the check after a clean shutdown, so that startup time stays constant. SQLite then detects
    corruption when it reads the affected pages.
    """

    def __init__(self, path: Path | str, *, read_only: bool = False) -> None:
        """Open or create the database.

        Args:
            path: a file, or ":memory:" for tests.
            read_only: open another process's database without ever writing to it.

        Raises:
            StoreBlockedError: the disk is full, or another program is writing.
            StoreError: the file is corrupt or cannot be read.
        """
        self.path = str(path)
        self._lock = threading.RLock()
        self._read_only = read_only
        writes_file = self.path not in ("", ":memory:") and not read_only
        self._reserve = Path(path).with_name(disk_reserve.NAME) if writes_file else None
        self._free_space()
        self._holds_write_lock = False
        self._idle_level: _SyncLevel | None = None
        """The level of the idle transaction that holds the write lock, if there is one."""
        # A clean shutdown removes the WAL file.
        closed_cleanly = not read_only and not Path(f"{self.path}-wal").exists()
        with self._translate_errors():
            self._connection = sqlite3.connect(
                f"file:{quote(self.path)}?mode=ro" if read_only else self.path,
                uri=read_only,
                isolation_level=None,
                check_same_thread=False,
                timeout=5.0,
            )
            if not read_only:
                self._connection.execute("PRAGMA journal_mode=WAL")
                self._connection.execute(f"PRAGMA journal_size_limit={WAL_BYTES}")
                self._connection.execute("PRAGMA foreign_keys=ON")
                self._connection.execute(_SCHEMA_TABLE)
            damage = "ok"
            if not closed_cleanly:
                (damage,) = self._connection.execute("PRAGMA quick_check(1)").fetchone()
        if damage != "ok":
            raise StoreError(
                f"the database is damaged: {damage}",
                where=self.path,
                remedy="restore it from a backup; without the vote log this keeper must not sign",
            )

    def _free_space(self) -> None:
        """Fit the file that reserves space beside the database to the disk's free space."""
        if self._reserve is not None:
            disk_reserve.adjust(self._reserve)

    @contextmanager
    def _translate_errors(self) -> Iterator[None]:
        """Convert SQLite errors to one-line `StoreError`s, except those caused by our own SQL."""
        try:
            yield
        except sqlite3.DatabaseError as error:
            code = getattr(error, "sqlite_errorcode", 0) & 0xFF
            remedy = _TEMPORARY_ERRORS.get(code)
            if remedy is not None:
                raise StoreBlockedError(str(error), where=self.path, remedy=remedy) from error
            if code in _PROGRAMMING_ERRORS:
                raise
            raise StoreError(
                f"cannot use the database: {error}",
                where=self.path,
                remedy="check the disk, or restore the file from a backup",
            ) from error

    @contextmanager
    def decoding(self) -> Iterator[None]:
        """Report a value that cannot be decoded as a `StoreError`. SQLite has no checksums."""
        try:
            yield
        except (ValueError, msgspec.DecodeError) as error:
            raise StoreError(
                f"a record is damaged: {error}", where=self.path, remedy="restore a backup"
            ) from error

    @contextmanager
    def skipping_damage(self) -> Iterator[None]:
        """Log and skip a record that cannot be decoded, if it is only history or a cache."""
        try:
            with self.decoding():
                yield
        except StoreError as error:
            log.warning("record_skipped", file=self.path, error=error.what)

    def decode[T](self, kind: type[T], body: bytes) -> T:
        """Return the MessagePack record of a row, or raise `StoreError`."""
        with self.decoding():
            return msgspec.msgpack.decode(body, type=kind, strict=False)

    def table(
        self,
        name: str,
        version: int,
        *statements: str,
        migrations: Migrations | None = None,
        added: bool = False,
    ) -> None:
        """Create a component's tables, or migrate those of an older release to this version.

        A read-only file is not modified: its tables are migrated in a temporary copy.

        Args:
            name: the name of the component's schema.
            version: the version of the tables that `statements` create.
            statements: SQL that creates the tables if they do not exist.
            migrations: a migration from every released version to a newer one.
            added: an older release's file lacks these tables, which then read as empty.

        Raises:
            StoreError: a newer release wrote the tables, or a read-only file does not have them.
        """
        if self._read_only:
            stored = self.read("SELECT version FROM schema WHERE name = ?", (name,))
            if stored == [(version,)]:
                return
            if not stored and not added:
                raise StoreError(f"there are no tables of {name!r} yet", where=self.path)
            self._continue_in_a_copy()
        with self._transaction("FULL") as connection:
            version_row = connection.execute(
                "SELECT version FROM schema WHERE name = ?", (name,)
            ).fetchone()
            if version_row is None:
                for statement in statements:
                    connection.execute(statement)
                connection.execute("INSERT INTO schema VALUES (?, ?)", (name, version))
            elif version_row[0] != version:
                self._migrate(connection, name, version_row[0], version, migrations or {})

    def _migrate(
        self,
        connection: sqlite3.Connection,
        name: str,
        stored: int,
        version: int,
        steps: Migrations,
    ) -> None:
        while stored != version:
            step = next((step for step in sorted(steps) if step[0] == stored), None)
            if step is None:
                raise StoreVersionError(
                    f"tables of {name!r} have version {stored}, this program knows {version}",
                    where=self.path,
                    remedy="a newer release wrote them: run that one or a later one",
                )
            self.copy_before_migration()
            steps[step](connection)
            stored = step[1]
        connection.execute("UPDATE schema SET version = ? WHERE name = ?", (version, name))

    def copy_before_migration(self) -> None:
        """Copy the committed rows, unless this release has done so or the file is not written.

        Raises:
            StoreBlockedError: the copy cannot be written, so nothing may be migrated.
        """
        target = Path(f"{self.path}.before-{__version__}")
        if self._reserve is None or target.exists():
            return
        partial = target.with_name(f"{target.name}.partial")
        try:
            partial.write_bytes(b"")
            shutil.copymode(self.path, partial)
            # The store's own connection may be in a transaction, in which SQLite cannot copy.
            with closing(sqlite3.connect(self.path)) as source:
                source.execute("VACUUM INTO ?", (str(partial),))
            with partial.open("rb") as file:
                os.fsync(file.fileno())
            partial.rename(target)
        except (OSError, sqlite3.OperationalError) as error:
            with suppress(OSError):
                partial.unlink()
            raise StoreBlockedError(
                f"cannot copy the database before its migration: {error}",
                where=str(target),
                remedy="free as much disk space as the database takes",
            ) from error
        import structlog  # most commands open a database without loading it

        structlog.get_logger(__name__).warning("database_copied", path=str(target))

    def _continue_in_a_copy(self) -> None:
        with self._lock, self._translate_errors():
            copy = sqlite3.connect("", isolation_level=None, check_same_thread=False)
            self._connection.backup(copy)
            self._connection.close()
            self._connection, self._read_only = copy, False

    def hold_write_lock(self) -> None:
        """Hold the write lock until `close`. Other programs can still read.

        A new transaction begins as soon as one ends. An external editor therefore gets a "database
        is locked" error, and this node never has to wait for it.

        Raises:
            StoreBlockedError: another program is writing.
        """
        with self._lock, self._translate_errors():
            self._begin("FULL")
            self._idle_level, self._holds_write_lock = "FULL", True

    @contextmanager
    def durable(self) -> Iterator[sqlite3.Connection]:
        """Open a transaction that is on disk when the block ends."""
        with self._transaction("FULL") as connection:
            yield connection

    @contextmanager
    def cached(self) -> Iterator[sqlite3.Connection]:
        """Open an atomic transaction that a power loss may roll back."""
        with self._transaction("NORMAL") as connection:
            yield connection

    @contextmanager
    def _transaction(self, level: _SyncLevel) -> Iterator[sqlite3.Connection]:
        with self._lock, self._translate_errors():
            self._free_space()
            self._begin(level)
            try:
                yield self._connection
                self._connection.execute("COMMIT")
            except BaseException:
                if self._connection.in_transaction:  # a full disk has already rolled it back
                    self._connection.execute("ROLLBACK")
                raise
            finally:
                if self._holds_write_lock:
                    # If this fails, the next transaction retries and waits.
                    with suppress(sqlite3.OperationalError):
                        self._begin(level)
                        self._idle_level = level

    def _begin(self, level: _SyncLevel) -> None:
        idle_level, self._idle_level = self._idle_level, None
        if idle_level == level:
            return
        if idle_level is not None:
            self._connection.execute("COMMIT")
        self._connection.execute(f"PRAGMA synchronous={level}")
        self._connection.execute("BEGIN IMMEDIATE")

    def read(self, query: str, arguments: tuple[object, ...] = ()) -> list[tuple[Any, ...]]:
        """Return all rows of a query."""
        with self._lock, self._translate_errors():
            return self._connection.execute(query, arguments).fetchall()

    @contextmanager
    def reading(self) -> Iterator[sqlite3.Connection]:
        """Open a block whose queries all see the same data, even while another program writes."""
        with self._lock, self._translate_errors():
            begins = not self._connection.in_transaction
            if begins:
                self._connection.execute("BEGIN")
            try:
                yield self._connection
            finally:
                if begins and self._connection.in_transaction:
                    self._connection.execute("ROLLBACK")

    def version(self) -> tuple[int, int]:
        """Return a value that changes whenever this program or another one writes."""
        with self._lock, self._translate_errors():
            (data_version,) = self._connection.execute("PRAGMA data_version").fetchone()
            return data_version, self._connection.total_changes

    def __del__(self) -> None:
        """Close the connection, which must be closed explicitly."""
        if connection := getattr(self, "_connection", None):  # missing if opening failed
            connection.close()

    def close(self) -> None:
        """Close the database; a second call does nothing."""
        with self._lock:
            self._holds_write_lock = False
            self._connection.close()


_TEMPORARY_ERRORS = {
    sqlite3.SQLITE_FULL: "free some disk space",
    sqlite3.SQLITE_IOERR: "check the disk, and whether it is full",
    sqlite3.SQLITE_BUSY: "stop the program that writes to it: an editor, or another keeper",
}
"""The remedy for each."""
_PROGRAMMING_ERRORS = {0, sqlite3.SQLITE_ERROR, sqlite3.SQLITE_CONSTRAINT, sqlite3.SQLITE_MISUSE}
"""Errors that indicate a bug in this program's SQL, which an operator cannot fix."""
