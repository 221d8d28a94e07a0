"""Find a venue's borrowers, and keep its position book equal to the chain.

- `scan_history` reads the borrow events of past blocks, from the newest to the oldest.
- `follow` reads new events. An event only marks a position as stale, and the position is then read
  from the contracts. The book therefore does not depend on how a fork rounds.
- An audit compares a few positions in rotation and the total debts with the chain (coverage.py).
  It shares the aggregated call of a `follow`.
- `rescan` reads events again while the book does not cover the total debts.
- `read_backlog` reads positions in bulk after the scan, a restart or a reorg.

A reorg is noticed when a block that the book or the event cursor depends on is no longer canonical.
All events and changed positions since the last synced block are then read again.

An anchor is a block on which the book depends.
"""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from itertools import chain as concatenated
from itertools import islice
from typing import Any

import structlog
import trio

from keeper.chain.concurrent import gather
from keeper.chain.port import BlockRef, Header, Level, Log
from keeper.chain.rate_limit import Priority, priority
from keeper.common.formatting import count
from keeper.common.schedule import Schedule
from keeper.liquidator.borrowers import BorrowerSet
from keeper.liquidator.coverage import Coverage, Rescan
from keeper.liquidator.position_store import PositionStore
from keeper.venues.block_reader import BlockReader
from keeper.venues.lending.indexed import IndexedVenue
from keeper.venues.port import Venue

log = structlog.get_logger(__name__)

