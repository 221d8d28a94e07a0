"""Read one chain's logs above its final block: the venue's state, and the events for reports.

One query at each new head serves both. After a reorg, reading starts again at the final block.
"""

import math
from collections.abc import Iterator, Sequence
from typing import Protocol, runtime_checkable

from keeper.chain.index.accounts import IndexedBlock
from keeper.chain.index.table import EMPTY_TABLE, IndexedLog
from keeper.chain.index.watcher import Watcher
from keeper.chain.port import BlockRef, Log
from keeper.chain.rate_limit import Priority, priority
from keeper.common.condition import Remedy
from keeper.common.errors import RemoteFault
from keeper.common.formatting import count
from keeper.common.pending_work import PendingWork
from keeper.common.schedule import Schedule
from keeper.contracts.records.events import unsigned
from keeper.contracts.records.perps import CREDIT_REQUESTED_TOPIC, DUE_TOPIC, REALISED_TOPIC
from keeper.contracts.records.vault import WITHDRAW_REQUESTED_TOPIC, vaults
from keeper.flows.fill_fee import fill_fee
from keeper.network.duties.venue_head import VENUE_TOPICS, VenueHead
from keeper.settings.network import ChainSpec
from keeper.snapshot.reports.events import MAX_LOGS, REPORTED_TOPICS, RecentEvents, Stake

IDLE_CHECK_S, ACTIVE_S = 40.0, 600.0
"""The logs are read at every new head. The checks for a lagging endpoint and a reorg cost two more
requests, so after `ACTIVE_S` without orders or events they wait for a log, or for this long."""
IN_USE_S = 600.0
"""A venue is in use for this long after an order has become due, or after a request for credit."""
REREAD_S = 600.0
"""The interval for starting again at the final block, since an endpoint may have withheld a log.
That waits while a flood is not final, because reading it again would hold up fills and reports."""
MAX_AGE_S = 60.0
"""A member reports nothing of a chain on which it has read no new block for this long."""
FINAL_READ_S = 6.0
"""While a withdrawal waits for finality, the final block is read this often, not once a minute."""


@runtime_checkable
class PeekingChain(Protocol):
    """A chain that can read logs without a check of their last block."""

    async def peek(
        self, addresses: Sequence[bytes], first: int, last: BlockRef, topics: Sequence[bytes]
    ) -> tuple[int, tuple[Log, ...]]:
        """Return the last block that one query covers, and its logs."""


