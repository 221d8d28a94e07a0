"""Back up a keeper into one file, and restore it without ever voting twice.

    HOME ─▶ settings, encrypted keys, policies' code and pauses ──┐
         └▶ databases, without votes and what can be refetched ───┴─▶ FILE ─▶ new HOME

A backup contains only files that `home_files.py` declares, so it never contains the password.
`backup_file.py` encrypts it.

A backup is older than the keeper's last vote. It therefore holds no votes, and a restored home is
marked (`earlier_home.py`). Transactions, bridge messages in transit, earnings and peers' addresses
are kept, and so is the newest certified state (`backup_state.py`).
"""

import gzip
import os
import shutil
import sqlite3
import tarfile
import tempfile
import zlib
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from fnmatch import fnmatch
from itertools import takewhile
from pathlib import Path
from typing import IO, cast

from keeper.common.errors import ConfigError
from keeper.common.storage.store import Store
from keeper.common.text import printable
from keeper.node import backup_file
from keeper.node.backed_up import mark_backed_up, records_in
from keeper.node.backup_state import BackupState, add_newest_state, has_state
from keeper.node.earlier_home import RESTORED_FILE, mark_restored
from keeper.settings import config
from keeper.settings.home_files import Backup, backup_of
from keeper.transactions.bitcoin_lock import SIGNED_MARKER_FILE

EXCLUDED_SCHEMAS = {
    "agreement": ("agreement_*",),
    "agreement_journal": ("agreement_*",),
    "frost_sign_lock": ("frost_*",),
    "coin_lock": ("coin_lock*", "coin_payment"),
    "snapshots": (
        *("snapshots", "decided", "states", "pending_blocks", "chunks"),
        *("newest_book", "kept_states"),  # in a home that an earlier release ran last
    ),
    "ledger_bases": ("ledger_bases",),
    "index": ("index_*",),
    "peer_score": ("peer_score",),
}
"""Schema name → its tables, for data that is not backed up: consensus votes ("agreement"), records
of signed payments ("lock"), and data that chains and peers can supply again.
"""
SETTINGS_FILE = "keeper.toml"
_UNPACKED_SETTINGS_FILE = "keeper.toml.part"
MAX_FILE_BYTES = 256 << 20
"""Size limit of a file other than a database. A policy's model may be this large."""
MAX_TOTAL_BYTES = 32 << 30
"""Size limit of the unpacked backup."""
MAX_FILE_COUNT = 100_000
"""Maximum files in a backup. Each epoch adds four."""
MAX_FOLDER_DEPTH = 64
_MAX_HEADER_BYTES = 64 << 10
_SQLITE_MAGIC = b"SQLite format 3\0"


def save(home: Path, target: Path) -> int:
    """Write the backup of a home, whose keeper may be running, and return its size in bytes.

    Raises:
        ConfigError: the target exists or cannot be written, or there is no keeper's home.
        KeyFileError: the home has no public key yet, and its keys cannot be opened.
    """
    settings = config.load(home)
    if target.exists():
        raise ConfigError(
            "the file already exists", where=str(target), remedy="choose another name"
        )
    records = records_in(home / "keys")  # a ceremony may end while the files are copied
    is_restorable = False
    target.touch(mode=0o600)
    try:
        with (
            backup_file.create(target, settings) as file_stream,
            tarfile.open(fileobj=file_stream, mode="w|gz", dereference=True) as archive,
            tempfile.TemporaryDirectory() as scratch,
        ):
            for name in _entries(home):
                if backup_of(name) is Backup.COPY:
                    for file in _files(home, name):
                        archive.add(home / file, file, recursive=False)
                elif backup_of(name) is Backup.DATABASE:
                    _copy_database(home / name, Path(scratch, name))
                    is_restorable |= _has_state(Path(scratch, name))
                    archive.add(Path(scratch, name), name)
    except BaseException as error:
        target.unlink()  # a partial backup would be mistaken for a complete one
        if isinstance(error, sqlite3.Error | OSError) and not getattr(error, "filename", None):
            raise ConfigError(
                f"cannot write the backup: {printable(str(error))}",
                where=str(target),
                remedy=f"free some space there and in {tempfile.gettempdir()}",
            ) from error
        raise
    if is_restorable:
        mark_backed_up(home / "keys", records)
    return target.stat().st_size


