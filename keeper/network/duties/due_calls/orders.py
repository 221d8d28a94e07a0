"""Follow a venue's pending orders up to the head, and list their fills.

An order executes at an oracle price that was unknown when it was placed. Until it is filled, its
owner can fill it after a favourable move, or let its credit expire. Members therefore fill an
account's whole queue in one transaction. An order that pays less than the full fee, such as a tiny
close, is left to its owner, unless another order waits behind it.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Protocol, runtime_checkable

from keeper.chain.index.watcher import Watcher
from keeper.chain.port import BlockRef, Log
from keeper.chain.rate_limit import Priority, priority
from keeper.common.schedule import Schedule
from keeper.contracts.records.events import unsigned
from keeper.contracts.records.perps import FILLED_TOPIC, ORDERED_TOPIC, order_queues
from keeper.flows.fill_fee import fill_fee
from keeper.network.duties.due_calls.call import Check, DueCall, first_for
from keeper.settings.network import ChainSpec

IDLE_CHECK_S, ACTIVE_S = 40.0, 600.0
"""The logs are read at every new head. The checks for a lagging endpoint and a reorg cost two more
requests, so after `ACTIVE_S` without orders they wait for a log, or for this long."""
REREAD_S = 600.0
"""The interval for starting again at the final block, since an endpoint may have withheld a log."""
MAX_FILLS = 16
"""Fills in one transaction. An owner can queue eight orders, and flows add theirs."""
_TOPICS = ORDERED_TOPIC, FILLED_TOPIC


@runtime_checkable
class PeekingChain(Protocol):
    """A chain that can read logs without a check of their last block."""

    async def peek(
        self, addresses: Sequence[bytes], first: int, last: BlockRef, topics: Sequence[bytes]
    ) -> tuple[int, tuple[Log, ...]]:
        """Return the last block that one query covers, and its logs."""


Queues = Mapping[bytes, tuple[int, int]]
"""Account → (completed orders, placed orders)."""


def fills(spec: ChainSpec, queues: Queues, payee: bytes, fee: int) -> Iterator[DueCall]:
    """Yield a call for each account with pending orders. `fee` is the venue's full fee, µUSD."""
    venue, pays_in_full = spec.contract("Perps") or b"", Check(range(fee))
    for account, (completed, placed) in queues.items():
        if completed < placed:
            yield DueCall(
                spec.id,
                venue,
                "fill",
                (account, payee),
                occasion=completed,
                first=first_for(account) + completed + 1,
                check=pays_in_full if placed == completed + 1 else None,
                times=min(placed - completed, MAX_FILLS),
                urgent=True,
            )


class UnfilledOrders:
    """The pending orders of one chain's venue, up to the last block read."""

    def __init__(self, spec: ChainSpec, watcher: Watcher, now: float) -> None:
        self._spec, self._watcher = spec, watcher
        self.queues: Queues = {}
        self.fee: int | None = None
        """The fee of a fill; None if the venue takes no orders."""
        self._read: BlockRef | None = None
        """The block that `queues` describes."""
        self._searched: BlockRef | None = None
        """The newest block whose logs were read. There were none after `_read`."""
        self._active_at, self._checks, self._rereads = now, Schedule(), Schedule()

    async def read(self, now: float) -> None:
        """Read the events up to the head, if it is new.

        Raises:
            RemoteFault: the chain cannot be read. The queues are then unchanged.
        """
        venue, chain = self._spec.contract("Perps"), self._watcher.chain
        head, final = self._watcher.head, self._watcher.index.newest
        self._active_at = now if self.queues else self._active_at
        if venue is None or head is None or final is None or head == self._searched:
            return
        if self._rereads.is_due(REREAD_S):
            self.fee, self._read = await fill_fee(chain, venue), None
            self._rereads.finish()
        if self.fee is None:
            return
        # Orders wait for these reads, so the RPC rate limiter serves them before old logs.
        with priority(Priority.LIQUIDATION):
            if await self._is_still_idle(venue, head, now):
                self._searched = head
                return
            if self._read is not None and await self._is_ancestor(self._read, head):
                queues, until = dict(self.queues), int(self._read.number)
            else:
                queues, until = order_queues(self._spec, final.table), final.number
            while until < head.number:
                until, logs = await chain.span([venue], until + 1, head, _TOPICS)
                for log in logs:
                    account, number = log.topics[1], unsigned(log.data, 0)
                    completed, placed = queues.get(account, (number - 1, number - 1))
                    if log.topics[0] == FILLED_TOPIC:
                        completed = max(completed, number)
                    queues[account] = completed, max(placed, number)
        self.queues = {account: queue for account, queue in queues.items() if queue[0] < queue[1]}
        self._read = self._searched = head
        self._checks.finish()

    async def _is_still_idle(self, venue: bytes, head: BlockRef, now: float) -> bool:
        """Return whether an idle venue has no log in the new blocks, and no check is due."""
        is_idle = now - self._active_at >= ACTIVE_S and not self._checks.is_due(IDLE_CHECK_S)
        if not is_idle or self._searched is None or self._searched.number >= head.number:
            return False
        chain, until = self._watcher.chain, int(self._searched.number)
        search = chain.peek if isinstance(chain, PeekingChain) else chain.span
        while until < head.number:
            until, logs = await search([venue], until + 1, head, _TOPICS)
            if logs:
                return False
        return True

    async def _is_ancestor(self, block: BlockRef, head: BlockRef) -> bool:
        """Return whether no reorg has removed a block."""
        if block.number >= head.number:
            return False
        (header,) = await self._watcher.chain.by_number([block.number])
        return header.ref.hash == block.hash
