"""The database: steps between versions, who may write, and what is said when it cannot be used."""

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from keeper.common.errors import StoreBlockedError, StoreError
from keeper.common.store import Store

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


def test_old_tables_are_brought_up_step_by_step_with_what_they_hold(tmp_path: Path) -> None:
    with closing(Store(old_file(tmp_path))) as store:
        store.table("tallies", 3, THIRD, steps=STEPS)
        assert store.read("SELECT * FROM tallies") == [("a", 1, None, None)]
    with closing(Store(tmp_path / "keeper.db")) as store:
        store.table("tallies", 3, THIRD)  # nothing is left to do


def test_a_step_that_fails_leaves_the_old_tables(tmp_path: Path) -> None:
    steps = STEPS | {(2, 3): lambda rows: rows.execute("ALTER TABLE missing ADD COLUMN x")}
    with closing(Store(old_file(tmp_path))) as store:
        with pytest.raises(sqlite3.OperationalError, match="no such table"):
            store.table("tallies", 3, THIRD, steps=steps)
        store.table("tallies", 1, FIRST)
        assert store.read("SELECT * FROM tallies") == [("a", 1)]


def test_tables_of_a_newer_release_are_refused(tmp_path: Path) -> None:
    with closing(Store(old_file(tmp_path))) as store:
        store.table("tallies", 3, THIRD, steps=STEPS)
        with pytest.raises(StoreError, match="a newer release wrote them"):
            store.table("tallies", 2, FIRST, steps=STEPS)


def test_a_reader_sees_old_tables_as_new_ones_and_leaves_the_file_alone(tmp_path: Path) -> None:
    file = old_file(tmp_path)
    before = file.read_bytes()
    with closing(Store(file, read_only=True)) as reader:
        reader.table("tallies", 3, THIRD, steps=STEPS)
        assert reader.read("SELECT * FROM tallies") == [("a", 1, None, None)]
        with pytest.raises(StoreError, match="no tables of 'others'"):
            Store(file, read_only=True).table("others", 1)
    assert file.read_bytes() == before


def test_a_held_database_is_read_by_others_and_written_by_none(tmp_path: Path) -> None:
    with closing(Store(old_file(tmp_path))) as store:
        store.hold()
        editor = sqlite3.connect(store.path, timeout=0)
        for level in (store.durable, store.cached, store.durable):
            with level() as rows:
                rows.execute("UPDATE tallies SET value = value + 1")
            assert editor.execute("SELECT value FROM tallies").fetchone()[0] > 1
            with pytest.raises(sqlite3.OperationalError, match="locked"):
                editor.execute("DELETE FROM tallies")
            editor.rollback()
    editor.execute("DELETE FROM tallies")  # its keeper is gone
    editor.close()


def test_the_log_of_a_held_database_is_folded_into_it(tmp_path: Path) -> None:
    with closing(Store(old_file(tmp_path))) as store:
        store.hold()
        for number in range(3_000):
            with store.cached() as rows:
                rows.execute("INSERT INTO tallies VALUES (?, 1)", (f"{number:04000}",))
        assert (tmp_path / "keeper.db-wal").stat().st_size < 6_000_000  # 12 MB were written


def test_a_locked_database_is_one_line_with_a_remedy(tmp_path: Path) -> None:
    with closing(Store(old_file(tmp_path))) as store:
        store.read("PRAGMA busy_timeout=0")
        with closing(sqlite3.connect(store.path, isolation_level=None)) as editor:
            editor.execute("BEGIN IMMEDIATE")
            with pytest.raises(StoreBlockedError, match=r"^database is locked; at .*; stop the"):
                store.hold()
        store.hold()


def test_a_full_disk_is_one_line_and_the_store_goes_on_with_room_again(tmp_path: Path) -> None:
    with closing(Store(old_file(tmp_path))) as store:
        store.hold()
        pages = store.read("PRAGMA page_count")[0][0]
        store.read(f"PRAGMA max_page_count={pages}")
        with (
            pytest.raises(StoreBlockedError, match=r"is full; .*free some disk"),
            store.durable() as rows,
        ):
            rows.execute("INSERT INTO tallies VALUES (?, 1)", ("x" * 100_000,))
        store.read("PRAGMA max_page_count=1000000")
        with store.durable() as rows:
            rows.execute("INSERT INTO tallies VALUES (?, 1)", ("x" * 100_000,))
        assert store.read("SELECT COUNT(*) FROM tallies") == [(2,)]


def test_a_store_tells_when_anybody_has_written(tmp_path: Path) -> None:
    with closing(Store(old_file(tmp_path))) as store, closing(Store(store.path)) as other:
        seen = {store.version()}
        assert store.read("SELECT count(*) FROM tallies")
        assert {store.version()} == seen
        for one in (store, other, store):
            with one.cached() as rows:
                rows.execute("UPDATE tallies SET value = value + 1")
            assert store.version() not in seen
            seen.add(store.version())


def test_damage_is_found_at_the_start_unless_the_last_stop_was_in_order(tmp_path: Path) -> None:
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
    Path(f"{path}-wal").touch()  # what a process leaves that was killed
    with pytest.raises(StoreError, match="is damaged"):
        Store(path)
