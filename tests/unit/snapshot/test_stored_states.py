"""States share their chunks on disk, survive any failed write, and migrate from every release."""

import lzma
import sqlite3
from contextlib import closing, suppress
from dataclasses import replace
from hashlib import sha256
from itertools import count
from pathlib import Path

import msgspec
import pytest

from keeper.common.errors import StoreError
from keeper.common.storage.store import Store
from keeper.contracts.records import ledger
from keeper.contracts.records.positions import LEDGER_STATE
from keeper.snapshot.archive import STATE_VIEWS, Archive
from keeper.snapshot.competition.duty_state import StandbyState
from keeper.snapshot.competition.state import AwardState
from keeper.snapshot.header import DECISIONS_CODEC, HEADER_CODEC
from keeper.snapshot.state import SnapshotState
from tests.support.models.large_states import after_deposit, large_state, name, snapshot_of
from tests.support.shared_data import FORMAT_1


def finalize(archive: Archive, view: int, state: SnapshotState) -> None:
    snapshot = snapshot_of(view, state)
    archive.save_state(name("block", view), snapshot)
    archive.add(name("block", view), snapshot, 0)


def stored_bytes(store: Store) -> int:
    return store.read("SELECT total(length(content)) FROM chunks")[0][0]


@pytest.mark.slow
def test_a_deposit_stores_a_small_part_of_the_state() -> None:
    store, state = Store(":memory:"), large_state(5_000)
    finalize(Archive(store), 1, state)
    whole = stored_bytes(store)
    for view in range(2, 12):
        finalize(Archive(store), view, state := after_deposit(state, view))  # after a restart
    assert stored_bytes(store) - whole < 10 * whole / 100
    assert Archive(store).newest_state() == (11, state)


def test_old_states_and_those_of_failed_blocks_are_deleted() -> None:
    store, small = Store(":memory:"), large_state(3)
    archive = Archive(store)
    finalize(archive, 1, large_state(300))
    archive.save_state(b"failed", snapshot_of(2, large_state(301)))
    archive.save_state(b"evicted", snapshot_of(10**6, large_state(302)))
    archive.delete_state(b"evicted")
    archive.delete_state(name("block", 1))
    assert archive.newest_state() == (1, large_state(300))
    for view in range(2, STATE_VIEWS + 2):
        assert archive.block_of(1) is not None
        finalize(archive, view, small)
    assert (archive.block_of(1), archive.pending_states()) == (None, [])
    assert stored_bytes(store) < len(small.encode()) + 50


def fail_at_write(store: Store, number: int) -> None:
    """Abort the transaction of a write to any table, counted from now."""
    writes = count()
    with store.cached() as rows:
        rows.create_function("fails", 0, lambda: next(writes) == number)
        tables = rows.execute("SELECT name FROM sqlite_master WHERE type = 'table'").fetchall()
        for (table,) in tables:
            for event in ("INSERT", "UPDATE", "DELETE"):
                rows.execute(
                    f"CREATE TEMP TRIGGER fail_{table}_{event} BEFORE {event} ON {table}"
                    " WHEN fails() BEGIN SELECT RAISE(ABORT, 'failed'); END"
                )


@pytest.mark.slow
@pytest.mark.parametrize("restarts", [False, True])
def test_a_failure_at_any_write_leaves_a_whole_state(restarts: bool) -> None:
    first, view = large_state(60), STATE_VIEWS + 1  # the second view also deletes the first state
    second, sizes = after_deposit(first, 1), set()
    for number in count():
        store = Store(":memory:")
        archive = Archive(store)
        finalize(archive, 1, first)
        fail_at_write(store, number)
        with suppress(sqlite3.IntegrityError):
            finalize(archive, view, second)
            break
        archive = Archive(store) if restarts else archive
        assert archive.state()[1].state == first
        assert [pending.state for _, pending in archive.pending_states()] in ([], [second])
        finalize(archive, view, second)
        assert Archive(store).state()[1].state == second
        sizes.add(stored_bytes(store))
    assert number > 10
    assert sizes == {stored_bytes(store)}