class HeadLogs:
    """One chain's venue and, if it `is_reported`, its events up to the last block read."""

    def __init__(
        self,
        spec: ChainSpec,
        watcher: Watcher,
        now: float,
        *,
        is_reported: bool,
        stake: Stake = lambda _: 0,
        newcomer: Stake = lambda _: 0,
    ) -> None:
        self._stakes = stake, newcomer
        self._spec, self._watcher, self._is_reported = spec, watcher, is_reported
        more = REPORTED_TOPICS if is_reported else ()
        self._topics = tuple(dict.fromkeys((*VENUE_TOPICS, *more)))
        self._withdrawal_block, self._final_reads = 0, Schedule()
        self.venue = VenueHead(spec, EMPTY_TABLE, {})
        self.fee: int | None = None
        """The fee of a fill; None if no venue takes orders."""
        self.problem = ""
        """Why reading fails, once the logs are older than `MAX_AGE_S`."""
        self._events: RecentEvents | None = None
        self._read: BlockRef | None = None
        """The block that `venue` describes."""
        self._searched: BlockRef | None = None
        """The newest block whose logs were read. There were none after `_read`."""
        self._active_at, self._searched_at = now, -math.inf
        self._checks, self._rereads = Schedule(), Schedule()
        self.in_use_until = -math.inf
        self._used_block = -1

    def events(self, now: float) -> RecentEvents | None:
        """Return the events, or None if they are not current."""
        return self._events if now - self._searched_at <= MAX_AGE_S else None

    def deposited(self, account: bytes) -> int:
        """Return the largest sum of deposits that an account's logs show, with 18 decimals."""
        return self._events.deposited(account) if self._events else 0

    def pending(self) -> Iterator[PendingWork]:
        """Yield the report of the accounts whose logs had no room."""
        if self._events and (dropped := self._events.dropped):
            cause = (
                f"the chain has over {MAX_LOGS:,} logs above its final block, so the answers of"
                f" {count(len(dropped), 'funded account')} count only once they are final"
            )
            step = Remedy("Tell the governor. This ends when those blocks are final.")
            yield PendingWork(
                "report of answers", self._spec.id, None, 0, cause, min(dropped), step
            )

    async def read(self, now: float) -> None:
        """Read the logs up to the head, if it is new.

        Raises:
            RemoteFault: the chain cannot be read. The venue and the events are then unchanged.
        """
        try:
            await self._read_head(now)
        except RemoteFault as fault:
            self.problem = "" if self.events(now) else str(fault)
            raise
        self.problem = ""

    async def _read_head(self, now: float) -> None:
        venue, head = self._spec.contract("Perps"), self._watcher.head
        final = self._watcher.index.newest
        self._active_at = now if self.venue.queues else self._active_at
        if head is None or final is None or head == self._searched:
            return
        is_flooded = self._events is not None and self._events.crowded_at > final.number
        if self._rereads.is_due(REREAD_S) and not is_flooded:
            self.fee = await fill_fee(self._watcher.chain, venue) if venue else None
            self._read = None
            self._rereads.finish()
        contracts = [venue] if venue and (self._is_reported or self.fee is not None) else []
        if self._is_reported:
            contracts += [spec.vault for spec in vaults(self._spec, final.table)]
        if not contracts:
            return
        # Orders wait for these reads, so the RPC rate limiter serves them before old logs.
        with priority(Priority.LIQUIDATION):
            if not await self._is_still_idle(contracts, head, now):
                await self._read_checked(contracts, final, head, now)
        self._searched, self._searched_at = head, now
        if self._withdrawal_block > final.number and self._final_reads.start_if_due(FINAL_READ_S):
            self._watcher.expect_final(self._withdrawal_block)

    async def _read_checked(
        self, contracts: Sequence[bytes], final: IndexedBlock, head: BlockRef, now: float
    ) -> None:
        events, venue = self._events, self.venue
        if events and self._read is not None and await self._is_ancestor(self._read, head):
            until = int(self._read.number)
        else:
            venue = VenueHead(self._spec, final.table, venue.pending_orders())
            until = final.number
            # The cut can be older than this member's final block, so the logs between them stay.
            if events is None or events.head < until:
                events = RecentEvents(self._spec, until, *self._stakes)
            events = events.up_to(until)
        logs: list[Log] = []
        while until < head.number:
            until, more = await self._watcher.chain.span(contracts, until + 1, head, self._topics)
            logs += more
            if events is not self._events:  # a fault discards this copy, so nothing need wait
                self._apply(logs, venue, events, until, now)
                logs = []
        self._apply(logs, venue, events, head.number, now)
        self.venue = venue
        self._events, self._read = events, head
        self._checks.finish()

    def _apply(
        self, logs: Sequence[Log], venue: VenueHead, events: RecentEvents, until: int, now: float
    ) -> None:
        new = []
        for log in logs:
            if log.topics[0] in VENUE_TOPICS:
                venue.apply(log.topics, log.data)
            is_use = log.topics[0] in (DUE_TOPIC, CREDIT_REQUESTED_TOPIC)
            if is_use and log.block.number > self._used_block:  # not when it is read again
                self._used_block, self.in_use_until = log.block.number, now + IN_USE_S
            if log.topics[0] == WITHDRAW_REQUESTED_TOPIC and unsigned(log.data, 0):
                self._withdrawal_block = log.block.number  # an amount of 0 ends a request
            elif self._is_reported and log.topics[0] in REPORTED_TOPICS:
                new.append(IndexedLog(log.address, log.topics, log.data, log.block.number))
        if any(log.topics[0] != REALISED_TOPIC for log in new):
            self._active_at = now
        events.extend(new, until)

    async def _is_still_idle(self, contracts: Sequence[bytes], head: BlockRef, now: float) -> bool:
        """Return whether idle contracts have no log in the new blocks, and no check is due."""
        is_idle = now - self._active_at >= ACTIVE_S and not self._checks.is_due(IDLE_CHECK_S)
        if not is_idle or self._searched is None or self._searched.number >= head.number:
            return False
        chain, until = self._watcher.chain, int(self._searched.number)
        search = chain.peek if isinstance(chain, PeekingChain) else chain.span
        while until < head.number:
            until, logs = await search(contracts, until + 1, head, self._topics)
            if logs:
                return False
        return True

    async def _is_ancestor(self, block: BlockRef, head: BlockRef) -> bool:
        """Return whether no reorg has removed a block."""
        if block.number >= head.number:
            return False
        (header,) = await self._watcher.chain.by_number([block.number])
        return header.ref.hash == block.hash
