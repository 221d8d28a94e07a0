"""Find a venue's borrowers, and keep its position book equal to the chain.

- `scan_history` reads the borrow events of past blocks, once.
- `follow` reads new events. An event only marks a position as stale, and the position is then read
  from the contracts. The book therefore does not depend on how a fork rounds.
- Each `follow` also audits a few positions in rotation, in the same aggregated call.
- `read_backlog` reads positions in bulk after the scan, a restart or a reorg.

A reorg is noticed when a block that the book or the event cursor depends on is no longer canonical.
All events and changed positions since the last synced block are then read again.

The position book is the liquidator's local copy of every borrower's position. An anchor is a block
on which the book depends.
"""

from collections.abc import Callable, Sequence
from itertools import chain as concatenated
from itertools import islice

import structlog
import trio

from keeper.chain.port import BlockRef, Header, Level, Log
from keeper.chain.rate_limit import Priority, priority
from keeper.policy_runtime.venue.borrowers import BorrowerSet
from keeper.policy_runtime.venue.position_store import PositionStore
from keeper.venues.block_reader import BlockReader
from keeper.venues.indexed import IndexedVenue
from keeper.venues.port import Venue

log = structlog.get_logger(__name__)

RECENT_BLOCKS = 20_000
"""Blocks whose borrowers are found first. After a longer downtime, the whole book is read again."""
POSITIONS_PER_BATCH = 500
"""Positions read at once: a few aggregated calls."""
AUDITED_POSITIONS = 64
"""Positions compared with the chain in each `follow`."""
MIN_REORG_DEPTH = 64
"""Blocks below the head that count as reversible, whatever the endpoint calls final."""
FINAL_POLL_S = 300
"""How often the final block is read."""
_MAX_PARENT_LINKS = 4_096


