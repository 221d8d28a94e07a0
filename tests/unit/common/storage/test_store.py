"""The database: schema migrations, the write lock and error messages."""

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from keeper import __version__
from keeper.common.condition import State
from keeper.common.errors import StoreBlockedError, StoreError
from keeper.common.storage.store import WAL_BYTES, Store
from keeper.node.monitoring.node_checks import Disk

FIRST = "CREATE TABLE tallies (name TEXT, value INTEGER)"
THIRD = "CREATE TABLE tallies (name TEXT, value INTEGER, unit TEXT, note TEXT)"
STEPS = {
    (1, 2): lambda rows: rows.execute("ALTER TABLE tallies ADD COLUMN unit TEXT"),
    (2, 3): lambda rows: rows.execute("ALTER TABLE tallies ADD COLUMN note TEXT"),
}


def old_file(folder: Path) -> Path:
    with closing(Store(folder / "keeper.db")) as store:
        store.table("tallies", 1, FIRST)
        with store.durable() as rows:
            rows.execute("INSERT INTO tallies VALUES ('a', 1)")
    return folder / "keeper.db"


def test_old_tables_are_migrated_step_by_step_with_their_rows(tmp_path: Path) -> None:
    with closing(Store(old_file(tmp_path))) as store:
        store.table("tallies", 3, THIRD, migrations=STEPS)
        assert store.read("SELECT * FROM tallies") == [("a", 1, None, None)]
    with closing(Store(tmp_path / "keeper.db")) as store:
        store.table("tallies", 3, THIRD)  # nothing is left to do


@pytest.mark.parametrize("is_locked", [False, True])
def test_a_database_is_copied_once_before_it_is_migrated(tmp_path: Path, is_locked: bool) -> None:
    file = old_file(tmp_path)
    file.chmod(0o600)
    for version in (2, 3):
        with closing(Store(file)) as store:
            if is_locked:
                store.hold_write_lock()
            store.table("tallies", version, migrations=STEPS)
    (copy,) = tmp_path.glob("keeper.db.*")
    assert (copy.name, copy.stat().st_mode & 0o777) == (f"keeper.db.before-{__version__}", 0o600)
    with closing(Store(copy)) as store:
        store.table("tallies", 1, FIRST)
        assert store.read("SELECT * FROM tallies") == [("a", 1)]


def test_nothing_is_migrated_without_its_copy(tmp_path: Path) -> None:
    (tmp_path / f"keeper.db.before-{__version__}.partial").mkdir()
    with closing(Store(old_file(tmp_path))) as store:
        with pytest.raises(StoreBlockedError, match="cannot copy"):
            store.table("tallies", 3, THIRD, migrations=STEPS)
        store.table("tallies", 1, FIRST)
        assert store.read("SELECT * FROM tallies") == [("a", 1)]


def test_only_a_migration_of_the_file_makes_a_copy(tmp_path: Path) -> None:
    with closing(Store(old_file(tmp_path))) as store:
        store.table("tallies", 1, FIRST)
    with closing(Store(tmp_path / "keeper.db", read_only=True)) as reader:
        reader.table("tallies", 3, THIRD, migrations=STEPS)
    assert not list(tmp_path.glob("keeper.db.*"))


def test_a_failed_migration_leaves_the_old_tables(tmp_path: Path) -> None:
    steps = STEPS | {(2, 3): lambda rows: rows.execute("ALTER TABLE missing ADD COLUMN x")}
    with closing(Store(old_file(tmp_path))) as store:
        with pytest.raises(sqlite3.OperationalError, match="no such table"):
            store.table("tallies", 3, THIRD, migrations=steps)
        store.table("tallies", 1, FIRST)
        assert store.read("SELECT * FROM tallies") == [("a", 1)]


def test_tables_of_a_newer_release_are_refused(tmp_path: Path) -> None:
    with closing(Store(old_file(tmp_path))) as store:
        store.table("tallies", 3, THIRD, migrations=STEPS)
        with pytest.raises(StoreError, match="a newer release wrote them"):
            store.table("tallies", 2, FIRST, migrations=STEPS)


def test_a_read_only_store_migrates_a_copy_and_leaves_the_file_unchanged(tmp_path: Path) -> None:
    file = old_file(tmp_path)
    before = file.read_bytes()
    with closing(Store(file, read_only=True)) as reader:
        reader.table("tallies", 3, THIRD, migrations=STEPS)
        assert reader.read("SELECT * FROM tallies") == [("a", 1, None, None)]
        with pytest.raises(StoreError, match="no tables of 'others'"):
            Store(file, read_only=True).table("others", 1)
    assert file.read_bytes() == before


