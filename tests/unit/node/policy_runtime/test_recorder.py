"""A slow disk, a full disk or a lost entry of the record never stops the node."""

import threading
from pathlib import Path
from typing import Any

import pytest
import trio

from keeper.common.metrics import Metrics
from keeper.common.storage.store import Store
from keeper.network.recorder import CompetitionRecorder
from keeper.node.income.ledger import IncomeLedger
from keeper.node.policy_runtime.recorder import MAX_QUEUED
from keeper.snapshot.archive import Archive
from policies.records.folder import RecordFolder
from policies.records.format import (
    Entry,
    RecordedBid,
    RecordReader,
    Viewed,
)
from tests.support.policies.views import market_view


def recorder(folder: Path, metrics: Metrics | None = None) -> CompetitionRecorder:
    store = Store(":memory:")
    return CompetitionRecorder(
        folder, {"keeper": "aa"}, Archive(store), {}, metrics or Metrics(), IncomeLedger(store)
    )


def lost(metrics: Metrics) -> float:
    return metrics.registry.get_sample_value("keeper_record_lost_total") or 0.0


def bid(number: int) -> RecordedBid:
    return RecordedBid(number, b"t" * 32, number)


def written(folder: Path) -> list[Entry]:
    """Return the entries of the one record in a folder."""
    (file,) = folder.glob("*.fkrec")
    return list(RecordReader(file))


async def write_all(writer: CompetitionRecorder, *entries: Entry) -> None:
    """Run until the entries are written."""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(writer.run)
        for entry in entries:
            writer.put(entry)
            await trio.lowlevel.checkpoint()
        nursery.cancel_scope.cancel()


async def test_entries_are_written_in_order_and_flushed_on_close(tmp_path: Path) -> None:
    await write_all(recorder(tmp_path), *(bid(number) for number in range(50)))
    assert written(tmp_path) == [bid(number) for number in range(50)]


async def test_a_full_disk_ends_the_record_and_not_the_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    metrics = Metrics()
    writer = recorder(tmp_path, metrics)

    def full(_self: RecordFolder, _entry: Any) -> None:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(RecordFolder, "append", full)
    await write_all(writer, bid(1), bid(2))
    assert lost(metrics) == 2


async def test_a_folder_that_cannot_be_made_costs_the_record_only(tmp_path: Path) -> None:
    (tmp_path / "records").write_text("a file is in the way")
    metrics = Metrics()
    await write_all(recorder(tmp_path / "records", metrics), bid(1))
    assert lost(metrics) == 2, "the folder, and the entry"


@pytest.mark.slow
async def test_a_slow_disk_loses_entries_and_the_next_view_includes_its_state(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    metrics, gate, append = Metrics(), threading.Event(), RecordFolder.append
    writer, taken = recorder(tmp_path, metrics), []

    def slow(self: RecordFolder, entry: Any) -> None:
        taken.append(entry)
        gate.wait(10)
        append(self, entry)

    monkeypatch.setattr(RecordFolder, "append", slow)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(writer.run)
        writer.put(Viewed(market_view(1, accounts=1), "", b"one"))
        with trio.fail_after(5):
            while not taken:  # noqa: ASYNC110  # a thread fills it
                await trio.sleep(0.005)
        for number in range(MAX_QUEUED + 3):
            writer.put(bid(number))
        assert lost(metrics) == 3
        gate.set()
        with trio.fail_after(5):
            while len(taken) <= MAX_QUEUED:  # noqa: ASYNC110  # a thread fills it
                await trio.sleep(0.005)
        writer.put(Viewed(market_view(2, accounts=1), "", b"two"))
        nursery.cancel_scope.cancel()
    views = [entry for entry in written(tmp_path) if isinstance(entry, Viewed)]
    assert [entry.state for entry in views] == [b"one", b"two"]


async def test_an_entry_that_cannot_be_encoded_is_dropped_alone(tmp_path: Path) -> None:
    metrics = Metrics()
    await write_all(recorder(tmp_path, metrics), bid(1), RecordedBid(2, b"t" * 32, 2**200), bid(3))
    assert (written(tmp_path), lost(metrics)) == ([bid(1), bid(3)], 1)