def test_a_reader_sees_one_version_while_the_keeper_writes(tmp_path: Path) -> None:
    archive = Archive(Store(tmp_path / "keeper.db"))
    finalize(archive, 1, large_state(300))
    reader = Store(tmp_path / "keeper.db", read_only=True)
    with reader.reading():
        old = Archive(reader)
        finalize(archive, STATE_VIEWS + 1, large_state(3))
        assert old.newest_state() == (1, large_state(300))
    assert old.newest_state() == (STATE_VIEWS + 1, large_state(3))


def test_a_lost_chunk_is_reported_as_damage() -> None:
    store = Store(":memory:")
    finalize(Archive(store), 1, large_state(300))
    with store.cached() as rows:
        rows.execute("DELETE FROM chunks WHERE number = 2")
    with pytest.raises(StoreError, match="damaged"):
        Archive(store).state()


@pytest.mark.slow
@pytest.mark.parametrize("home", ["home1", "home4"])
def test_the_state_of_the_first_release_is_migrated(home: str, tmp_path: Path) -> None:
    file = tmp_path / "keeper.db"
    file.write_bytes(lzma.decompress((FORMAT_1 / home / "keeper.db.xz").read_bytes()))
    with closing(sqlite3.connect(file)) as rows:
        (raw,) = rows.execute("SELECT book FROM newest_book").fetchone()
    for read_only in (True, False, True):
        assert Archive(Store(file, read_only=read_only)).state()[1].state.encode() == raw


VERSION_3 = (
    "CREATE TABLE snapshots (view INTEGER PRIMARY KEY, digest, header, decisions, root, seal,"
    " final_ms, sealed_ms)",
    "CREATE TABLE decided (leaf, view, PRIMARY KEY (leaf, view))",
    "CREATE TABLE newest_book (one INTEGER PRIMARY KEY, view, book)",
    "CREATE TABLE kept_states (digest PRIMARY KEY, view, header, decisions, root, book)",
    "CREATE TABLE ledger_bases (id PRIMARY KEY, ledger)",
)


@pytest.mark.parametrize("roster", [b"", b"duties"])
def test_states_that_were_stored_as_differences_are_migrated(roster: bytes, tmp_path: Path) -> None:
    def state(ledger_state: ledger.LossLedger, duties: bytes) -> SnapshotState:
        auctions = AwardState(standby=StandbyState(encoded_roster=duties, last_view_s=7))
        rules = {LEDGER_STATE: ledger_state.encode(), "award": auctions.encode()}
        return replace(large_state(50), rules=rules)

    old = ledger.decode(large_state(50).rules[LEDGER_STATE])
    (gone, amount), (changed, _), *_ = old.settled.items()
    changes = ((gone, -amount), (changed, 5), ((*gone[:2], bytes(32)), -9))
    base = msgspec.msgpack.encode([old.encode(), roster])
    stored = b"\0" + sha256(base).digest() + state(ledger.LossLedger().book(changes), b"").encode()
    final, pending = (
        snapshot_of(4, state(old.book(changes), roster)),
        snapshot_of(5, large_state(3)),
    )
    store, none = Store(tmp_path / "keeper.db"), DECISIONS_CODEC.encode(())
    store.table("snapshots", 3, *VERSION_3)
    with store.cached() as rows:
        rows.execute("INSERT INTO ledger_bases VALUES (?, ?)", (sha256(base).digest(), base))
        rows.execute("INSERT INTO newest_book VALUES (1, 4, ?)", (stored,))
        row = b"final", HEADER_CODEC.encode(final.header), none, final.root
        rows.execute("INSERT INTO snapshots VALUES (4, ?, ?, ?, ?, NULL, 0, NULL)", row)
        row = b"pending", HEADER_CODEC.encode(pending.header), none, pending.root
        rows.execute(
            "INSERT INTO kept_states VALUES (?, 5, ?, ?, ?, ?)", (*row, pending.state.encode())
        )
    for opened in (Store(tmp_path / "keeper.db", read_only=True), store):
        archive = Archive(opened)
        assert archive.state() == (b"final", final)
        assert archive.pending_states() == [(b"pending", pending)]
    assert store.read("SELECT 1 FROM sqlite_master WHERE name = 'ledger_bases'") == []