class BorrowerIndexer:
    """Indexes one venue.

    Args:
        venue: if it is an `IndexedVenue`, which has a position book, that is kept current too.
        borrowers: the keys of the known positions.
        positions: the book on disk.
        on_events: called with new events, before the positions that they change are read.
    """

    def __init__(
        self,
        venue: Venue,
        borrowers: BorrowerSet,
        positions: PositionStore,
        on_events: Callable[[Sequence[Log]], None] = lambda _: None,
    ) -> None:
        self._venue, self._borrowers, self._positions = venue, borrowers, positions
        self._indexed = venue if isinstance(venue, IndexedVenue) else None
        self._on_events = on_events
        self.head: Header | None = None
        self.repaired = self.reorgs = 0
        self.history_done = False
        self._cursor: int | None = None
        """The block up to which events have been read."""
        self._safe_block = 0
        """The block to which a reorg rewinds the cursor."""
        self._history_end: BlockRef | None = None
        self._recent_scan_cursor = 0
        self._final: tuple[int, int] = 0, 0
        """The final block's number, and the chain time at which it is read again."""
        self._stale: dict[bytes, None] = {}
        self._unread: dict[bytes, None] = {}
        self._reads_in_flight = 0
        self._anchors: set[BlockRef] = set()
        self._children: dict[bytes, BlockRef] = {}
        self._audit_row = 0
        self._following = trio.Lock()
        self._followed: BlockRef | None = None

    @property
    def backlog(self) -> int:
        """The number of positions that are waiting to be read."""
        return len(self._stale) + len(self._unread) + self._reads_in_flight

    @property
    def progress_ppm(self) -> int:
        """How much of the history has been scanned."""
        if self.history_done or self._history_end is None:
            return 10**6 * self.history_done
        first = self._borrowers.first_block
        return (
            10**6
            * (self._borrowers.scanned + 1 - first)
            // max(1, self._history_end.number + 1 - first)
        )

    async def load(self) -> None:
        """Load the stored book, which is usable at once."""
        if self._indexed is not None:
            book = self._indexed.book
            await self._positions.load(book)
            self._unread = {key: None for key in self._borrowers if key not in book}

    def on_head(self, head: Header) -> None:
        """Record a new head and its link to its parent."""
        if len(self._children) >= _MAX_PARENT_LINKS:
            self._children.clear()
        self.head, self._children[head.parent] = head, head.ref

    async def start(self) -> None:
        """Decide where following begins and the history ends."""
        final = (await self._venue.chain.head(Level.FINAL)).ref
        # The runner is the caller, which passes each new head to `on_head`.
        assert self.head is not None, "the runner has seen a head"
        synced, newest = self._positions.synced, self.head.ref.number
        resumes = synced is not None and 0 <= newest - synced <= RECENT_BLOCKS
        start = (
            synced
            if synced is not None and resumes
            else min(final.number, newest - MIN_REORG_DEPTH)
        )
        self._mark_stale(self._positions.changed_after(start if resumes else -1))
        self._cursor = self._safe_block = max(start, self._borrowers.first_block - 1, -1)
        self._history_end, self._final = final, (final.number, self.head.timestamp + FINAL_POLL_S)

    @property
    def started(self) -> bool:
        """Whether `start` has succeeded."""
        return self._cursor is not None

    def _mark_stale(self, keys: Sequence[bytes]) -> None:
        if self._indexed is not None:
            self._stale |= dict.fromkeys(keys)

    def _add_borrowers(self, logs: Sequence[Log], scanned: int | None) -> list[bytes]:
        return self._borrowers.add(self._venue.people(logs), scanned)  # `people`: the borrowers

    async def scan_history(self) -> None:
        """Read the past borrow events, the most recent first. Each range is stored at once."""
        end = self._history_end
        if self.history_done or end is None:
            return
        recent = max(self._recent_scan_cursor, end.number - RECENT_BLOCKS)
        if self._borrowers.scanned < end.number - RECENT_BLOCKS:
            await self._scan(recent, end, in_order=False)
        await self._scan(self._borrowers.scanned + 1, end, in_order=True)
        self.history_done = True

    async def _scan(self, first: int, last: BlockRef, *, in_order: bool) -> None:
        venue = self._venue
        while first <= last.number:
            # `span` returns the last block that fitted into one response, and the logs up to it.
            end, logs = await venue.chain.span(venue.addresses, first, last, venue.topics)
            new = self._add_borrowers(logs, end if in_order else None)
            if self._indexed is not None:
                self._unread |= dict.fromkeys(new)
            first = end + 1
            self._recent_scan_cursor = self._recent_scan_cursor if in_order else first

    async def follow(self) -> None:
        """Read the events up to the newest head, and the positions that they changed."""
        async with self._following:
            if self.head is not None and self.started and self.head.ref != self._followed:
                head = self.head
                await self._follow(head)
                self._followed = head.ref

    async def _follow(self, head: Header) -> None:
        venue, indexed = self._venue, self._indexed
        assert self._cursor is not None, "the indexer has started"
        self._save()
        await self._check_anchors(head)
        self._anchors.add(head.ref)
        addresses, topics = indexed.change_filter if indexed else (venue.addresses, venue.topics)
        changed: dict[bytes, None] = {}
        try:
            while self._cursor < head.ref.number:
                with priority(Priority.LIQUIDATION):
                    end, logs = await venue.chain.span(
                        addresses, self._cursor + 1, head.ref, topics
                    )
                self._on_events(logs)
                changed |= dict.fromkeys(self._add_borrowers(logs, None))
                if indexed is not None:
                    changed |= {k: None for k in indexed.touched(logs) if k in self._borrowers}
                self._cursor = end
            if indexed is not None and len(changed) <= POSITIONS_PER_BATCH:
                await self._read_and_audit(indexed, list(changed), head)
                changed = {}
        finally:
            self._mark_stale(list(changed))
        await self._advance(head)

    async def _read_and_audit(
        self, venue: IndexedVenue, changed: list[bytes], head: Header
    ) -> None:
        book, reader = venue.book, BlockReader(venue.chain, head)
        first = self._audit_row if self._audit_row < len(book) else 0
        audited = [
            key for key in book.keys[first : first + AUDITED_POSITIONS] if key not in changed
        ]
        # `packed` is a position's stored bytes; `book.changes` has the block of each unsaved one.
        before = {key: book.packed(key) for key in audited if key not in self._stale}
        was_reading = self._reads_in_flight
        self._borrowers.discard(await venue.refresh([*changed, *audited], reader, verify=True))
        self._audit_row = first + AUDITED_POSITIONS
        wrong = [
            k
            for k, old in before.items()
            if book.changes.get(k) == head.ref and book.packed(k) != old
        ]
        if wrong and not was_reading:
            self.repaired += len(wrong)
            log.warning("position_book_repaired", positions=[key.hex() for key in wrong[:5]])

    async def _check_anchors(self, head: Header) -> None:
        """Rewind if a block that was used is not an ancestor of the head."""
        anchors, unproven = set(self._anchors), set()
        for anchor in anchors:
            newest = anchor
            while newest != head.ref and newest.hash in self._children:
                newest = self._children[newest.hash]
            if newest != head.ref:
                unproven.add(newest)
        reorganised = any(ref.number >= head.ref.number for ref in unproven)
        if unproven and not reorganised:
            canonical = await self._venue.chain.by_number(sorted({ref.number for ref in unproven}))
            reorganised = not unproven <= {header.ref for header in canonical}
        self._anchors -= anchors
        if reorganised:
            log.info("position_book_rewound", block=self._safe_block)
            self._save()
            self.reorgs, self._cursor = self.reorgs + 1, self._safe_block
            self._mark_stale(self._positions.changed_after(self._safe_block))
            if self._indexed is not None:
                self._indexed.book.reset_read_heights()

    async def _advance(self, head: Header) -> None:
        """Store how far the book is complete."""
        if head.timestamp >= self._final[1]:
            final = await self._venue.chain.head(Level.FINAL)
            self._final = final.ref.number, head.timestamp + FINAL_POLL_S
        if not self._stale and not self._reads_in_flight:
            self._safe_block = max(
                self._safe_block, min(self._final[0], head.ref.number - MIN_REORG_DEPTH)
            )
            self._save(self._safe_block)
            if self.history_done:
                self._borrowers.add((), self._safe_block)
        self._save()

    def _save(self, synced: int | None = None) -> None:
        if self._indexed is not None:
            self._anchors.update(self._indexed.book.changes.values())
            self._positions.save(self._indexed.book, synced)

    async def read_backlog(self) -> None:
        """Read waiting positions until none is left; stale ones come first."""
        venue = self._indexed
        while venue is not None and self.head is not None and (self._stale or self._unread):
            keys = list(
                dict.fromkeys(islice(concatenated(self._stale, self._unread), POSITIONS_PER_BATCH))
            )
            for key in keys:
                self._stale.pop(key, None)
                self._unread.pop(key, None)
            self._reads_in_flight = len(keys)
            try:
                with priority(Priority.HISTORY):
                    invalid = await venue.refresh(keys, BlockReader(venue.chain, self.head))
            except BaseException:
                self._mark_stale(keys)
                raise
            finally:
                self._reads_in_flight = 0
            self._borrowers.discard(invalid)
            self._save()
