"""The reserve file is released step by step when the disk is full."""

from contextlib import closing

from keeper.common.storage import disk_reserve
from keeper.common.storage.store import Store


def test_a_write_on_a_full_disk_first_releases_a_part_of_the_reserve(tmp_path, monkeypatch):
    assert disk_reserve.fill(tmp_path) == ""
    reserve = tmp_path / disk_reserve.NAME
    with closing(Store(tmp_path / "keeper.db")) as store:
        store.table("test", 1, "CREATE TABLE test (a)")
        assert reserve.stat().st_size == disk_reserve.SIZE
        monkeypatch.setattr(disk_reserve, "_free_bytes", lambda _: 0)
        with store.durable():
            assert reserve.stat().st_size == disk_reserve.SIZE - disk_reserve.STEP
    assert disk_reserve.fill(tmp_path).startswith("only 0 MiB are free")
    assert reserve.stat().st_size < disk_reserve.SIZE, "a full disk is not filled further"
    monkeypatch.undo()
    with closing(Store(tmp_path / "keeper.db")):
        assert reserve.stat().st_size == disk_reserve.SIZE, "it is refilled once there is space"
