"""A keeper in one file, and a home made of it that can never vote twice.

    HOME ─▶ settings, network.json, keys ─────────────────────────┐
         └▶ keeper.db ─ without votes, locks and what peers have ─┴─▶ FILE.tar.gz ─▶ new HOME

A backup is older than the last vote, so a home made of it must not rely on what it remembers of
votes: it remembers none, and says so (`keys/restored`). Such a member first watches until nobody
can hold a vote of its former self that it would contradict. Of payments of coins it signs none that
spends a coin of before (`keys/coins.signed`). Transactions, messages on their way, what was earned:
all that is its own alone is kept. The password is not: keep it elsewhere.
"""

import gzip
import os
import shutil
import sqlite3
import tarfile
import tempfile
import time
import zlib
from collections.abc import Iterator
from contextlib import closing
from fnmatch import fnmatch
from io import BytesIO
from pathlib import Path
from typing import IO

from keeper.common.errors import ConfigError
from keeper.settings import config
from keeper.transactions.bitcoin_lock import MARKER

RESTORED = "restored"
"""File beside the keys: the unix time at which the home was made of a backup."""
FORGOTTEN = {
    "agreement": ("agreement_*",),
    "agreement_journal": ("agreement_*",),
    "frost_sign_lock": ("frost_*",),
    "coin_lock": ("coin_lock*", "coin_payment"),
    "snapshots": ("snapshots", "newest_book", "decided", "kept_states"),
    "index": ("index_*",),
    "peer_score": ("peer_score",),
}
"""Rooms that stay behind, and their tables: votes, and what chains and peers hold anyway."""
MOST_FILE = 64 * 2**20
"""Of a file in a backup, but the database: keys and settings are a few kilobytes."""
LEFT = ("*.db", "*.db-*", "*.tar.gz", "keeper.lock", "keeper.log", "tick", RESTORED, ".*")
"""Files of a home that are not copied as they stand, earlier backups among them."""


def save(home: Path, target: Path) -> int:
    """Write the backup of a home, which may be running; return its size in bytes.

    Raises:
        ConfigError: the file is there already, or the home is none.
    """
    settings = config.load(home)
    if target.exists():
        raise ConfigError("this file is there already", where=str(target), remedy="name another")
    target.touch(mode=0o600)
    try:
        with tarfile.open(target, "w:gz") as archive, tempfile.TemporaryDirectory() as scratch:
            for path in _files(home, settings.password_file):
                archive.add(path, path.relative_to(home).as_posix(), recursive=False)
            for database in sorted(home.glob("*.db")):
                copy = Path(scratch, database.name)
                _copy_database(database, copy)
                archive.add(copy, database.name)
    except BaseException:
        target.unlink()  # half of a backup would pass for one
        raise
    return target.stat().st_size


def _files(home: Path, password: Path | None) -> Iterator[Path]:
    secret = password.resolve() if password is not None else None
    for folder in (home, home / "keys"):
        for path in sorted(folder.iterdir() if folder.is_dir() else ()):
            small = path.is_file() and path.stat().st_size <= MOST_FILE
            left = any(fnmatch(path.name, pattern) for pattern in LEFT)
            if small and not left and path.resolve() != secret:
                yield path


def _copy_database(source: Path, target: Path) -> None:
    """Copy a database as it is at one moment, without what must stay behind."""
    with closing(sqlite3.connect(target, isolation_level=None, uri=True)) as copy:
        copy.execute("ATTACH ? AS home", (f"{source.resolve().as_uri()}?mode=ro",))
        copy.execute("BEGIN")
        parts = copy.execute(
            "SELECT type, name, tbl_name, sql FROM home.sqlite_master WHERE sql IS NOT NULL"
            " ORDER BY type = 'index'"
        ).fetchall()
        for kind, name, table, statement in parts:
            if any(fnmatch(table, one) for room in FORGOTTEN.values() for one in room):
                continue
            copy.execute(statement)
            if kind == "table":
                copy.execute(f'INSERT INTO main."{name}" SELECT * FROM home."{name}"')  # noqa: S608 its own names
        copy.executemany("DELETE FROM main.schema WHERE name = ?", [(r,) for r in FORGOTTEN])
        copy.execute("COMMIT")


def restore(source: Path, home: Path) -> None:
    """Make a home of a backup.

    Raises:
        ConfigError: the home is not empty, or the file is no backup.
    """
    if home.exists() and (not home.is_dir() or any(home.iterdir())):
        raise ConfigError("the home is not empty", where=str(home), remedy="choose another one")
    try:
        with gzip.open(source) as whole:  # its sum stands at the end, where tarfile stops
            while whole.read(1 << 20):
                pass
        with tarfile.open(source, "r:gz") as archive:
            members = archive.getmembers()
            names = {member.name for member in members}
            if "keeper.toml" not in names or not all(map(_belongs, members)):
                raise ConfigError("this is no backup of a keeper", where=str(source))
            home.mkdir(parents=True, exist_ok=True, mode=0o700)
            # first, so that a home which is only half made knows it too
            _write(home / "keys" / RESTORED, BytesIO(f"{int(time.time())}\n".encode()))
            _write(home / "keys" / MARKER, BytesIO(b"these keys may have signed payments\n"))
            for member in members:
                if member.name in (f"keys/{RESTORED}", f"keys/{MARKER}"):
                    continue  # when the saved home itself was made of a backup: that is long ago
                file = archive.extractfile(member)
                assert file is not None, "only plain files belong to a backup"
                _write(home / member.name, file)
    except (OSError, EOFError, tarfile.TarError, zlib.error) as error:
        raise ConfigError(f"cannot read the backup: {error}", where=str(source)) from error


def _belongs(member: tarfile.TarInfo) -> bool:
    """Return whether a member is a plain file of a home, and nowhere else."""
    folder, _, name = member.name.rpartition("/")
    plain = member.isfile() and folder in ("", "keys") and name not in ("", ".", "..")
    return plain and (member.size <= MOST_FILE or name.endswith(".db"))


def _write(path: Path, file: IO[bytes]) -> None:
    """Write a file that only its owner can read."""
    path.parent.mkdir(exist_ok=True, mode=0o700)
    with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as target:
        shutil.copyfileobj(file, target)