MAX_CATCH_UP_BLOCKS = 20_000
"""After a longer downtime, reading the whole book again takes fewer calls than its events."""
FIRST_QUERY_BLOCKS = 1_000
"""The width of a log query on a chain that does not report the width of its next one."""
MAX_BACKLOG_S = 20.0
"""A backlog after the scan that lasts longer is reported, because it can hide a liquidation."""
POSITIONS_PER_BATCH = 500
"""Positions read at once: a few aggregated calls."""
AUDITED_POSITIONS = 64
"""Positions compared with the chain in each audit."""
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
        coverage: compares the book with the venue's total debts.
        audit_s: the minimum time between two audits.
        on_events: called with new events, before the positions that they change are read.
    """

    def __init__(
        self,
        venue: Venue,
        borrowers: BorrowerSet,
        positions: PositionStore,
        coverage: Coverage,
        audit_s: float = 0.0,
        on_events: Callable[[Sequence[Log]], Awaitable[None]] | None = None,
    ) -> None:
        self._venue, self._borrowers, self._positions = venue, borrowers, positions
        self._indexed = venue if isinstance(venue, IndexedVenue) else None
        self._on_events, self.coverage = on_events, coverage
        self._audit_s, self._audits = audit_s, Schedule()
        self.head: Header | None = None
        self.repaired = self.reorgs = 0
        self.history_done = False
        self.is_settled = False
        """Whether the coverage was measured after the scan, with all its positions read."""
        self._must_audit = True
        self._cursor: int | None = None
        """The block up to which events have been read."""
        self._safe_block = 0
        """The block to which a reorg rewinds the cursor."""
        self._history_end: BlockRef | None = None
        self._incomplete: Rescan | None = None
        """The whole history, while its scan has left some debt uncovered."""
        self._final: tuple[int, int] = 0, 0
        """The final block's number, and the chain time at which it is read again."""
        self._stale: dict[bytes, None] = {}
        self._unread: dict[bytes, None] = {}
        self._reads_in_flight = 0
        self._catch_ups = Schedule()
        """Succeeds whenever events are followed without a backlog."""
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
    def backlog_problem(self) -> str:
        """Why the book is out of date, or an empty text."""
        is_late = self.is_settled and self.backlog and self._catch_ups.age_s > MAX_BACKLOG_S
        unread = count(self.backlog, "position")
        return f"the endpoints are too slow, with {unread} left to read" if is_late else ""

    @property
    def found_nothing(self) -> bool:
        """Whether the scan found no borrower, and the venue has no total that confirms this."""
        return self.is_settled and self.coverage.ppm is None and not len(self._borrowers)

    @property
    def progress_ppm(self) -> int:
        """How much of the history has been scanned."""
        if self.history_done or self._history_end is None:
            return 10**6 * self.history_done
        first, scanned = self._borrowers.first_block, self._borrowers.scanned
        low, high = self._borrowers.stretch or (0, -1)
        done = scanned + 1 - first + max(0, high + 1 - max(low, scanned + 1))
        return max(0, min(10**6 - 1, 10**6 * done // max(1, self._history_end.number + 1 - first)))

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
        resumes = synced is not None and 0 <= newest - synced <= MAX_CATCH_UP_BLOCKS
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
        """Read the past borrow events, the newest first. Each range is stored at once."""
        end, borrowers, venue = self._history_end, self._borrowers, self._venue
        if self.history_done or end is None:
            return
        low, high = borrowers.stretch or (0, -1)
        if high <= borrowers.scanned or high - low < end.number - high:
            low, high = end.number + 1, end.number  # a short stretch must not delay newer blocks
        while high < end.number:
            high, logs = await venue.chain.span(venue.addresses, high + 1, end, venue.topics)
            self._add_unread(logs)
            borrowers.set_stretch(low, high)
        while low > borrowers.scanned + 1:
            low = await self._read_before(low, borrowers.scanned + 1, end, self._add_unread)
            borrowers.set_stretch(low, high)
        borrowers.add((), end.number)
        self.history_done = True

    def _add_unread(self, logs: Sequence[Log]) -> None:
        new = self._add_borrowers(logs, None)
        if self._indexed is not None:
            self._unread |= dict.fromkeys(new)

    async def _read_before(
        self,
        low: int,
        first: int,
        last: BlockRef,
        on_logs: Callable[[Sequence[Log]], None],
        changes: bool = False,
    ) -> int:
        """Read about one query of the blocks just before `low`, and return the lowest one read.

        The events are those that name borrowers, or with `changes` all that change a position.
        """
        venue, indexed = self._venue, self._indexed
        events = indexed.change_filter if indexed and changes else (venue.addresses, venue.topics)
        width = getattr(venue.chain, "blocks_per_log_query", FIRST_QUERY_BLOCKS)
        start = at = max(first, low - width)
        while at < low:
            # `span` returns the last block that fits into one response, and the logs up to it.
            end, logs = await venue.chain.span(events[0], at, last, events[1])
            on_logs(logs)
            if low - end > 4 * (end + 1 - at):  # the provider allows far less: start again nearer
                start = at = low - (end + 1 - at)
            else:
                at = end + 1
        return start

    async def rescan(self) -> None:
        """Read events again, the newest first, if that is due because the book lacks some debt."""
        coverage, now = self.coverage, trio.current_time()
        if self._must_audit and self.history_done and not self.backlog:
            self._audits.doubt()
            self._followed = None
            await self.follow()
        is_short = self.is_settled and coverage.ppm is not None and not coverage.is_complete
        if not (is_short or self.found_nothing):
            self._incomplete = None
        elif self._incomplete is None and self._cursor is not None and not self.backlog:
            self._incomplete = Rescan(self._borrowers.first_block, self._cursor, now, now)
            self._incomplete.done(now, 0)
        for doubt, changes in ((coverage.missed, True), (self._incomplete, False)):
            if doubt is None or now < doubt.due or self.head is None:
                continue
            low, calls = doubt.last + 1, 0
            try:
                while low > doubt.first and (changes or not coverage.is_complete):
                    on_logs = self._add_changed if changes else self._add_unread
                    low = await self._read_before(low, doubt.first, self.head.ref, on_logs, changes)
                    calls += 1
                    if (
                        not changes
                        and coverage.missed
                        and trio.current_time() >= coverage.missed.due
                    ):
                        break  # recent events come first
            finally:
                doubt.done(trio.current_time(), calls)

    def _add_changed(self, logs: Sequence[Log]) -> None:
        self._mark_stale(self._changed_by(logs))

    def _changed_by(self, logs: Sequence[Log]) -> list[bytes]:
        """Add the borrowers of these events, and return the keys of all positions they changed."""
        new = self._add_borrowers(logs, None)
        touched = self._indexed.touched(logs) if self._indexed else ()
        return [*new, *(key for key in touched if key in self._borrowers)]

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
        if not self.backlog:
            self._catch_ups.finish()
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
                if self._on_events is not None:
                    await self._on_events(logs)
                changed |= dict.fromkeys(self._changed_by(logs))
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
        if not changed and not self._audits.is_due(self._audit_s):
            return
        first = self._audit_row if self._audit_row < len(book) else 0
        audited = [
            key for key in book.keys[first : first + AUDITED_POSITIONS] if key not in changed
        ]
        # `packed` is a position's stored bytes; `book.changes` has the block of each unsaved one.
        before = {key: book.packed(key) for key in audited if key not in self._stale}
        was_reading = self._reads_in_flight
        reads: list[Callable[[], Awaitable[Any]]] = [
            partial(venue.refresh, [*changed, *audited], reader, verify=True),
            partial(venue.read_debt_totals, reader),
        ]
        invalid, totals = await gather(reads)
        self._borrowers.discard(invalid)
        self._audits.finish()
        is_at_head = not self.backlog and book.changed_at <= head.ref.number
        is_read = is_at_head and not was_reading
        # The debt of an unread position would count as that of an unknown borrower. So would a
        # debt that a view of a later block has found repaid.
        if (debts := venue.total_debts(totals)) and (is_read or not self.is_settled):
            self.coverage.measure(debts, all_markets=venue.knows_all_markets)
        if self.history_done and is_read:
            self.is_settled, self._must_audit = True, False
        if is_at_head:
            self.coverage.check_events(debts, head.ref.number, trio.current_time())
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
            self._must_audit = True
            self._save()
