"""Read one chain's logs into its store on disk and into an index.

    past logs ─▶ range by range ─▶ disk (`store.py`), folded as they arrive ─▶ the first table
    new final blocks ─▶ their logs ─▶ disk, and one table for each block

To fold is to delete superseded and finished events from disk. `watcher.py` decides what is read.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress

import structlog
import trio

from keeper.chain.index.accounts import AccountIndex, IndexedBlock
from keeper.chain.index.observation import HEADS_PER_CHAIN, SeenHead
from keeper.chain.index.store import IndexStore
from keeper.chain.index.successors import merge_successors
from keeper.chain.index.table import IndexedLog, Table
from keeper.chain.port import BlockNotDue, BlockRef, Chain, Header, Log
from keeper.chain.rate_limit import Priority, priority
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.common.units import BlockNumber
from keeper.contracts.records.vault import Events, vaults
from keeper.settings.network import ChainSpec

log = structlog.get_logger(__name__)

_BLOCKS_PER_APPEND = 100
"""Blocks indexed at once. A failed request loses no more, and progress is visible in between."""


class LogReader:
    """Reads the logs of the network's contracts. A failed read raises `RemoteFault`.

    Args:
        spec: which contracts.
        chain: the chain's client.
        store: the index on disk.
        cut: returns this chain's block in the newest agreed cut, or None.
        on_indexed: is called after blocks were added to an index.
        on_progress: receives the progress of a long read, as a clause.
    """

    def __init__(
        self,
        spec: ChainSpec,
        chain: Chain,
        store: IndexStore,
        *,
        cut: Callable[[], SeenHead | None],
        on_indexed: Callable[[], None],
        on_progress: Callable[[str], None],
    ) -> None:
        self._spec, self._chain, self._store = spec, chain, store
        self._cut, self._on_indexed, self._on_progress = cut, on_indexed, on_progress
        self._addresses = self._contracts(store)
        self._fold_sender, self._fold_receiver = trio.open_memory_channel[int](1)
        self.folding = trio.Lock()
        """Held during a fold. Whoever replaces the stored events must hold it too."""

    def resume(self, index: AccountIndex) -> IndexedBlock | None:
        """Resume at the cut of the newest archived view, if the stored events match its root."""
        cut = self._cut()
        if cut is None:
            return None
        table = self._store.table(cut.number)
        # `account_root` is the agreed hash of the events up to that block.
        if table.root == cut.account_root and self._store.folded_to <= cut.number:
            self._store.advance_to(cut.number, cut.hash)
            return self.begin(index, cut, table)
        if self._store.until >= cut.number:
            log.warning("index_read_again", chain=self._spec.id, block=cut.number)
            self._store.delete_from(self._spec.start_block)
        return None

    async def read_history(self, index: AccountIndex, ref: BlockRef) -> IndexedBlock:
        """Read history up to the cut of the newest archived view, or to the final block `ref`."""
        cut = self._cut()
        if cut is not None and cut.number <= ref.number:
            at = BlockRef(self._spec.id, BlockNumber(cut.number), cut.hash)
            try:
                if (await self._chain.by_number([cut.number]))[0].ref == at:
                    return await self._read_to(index, at)
            except RemoteFault as fault:
                if fault.reason is not Reason.MISSING_BLOCK or isinstance(fault, BlockNotDue):
                    raise
            log.warning("cut_is_gone", chain=self._spec.id, block=str(at))
        return await self._read_to(index, ref)

    async def _read_to(self, index: AccountIndex, ref: BlockRef) -> IndexedBlock:
        """Fetch the events up to a final block that are not on disk, and index that block."""
        header = await self._header(ref.hash)
        await self._check_store(ref)
        self._addresses = self._contracts(self._store)
        await self._fold_history(index, ref)
        while self._store.until < ref.number:
            with priority(Priority.HISTORY):
                # `span` returns the last block that fits into one response, and the logs up to it.
                read = await self._chain.span(self._addresses, self._store.until + 1, ref)
            until, logs = await self._with_successors(*read)
            self._store.add(until, logs, ref.hash if until == ref.number else b"")
            self._on_progress(f"reading history: block {until} of {ref.number}")
            await self._fold_history(index, ref)
        table = self._store.table(ref.number)
        at = SeenHead(ref.chain, ref.number, ref.hash, table.root, header.timestamp)
        return self.begin(index, at, table)

    async def _fold_history(self, index: AccountIndex, ref: BlockRef) -> None:
        """Fold the events that no view needs, so that memory does not grow with the history."""
        agreed = cut.number if (cut := self._cut()) else ref.number - index.retained_blocks
        await self._fold_batches(min(agreed, ref.number))

    async def _fold_batches(self, limit: int) -> None:
        while (number := self._store.next_fold(limit)) is not None:
            async with self.folding:
                await trio.to_thread.run_sync(self._store.fold, number)

    async def _check_store(self, ref: BlockRef) -> None:
        """Delete the stored events if they are folded beyond a block, or of a different branch."""
        store = self._store
        if ref.number < store.folded_to:
            store.delete_from(self._spec.start_block)
        elif store.hash and store.until <= ref.number:
            (current,) = await self._chain.by_number([store.until])
            if current.ref.hash != store.hash:
                log.warning("index_read_again", chain=self._spec.id, block=store.until)
                store.delete_from(self._spec.start_block)

    async def skip_ahead(
        self, index: AccountIndex, newest: IndexedBlock, ref: BlockRef
    ) -> IndexedBlock:
        """After a long downtime, skip the blocks that no cut will name.

        The blocks just above the newest indexed one are kept, because cuts that were agreed
        earlier may name them. So are the retained blocks below `ref`.
        """
        near, low = await self._chain.by_number(
            [newest.number + index.pinned_blocks, ref.number - index.retained_blocks]
        )
        first, *following = await self._chain.ancestors(near.ref, newest.number)
        if first.ref.hash != newest.hash:
            return newest  # the caller detects and reports the mismatch
        await self.append(index, following)
        return await self._read_to(index, low.ref)

    def begin(self, index: AccountIndex, at: SeenHead, table: Table) -> IndexedBlock:
        """Add a block with its table to an index, and watch the contracts that the table names."""
        index.begin(at.number, at.hash, at.timestamp, table)
        self._addresses = self._contracts(table)
        self._on_indexed()
        assert index.newest is not None
        return index.newest

    async def append(self, index: AccountIndex, headers: Sequence[Header]) -> None:
        """Index the next final blocks with their logs."""
        while headers:
            stretch = headers[:_BLOCKS_PER_APPEND]
            # `chain.stretch` returns the logs of these consecutive blocks.
            read = await self._chain.stretch(self._addresses, stretch)
            until, new_logs = await self._with_successors(stretch[-1].ref.number, read)
            logs = _by_block(new_logs)
            block_count = until + 1 - headers[0].ref.number
            self._store.add(until, new_logs, headers[block_count - 1].ref.hash)
            for header in headers[:block_count]:
                ref = header.ref
                index.append(ref.number, ref.hash, header.timestamp, logs.get(ref.number, ()))
            headers = headers[block_count:]
            self._on_indexed()

    async def append_without_headers(
        self, index: AccountIndex, newest: IndexedBlock, ref: BlockRef
    ) -> IndexedBlock:
        """Index final blocks up to `ref`, fetching only the headers that an observation names.

        It stops early at a block in which a vault hands over to its successor.
        """
        addresses, first = self._addresses, BlockNumber(newest.number + 1)
        try:
            # The headers come first, because the client checks an empty answer by their blooms.
            headers = await self._chain.ancestors(ref, ref.number - HEADS_PER_CHAIN + 1)
            read = await self._chain.history(addresses, first, ref)
            until, new_logs = await self._with_successors(ref.number, read)
            if until != ref.number:
                last = (await self._chain.by_number([until]))[0].ref
                headers = await self._chain.ancestors(last, max(first, until - HEADS_PER_CHAIN + 1))
        except RemoteFault:
            self._addresses = addresses
            raise
        logs = _by_block(new_logs)
        known = {
            int(header.ref.number): (header.ref.hash, int(header.timestamp)) for header in headers
        }
        self._store.add(until, new_logs, headers[-1].ref.hash)
        for number in range(first, until + 1):
            index.append(number, *known.get(number, (b"", 0)), logs.get(number, ()))
        self._on_indexed()
        assert index.newest is not None
        return index.newest

    def _contracts(self, records: Events) -> tuple[bytes, ...]:
        """Return the contracts to index: those in `network.json`, and vaults that replace them."""
        successors = [vault.vault for vault in vaults(self._spec, records)[1:]]
        return (*(address for _, address in self._spec.contracts), *successors)

    async def _with_successors(self, until: int, logs: Sequence[Log]) -> tuple[int, Sequence[Log]]:
        """Merge a successor vault's logs, and truncate the result at its handover block."""

        async def past(successor: bytes, at: BlockRef) -> Sequence[Log]:
            return await self._chain.history([successor], BlockNumber(self._spec.start_block), at)

        until, logs, self._addresses = await merge_successors(until, logs, self._addresses, past)
        return until, logs

    async def _header(self, block_hash: bytes) -> Header:
        header = await self._chain.block(block_hash)
        if header is None:
            raise RemoteFault(f"chain {self._spec.id}", Reason.MISSING_BLOCK, block_hash.hex())
        return header

    def fold_soon(self, agreed: int) -> None:
        """Have `run_folds` fold up to an agreed block, if that is due."""
        if self._store.is_fold_due(agreed):
            with suppress(trio.WouldBlock):  # the previous fold is still running
                self._fold_sender.send_nowait(agreed)

    async def run_folds(self) -> None:
        """Fold in the background until cancelled."""
        async for number in self._fold_receiver:
            await self._fold_batches(number)
            async with self.folding:
                await trio.to_thread.run_sync(self._store.fold, number)


def _by_block(logs: Sequence[Log]) -> dict[int, list[IndexedLog]]:
    by_block: dict[int, list[IndexedLog]] = {}
    for log in logs:
        row = IndexedLog(log.address, log.topics, log.data, log.block.number)
        by_block.setdefault(log.block.number, []).append(row)
    return by_block
