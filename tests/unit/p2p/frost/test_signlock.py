"""The sign lock over a real database: one digest a view, across restarts, without growing."""

from pathlib import Path

import pytest

from keeper.common.errors import StoreError
from keeper.common.storage.store import Store
from p2p.frost.signlock import LOCKS_KEPT, SqliteSignLock

A, B = b"\x0a" * 32, b"\x0b" * 32


def test_a_view_is_locked_to_one_digest_across_restarts(tmp_path: Path) -> None:
    path = tmp_path / "node.db"
    store = Store(path)
    lock = SqliteSignLock(store)
    lock.acquire(1, 7, A)
    lock.acquire(1, 7, A)
    store.close()
    store = Store(path)
    lock = SqliteSignLock(store)
    with pytest.raises(StoreError, match="locked to another digest"):
        lock.acquire(1, 7, B)
    lock.acquire(2, 7, B)
    lock.acquire(1, 8, B)
    assert lock.load(1).digests == {7: A, 8: B}
    assert lock.load(2).digests == {7: B}
    assert lock.load(3).digests == {}
    assert lock.load(1).floor == 0
    store.close()


def test_boot_numbers_increase(tmp_path: Path) -> None:
    boots = []
    for _ in range(3):
        store = Store(tmp_path / "node.db")
        boots.append(SqliteSignLock(store).next_boot())
        store.close()
    assert boots == [1, 2, 3]


def test_the_boot_number_increases_even_after_an_old_backup() -> None:
    store = Store(":memory:")
    lives = [SqliteSignLock(store).next_boot(now) for now in (1_000, 1_000, 1_005, 900)]
    assert lives == [1_000, 1_001, 1_005, 1_006]
    backup = Store(":memory:")
    assert SqliteSignLock(backup).next_boot(2_000) > max(lives)


def test_old_views_are_pruned_and_refused_for_ever() -> None:
    store = Store(":memory:")
    lock = SqliteSignLock(store)
    last = 2 * LOCKS_KEPT
    for view in range(1, last + 1):
        lock.acquire(1, view, A)
    locked = lock.load(1)
    assert locked.floor == last - LOCKS_KEPT
    assert min(locked.digests) == locked.floor
    assert len(locked.digests) == LOCKS_KEPT + 1
    for view in (1, locked.floor - 1):
        for digest in (A, B):
            with pytest.raises(StoreError, match="below the lock's floor"):
                lock.acquire(1, view, digest)
    with pytest.raises(StoreError, match="another digest"):
        lock.acquire(1, locked.floor, B)
    store.close()


def test_a_finished_epoch_keeps_only_its_floor() -> None:
    store = Store(":memory:")
    lock = SqliteSignLock(store)
    for epoch in range(1, 20):  # view numbers continue across epochs
        for view in range(epoch * LOCKS_KEPT, epoch * LOCKS_KEPT + LOCKS_KEPT // 4 + 1):
            lock.acquire(epoch, view, A)
    assert {epoch for epoch in range(30) if lock.load(epoch).digests} == {18, 19}
    for view in (LOCKS_KEPT, LOCKS_KEPT + 1, LOCKS_KEPT + LOCKS_KEPT // 4):
        with pytest.raises(StoreError, match="floor"):
            lock.acquire(1, view, B)
