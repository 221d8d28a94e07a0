"""Serve the newest checkpoint and the tables of recent blocks to peers.

    CHECKPOINT   nothing ─▶ a `History` of one block
    TABLE        chain, block, account root, start ─▶ the table's summary, or its rows from `start`

The answer is empty if this keeper does not have it. The server keeps nothing between requests.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial

import trio

from keeper.chain.index.table import Table
from keeper.chain.index.table_copy import KeyValue, TableSummary, rows_of, summary_of
from keeper.chain.index.watcher import Watcher
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.common.storage.codec import Codec
from keeper.common.units import ChainId
from keeper.snapshot.archive import Archive
from p2p.consensus.history import answer_sync
from p2p.consensus.wal import VoteLog
from p2p.port import Network, StreamProtocol
from p2p.types import History
from p2p.wire import encode

PART_BYTES = 768 * 1024
"""A part ends with the row that reaches this size. Encoded, it fits one response of 1 MiB."""
SUMMARY_START = -1
"""The `start` that asks for the summary."""
PAUSE_FACTOR = 3
"""The pause after an answer, in multiples of its duration. Anyone may ask, so this limits the work
to a quarter of the time."""


@dataclass(frozen=True, slots=True)
class TableRequest:
    """A request for the rows of one table, from the row `start` on."""

    chain: ChainId
    number: int
    account_root: bytes
    start: int


REQUEST_CODEC = Codec[TableRequest](TableRequest)
SUMMARY_CODEC = Codec[TableSummary](TableSummary)
ROWS_CODEC = Codec[tuple[KeyValue, ...]](tuple[KeyValue, ...])


class TableServer:
    """Answers one request at a time, in a thread."""

    def __init__(self, watchers: Mapping[ChainId, Watcher], archive: Archive, log: VoteLog) -> None:
        self._watchers, self._archive, self._log = watchers, archive, log
        self._turn = trio.Lock()

    def attach(self, network: Network, owners: Callable[[bytes], bytes]) -> None:
        """Register the request handlers. `owners` answers the requests of `owners.py`."""
        network.serve(StreamProtocol.OWNERS, lambda _, frame: self._paced(partial(owners, frame)))
        network.serve(StreamProtocol.CHECKPOINT, lambda *_: self._paced(self._checkpoint))
        network.serve(StreamProtocol.TABLE, self.table)

    async def _paced(self, work: Callable[[], bytes]) -> bytes:
        async with self._turn:
            began = trio.current_time()
            answer = await trio.to_thread.run_sync(work)
            await trio.sleep(PAUSE_FACTOR * (trio.current_time() - began))
        return answer

    def _checkpoint(self) -> bytes:
        if (newest := self._archive.newest()) is None:
            return b""
        history = answer_sync(self._log, newest.header.epoch, newest.header.view - 1)
        return b"" if history is None else encode(History(history.blocks[-1:], history.certificate))

    async def table(self, peer: bytes, frame: bytes) -> bytes:
        """Return the answer to a `TableRequest`.

        Raises:
            RemoteFault: the frame is not one.
        """
        try:
            request = REQUEST_CODEC.decode(frame)
        except ValueError as error:
            raise RemoteFault(peer.hex(), Reason.MALFORMED, "not a table request") from error
        watcher = self._watchers.get(request.chain)
        block = None if watcher is None else watcher.index.block(request.number)
        if block is None or block.root != request.account_root:
            return b""
        if not SUMMARY_START <= request.start < 2 * len(block.table):  # each record may be marked
            return b""
        return await self._paced(partial(_encoded, block.table, request.start))


def _encoded(table: Table, start: int) -> bytes:
    if start == SUMMARY_START:
        return SUMMARY_CODEC.encode(summary_of(table))
    rows, size = [], 0
    for key, data in rows_of(table, start):
        rows.append((key, data))
        if (size := size + len(key) + len(data)) >= PART_BYTES:
            break
    return ROWS_CODEC.encode(tuple(rows))