def not_backed_up(home: Path) -> list[str]:
    """Return the files and folders of a home that the operator must back up separately."""
    names = (name for name in _entries(home) if backup_of(name) in (None, Backup.SEPARATE))
    return [printable(name) for name in names if name != "keys"]


def _files(home: Path, name: str) -> Iterator[str]:
    """Yield a file, or the files to copy from a folder. Links within a folder are not followed."""
    if not (home / name).is_dir():
        yield name
    for folder, _, names in os.walk(home / name):
        for path in (Path(folder, one) for one in sorted(names)):
            file = path.relative_to(home).as_posix()
            if backup_of(file) is Backup.COPY and path.is_file() and not path.is_symlink():
                yield file


def _entries(home: Path) -> Iterator[str]:
    for folder in (home, home / "keys"):
        for path in sorted(folder.iterdir() if folder.is_dir() else ()):
            yield path.relative_to(home).as_posix()


def _matches(name: str, patterns: tuple[str, ...]) -> bool:
    return any(fnmatch(name, pattern) for pattern in patterns)


def _copy_database(source: Path, target: Path) -> None:
    """Copy a consistent snapshot of a database, without the tables in `EXCLUDED_SCHEMAS`."""
    with closing(sqlite3.connect(target, isolation_level=None, uri=True)) as copy:
        copy.execute("ATTACH ? AS home", (f"{source.resolve().as_uri()}?mode=ro",))
        copy.execute("BEGIN")
        parts = copy.execute(
            "SELECT type, name, tbl_name, sql FROM home.sqlite_master WHERE sql IS NOT NULL"
            " ORDER BY type = 'index'"
        ).fetchall()
        for kind, name, table, statement in parts:
            if any(_matches(table, tables) for tables in EXCLUDED_SCHEMAS.values()):
                continue
            copy.execute(statement)
            if kind == "table":
                copy.execute(f'INSERT INTO main."{name}" SELECT * FROM home."{name}"')  # noqa: S608 its own names
        copy.executemany("DELETE FROM main.schema WHERE name = ?", [(r,) for r in EXCLUDED_SCHEMAS])
        add_newest_state(copy)
        copy.execute("COMMIT")


def _has_state(database: Path) -> bool:
    uri = f"{database.resolve().as_uri()}?mode=ro"
    with suppress(sqlite3.Error), closing(sqlite3.connect(uri, uri=True)) as copy:
        return has_state(copy)
    return False


def restore(source: Path, home: Path, password: Callable[[], str]) -> None:
    """Create a home from a backup. If that fails, everything that was written is removed.

    `password` is called once, if the backup is encrypted.

    Raises:
        ConfigError: the home is not empty, or the file is damaged, too large or not a backup.
        KeyFileError: the password is wrong.
    """
    if home.exists() and (not home.is_dir() or _contents(home)):
        raise ConfigError("the home is not empty", where=str(home), remedy="choose another one")
    created = [folder for folder in (home, *home.parents) if not folder.exists()]
    try:
        home.mkdir(parents=True, exist_ok=True, mode=0o700)
        # The markers come first and the settings last, so that a killed restore cannot vote.
        mark_restored(home / "keys")
        with backup_file.open_archive(source, password) as archive:
            _unpack(archive, home)
        if _has_state(home / "keeper.db"):
            mark_backed_up(home / "keys", records_in(home / "keys"))
        (home / _UNPACKED_SETTINGS_FILE).rename(home / SETTINGS_FILE)
    except BaseException as error:
        for path in _contents(home) if home.is_dir() else ():
            shutil.rmtree(path) if path.is_dir() else path.unlink()
        for folder in created:
            with suppress(OSError):
                folder.rmdir()
        if isinstance(error, OSError | EOFError | ValueError | tarfile.TarError | zlib.error):
            reason = printable(str(error))
            raise ConfigError(f"cannot read the backup: {reason}", where=str(source)) from error
        raise


def state_note(home: Path) -> str:
    """Say whether a restored home of a network has an agreed state. It is empty for other homes."""
    if not (home / "network.json").exists():
        return ""
    view = None
    if (home / "keeper.db").exists():
        with closing(Store(home / "keeper.db", read_only=True)) as store:
            view = BackupState(store).view()
    if view is not None:
        return f"The backup holds the agreed state of view {view:,}."
    return (
        "WARNING: this backup holds no agreed state. If no keeper has one, the network halts for"
        " good. Keep the old home, without starting it, until this keeper has a final view."
    )