def test_other_programs_can_read_but_not_write_a_held_database(tmp_path: Path) -> None:
    with closing(Store(old_file(tmp_path))) as store:
        store.hold_write_lock()
        editor = sqlite3.connect(store.path, timeout=0)
        for level in (store.durable, store.cached, store.durable):
            with level() as rows:
                rows.execute("UPDATE tallies SET value = value + 1")
            assert editor.execute("SELECT value FROM tallies").fetchone()[0] > 1
            with pytest.raises(sqlite3.OperationalError, match="locked"):
                editor.execute("DELETE FROM tallies")
            editor.rollback()
    editor.execute("DELETE FROM tallies")  # the store is closed
    editor.close()


@pytest.mark.slow
def test_the_wal_of_a_held_database_is_checkpointed(tmp_path: Path) -> None:
    with closing(Store(old_file(tmp_path))) as store:
        store.hold_write_lock()
        for number in range(3_000):
            with store.cached() as rows:
                rows.execute("INSERT INTO tallies VALUES (?, 1)", (f"{number:04000}",))
        assert (tmp_path / "keeper.db-wal").stat().st_size < 6_000_000  # 12 MB were written


@pytest.mark.slow
def test_a_wal_that_a_reader_keeps_growing_is_reported_and_shrinks_afterwards(tmp_path):
    def write(count, size):
        for _ in range(count):
            with store.cached() as rows:
                rows.execute("UPDATE tallies SET name = randomblob(?)", (size,))

    def is_reported():
        states = {it.kind: it.state for it in Disk(tmp_path).conditions()}
        return states["database_reader"] is State.BAD

    with closing(Store(old_file(tmp_path))) as store:
        with closing(Store(store.path, read_only=True)) as reader, reader.reading() as rows:
            rows.execute("SELECT * FROM tallies").fetchall()
            write(130, 1 << 20)
            assert is_reported()
        write(3, 10)
        assert not is_reported()
        assert (tmp_path / "keeper.db-wal").stat().st_size <= WAL_BYTES


def test_a_locked_database_raises_a_one_line_error_with_a_remedy(tmp_path: Path) -> None:
    with closing(Store(old_file(tmp_path))) as store:
        store.read("PRAGMA busy_timeout=0")
        with closing(sqlite3.connect(store.path, isolation_level=None)) as editor:
            editor.execute("BEGIN IMMEDIATE")
            with pytest.raises(StoreBlockedError, match=r"^database is locked \(.*\); stop the"):
                store.hold_write_lock()
        store.hold_write_lock()


def test_a_full_disk_raises_and_the_store_recovers_when_space_is_freed(tmp_path: Path) -> None:
    with closing(Store(old_file(tmp_path))) as store:
        store.hold_write_lock()
        pages = store.read("PRAGMA page_count")[0][0]
        store.read(f"PRAGMA max_page_count={pages}")
        with (
            pytest.raises(StoreBlockedError, match=r"is full \(.*\); free some disk"),
            store.durable() as rows,
        ):
            rows.execute("INSERT INTO tallies VALUES (?, 1)", ("x" * 100_000,))
        store.read("PRAGMA max_page_count=1000000")
        with store.durable() as rows:
            rows.execute("INSERT INTO tallies VALUES (?, 1)", ("x" * 100_000,))
        assert store.read("SELECT COUNT(*) FROM tallies") == [(2,)]


def test_version_changes_after_a_write_by_any_connection(tmp_path: Path) -> None:
    with closing(Store(old_file(tmp_path))) as store, closing(Store(store.path)) as other:
        seen = {store.version()}
        assert store.read("SELECT count(*) FROM tallies")
        assert {store.version()} == seen
        for writer in (store, other, store):
            with writer.cached() as rows:
                rows.execute("UPDATE tallies SET value = value + 1")
            assert store.version() not in seen
            seen.add(store.version())


def test_integrity_is_checked_at_startup_unless_the_last_shutdown_was_clean(tmp_path: Path) -> None:
    path = tmp_path / "node.db"
    with closing(Store(path)) as store:
        store.table("notes", 1, "CREATE TABLE notes (text TEXT)")
        with store.durable() as rows:
            rows.execute("INSERT INTO notes VALUES (?)", ("x" * 100,))
    raw = bytearray(path.read_bytes())
    page = raw.index(b"x" * 100) // 4096 * 4096
    raw[page : page + 8] = bytes(8)
    path.write_bytes(raw)
    with (
        closing(Store(path)) as store,
        pytest.raises(StoreError, match="malformed"),
    ):
        store.read("SELECT text FROM notes")
    with pytest.raises(StoreError, match="is damaged"):
        Store(path, read_only=True)
    Path(f"{path}-wal").touch()  # left behind by a killed process
    with pytest.raises(StoreError, match="is damaged"):
        Store(path)


def test_tables_that_an_older_release_lacks_read_as_empty_and_change_nothing(tmp_path):
    path = tmp_path / "old.db"
    old = Store(path)
    old.table("old", 1, "CREATE TABLE old (a INTEGER)")
    old.close()
    before = path.read_bytes()
    reader = Store(path, read_only=True)
    reader.table("new", 1, "CREATE TABLE new (a INTEGER)", added=True)
    assert reader.read("SELECT a FROM new") == []
    reader.close()
    assert path.read_bytes() == before
