"""Write the node's record of views, decisions, bids, awards and receipts to its folder `records`.

Entries are queued and written in a worker thread, because a view of 20,000 accounts would block the
event loop. The record serves `keeper policy backtest`, `replay`, `explain` and `shadow`; the node
never reads it. A failure therefore never stops the node. An entry that cannot be encoded is
dropped. A disk error ends recording until the next start, which truncates the incomplete entry.
Lost entries are counted in `keeper_record_lost_total`.
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

import structlog
import trio

from keeper.common.metrics import Metrics
from keeper.common.timing.aligned_sleep import aligned_sleep
from policies.records.folder import RecordFolder
from policies.records.format import (
    Entry,
)

log = structlog.get_logger(__name__)

MAX_QUEUED = 256
"""Entries that wait for the disk: half a minute of a busy node."""
BATCH_S = 2.0
"""How long entries are collected, because writing them together is cheaper."""


Queued = tuple[Entry, bool]
"""(entry, whether the one before it was lost)."""


class Recorder:
    """Writes a node's record.

    Args:
        folder: of the records.
        head: facts for the header of every record file.
        metrics: counts the entries that could not be written.
    """

    def __init__(self, folder: Path, head: Mapping[str, object], metrics: Metrics) -> None:
        self._lost = metrics.counter(
            "keeper_record_lost_total", "Policy record entries that could not be written."
        )
        self._queue_sender, self._queue = trio.open_memory_channel[Queued](MAX_QUEUED)
        self._missed = False
        self.on_entry: Callable[[Entry], None] = lambda _: None
        """Called with every entry; the dashboard sums earnings from it."""
        self.on_result: Callable[[Entry], None] = lambda _: None
        """Also called with every entry, to count the policies' wins and losses."""
        self._folder: RecordFolder | None = None
        try:
            self._folder = RecordFolder(folder, head)
        except OSError as error:
            self._fail(error)
            return
        if self._folder.damaged:
            log.warning("record_damaged", error=self._folder.damaged)

    async def run(self) -> None:
        """Write queued entries in order until cancelled, then flush the rest."""
        try:
            while True:
                entries = [await self._queue.receive(), *self._drain_queue()]
                with trio.CancelScope(shield=True):  # dequeued entries must be written
                    await trio.to_thread.run_sync(self._write, entries)
                await aligned_sleep(BATCH_S)
        finally:
            self._write(self._drain_queue())
            self.close()

    def close(self) -> None:
        """Close the record, also if `run` has never started."""
        if self._folder is not None:
            self._folder.close()

    def _drain_queue(self) -> list[Queued]:
        entries = []
        with suppress(trio.WouldBlock):
            while True:
                entries.append(self._queue.receive_nowait())
        return entries

    def put(self, entry: Entry) -> None:
        """Queue one entry; never waits."""
        self.on_entry(entry)
        self.on_result(entry)
        try:
            self._queue_sender.send_nowait((entry, self._missed))
            self._missed = False
        except trio.WouldBlock:
            self._missed = True
            self._lost.inc()

    def _write(self, entries: Sequence[Queued]) -> None:
        for entry, after_a_gap in entries:
            if self._folder is None:
                self._lost.inc()
                continue
            if after_a_gap:
                self._folder.mark_gap()
            try:
                self._folder.append(entry)
            except OSError as error:
                self._fail(error)
            except Exception as error:  # noqa: BLE001 such as a number too large for the format
                self._lost.inc()
                self._folder.mark_gap()
                log.warning("record_lost", entry=type(entry).__name__, error=repr(error))

    def _fail(self, error: OSError) -> None:
        self._lost.inc()
        if self._folder is not None:
            with suppress(OSError):  # the disk has just failed
                self._folder.close()
        self._folder = None
        log.warning("record_lost", error=str(error))