def _contents(home: Path) -> list[Path]:
    """Return the entries of a directory, except the one that a new file system has."""
    return [path for path in home.iterdir() if path.name != "lost+found"]


class _LimitedStream:
    """A stream that refuses to go past a limit. tarfile reads headers of any size into memory."""

    def __init__(self, file: gzip.GzipFile) -> None:
        self._file, self.remaining = file, _MAX_HEADER_BYTES

    def read(self, size: int) -> bytes:
        if self.remaining < 0:
            raise ValueError(
                f"it has a header or trailer of more than {_MAX_HEADER_BYTES >> 10} KiB"
            )
        data = self._file.read(size)
        self.remaining -= len(data)
        return data


def _unpack(source: IO[bytes], home: Path) -> None:
    total = 0
    with gzip.open(source) as compressed:
        stream = _LimitedStream(compressed)
        with tarfile.open(fileobj=cast(IO[bytes], stream), mode="r|") as archive:
            for count, member in enumerate(archive, 1):
                total += member.size
                _check(member, count, total)
                stream.remaining = member.size + _MAX_HEADER_BYTES
                if member.name in (f"keys/{RESTORED_FILE}", f"keys/{SIGNED_MARKER_FILE}"):
                    continue  # markers of an earlier restore; the new ones replace them
                file = archive.extractfile(member)
                assert file is not None, "only plain files pass the check"
                if _is_database(member.name):
                    _write_database(home / member.name, file)
                elif member.name == SETTINGS_FILE:
                    _write(home / _UNPACKED_SETTINGS_FILE, file)
                else:
                    _write(home / member.name, file)
        while stream.read(_MAX_HEADER_BYTES):  # gzip verifies its checksum at the end of the file
            pass
    if not (home / _UNPACKED_SETTINGS_FILE).exists():
        raise ValueError(f"this is not a keeper backup: it has no {SETTINGS_FILE}")


def _check(member: tarfile.TarInfo, count: int, total: int) -> None:
    """Refuse a tar entry that is not a plain file of a home, or that exceeds a limit."""
    folder, _, name = member.name.rpartition("/")
    is_known_folder = folder in ("", "keys") or backup_of(folder) is Backup.COPY
    is_regular_file = member.isfile() and not member.issparse() and member.size >= 0
    inside = is_known_folder and {"", ".", ".."}.isdisjoint(member.name.split("/"))
    if not (is_regular_file and inside):
        raise ValueError(f"this is not a keeper backup: it contains {member.name[:80]}")
    if member.name.count("/") > MAX_FOLDER_DEPTH:
        raise ValueError(f"its folders are nested more than {MAX_FOLDER_DEPTH} deep")
    if member.size > MAX_FILE_BYTES and not _is_database(member.name):
        raise ValueError(f"{name} is larger than {MAX_FILE_BYTES >> 20} MiB")
    if total > MAX_TOTAL_BYTES or count > MAX_FILE_COUNT:
        raise ValueError(
            f"it holds more than {MAX_TOTAL_BYTES >> 30} GiB or {MAX_FILE_COUNT:,} files"
        )


def _is_database(name: str) -> bool:
    return "/" not in name and name.endswith(".db")


def _write_database(path: Path, file: IO[bytes]) -> None:
    if file.read(len(_SQLITE_MAGIC)) != _SQLITE_MAGIC:
        raise ValueError(f"{path.name} is not an SQLite database")
    _write(path, file, _SQLITE_MAGIC)
    try:
        with closing(sqlite3.connect(path)) as database:
            (verdict,) = database.execute("PRAGMA quick_check(1)").fetchone()
    except sqlite3.Error as error:
        verdict = str(error)
    if verdict != "ok":
        raise ValueError(f"{path.name} is damaged: {verdict}")


def _write(path: Path, file: IO[bytes], start: bytes = b"") -> None:
    """Write a new file that only its owner can read: `start`, then the rest of `file`."""
    for folder in reversed(list(takewhile(lambda one: not one.exists(), path.parents))):
        folder.mkdir(mode=0o700)
    with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as target:
        target.write(start)
        shutil.copyfileobj(file, target)
