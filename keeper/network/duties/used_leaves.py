"""Learn from a chain's newest logs which sealed decisions have been executed.

An executed decision stays outstanding until its block is final, which can take a quarter of an
hour. Every keeper whose turn comes in that time would simulate it again. One query for the event
`LeafUsed` answers for all of them, so the requests follow the blocks and not the decisions.

This only saves work: a leaf that is missed here is simulated, and a reorg forgets all leaves.
"""

from collections import OrderedDict
from collections.abc import Iterable, Sequence
from contextlib import suppress

import trio

from keeper.chain.index.watcher import Watcher
from keeper.chain.port import BlockRef, Log
from keeper.chain.rate_limit import Priority, priority
from keeper.common.errors import RemoteFault
from keeper.contracts.records.events import LEAF_USED_TOPIC, leaf_used

LOOKBACK_BLOCKS = 8
"""Another keeper may have executed a decision this long before this one has learned of it."""
MAX_QUERIES, MAX_READ_S = 4, 2.0
"""The limits of one read, for which a decision waits. The blocks beyond them are skipped."""


def leaves_in(logs: Iterable[Log]) -> list[tuple[bytes, bytes]]:
    """Return the contract and the leaf of each decision that these logs show as executed."""
    return [(log.address, log.topics[1]) for log in logs if log.topics[:1] == (LEAF_USED_TOPIC,)]


class UsedLeaves:
    """The leaves that some contracts of one chain have used, also in blocks that are not final."""

    def __init__(self, watcher: Watcher, contracts: Sequence[bytes]) -> None:
        self._watcher, self._contracts = watcher, contracts
        self._used: OrderedDict[tuple[bytes, bytes], int] = OrderedDict()
        """(contract, leaf) → a block that has used it. It is kept until that block is final."""
        self._expected: OrderedDict[bytes, int] = OrderedDict()
        """Leaf → the first block that may use it, for the leaves that are not known as used."""
        self._last: BlockRef | None = None
        """The head of the last read."""
        self._next_block = 0
        self._lock = trio.Lock()

    def expect(self, leaf: bytes) -> None:
        """Look for a leaf from the newest blocks on, until it is found or forgotten."""
        if (head := self._watcher.head) is not None:
            self._expected.setdefault(leaf, max(0, head.number - LOOKBACK_BLOCKS))

    def expect_earlier(self, leaf: bytes) -> None:
        """Look for a leaf in all blocks that are not final, because its view was missed here."""
        if (final := self._watcher.index.newest) is None:
            self.expect(leaf)
            return
        self._expected[leaf] = final.number + 1
        self._expected.move_to_end(leaf, last=False)
        self._next_block = min(self._next_block, final.number + 1)

    def forget(self, leaf: bytes) -> None:
        """Stop looking for a leaf."""
        self._expected.pop(leaf, None)

    def add(self, contract: bytes, leaf: bytes, block: int) -> None:
        """Record that a leaf was used in or before a block."""
        self.forget(leaf)
        self._used[contract, leaf] = block

    def has(self, contract: bytes, leaf: bytes) -> bool:
        """Return whether a leaf was used at the last read."""
        final = self._watcher.index.newest
        return (contract, leaf) in self._used or (
            final is not None and leaf_used(final.table, contract, leaf)
        )

    async def read(self) -> None:
        """Read the blocks since the last read. If that fails, `has` keeps its answers."""
        with trio.move_on_after(MAX_READ_S), suppress(RemoteFault), priority(Priority.EXECUTOR):
            async with self._lock:
                if (head := self._watcher.head) not in (None, self._last):
                    await self._read_to(head)

    async def _read_to(self, head: BlockRef) -> None:
        chain, last, final = self._watcher.chain, self._last, self._watcher.index.newest
        while final and self._used and next(iter(self._used.values())) <= final.number:
            self._used.popitem(last=False)
        if last is not None and self._used and not await self._is_canonical(last, head):
            self._used.clear()
        self._last = head
        for _ in range(MAX_QUERIES):
            first = max(self._next_block, next(iter(self._expected.values()), head.number + 1))
            if first > head.number:
                break
            until, logs = await chain.span(self._contracts, first, head, [LEAF_USED_TOPIC])
            for contract, leaf in leaves_in(logs):
                self.add(contract, leaf, until)
            self._next_block = until + 1
        self._next_block = head.number + 1

    async def _is_canonical(self, block: BlockRef, head: BlockRef) -> bool:
        if block.number > head.number:
            return False
        return (await self._watcher.chain.by_number([block.number]))[0].ref == block
