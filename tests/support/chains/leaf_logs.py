"""A watched chain that has only the logs of used leaves, and counts the requests for them."""

from types import SimpleNamespace

import trio

from keeper.chain.port import BlockRef, Log
from keeper.common.units import BlockNumber, ChainId
from keeper.contracts.records.events import LEAF_USED_TOPIC


class LeafLogs:
    """Stands for a `Watcher` and its chain. None of its blocks is final."""

    def __init__(self, chain: ChainId) -> None:
        self.id, self.chain, self.index = chain, self, SimpleNamespace(newest=None)
        self.requests, self.block_s, self._branch = 0, 1, 0
        self._logs: list[Log] = []

    @property
    def time(self) -> int:
        return int(trio.current_time())

    @property
    def head(self) -> BlockRef:
        return self._block(self.time // self.block_s)

    def _block(self, number: int) -> BlockRef:
        return BlockRef(self.id, BlockNumber(number), bytes([self._branch]))

    def use(self, contract: bytes, leaf: bytes) -> None:
        """Log a leaf in the next block."""
        block = self._block(self.head.number + 1)
        self._logs.append(Log(block, 0, b"", contract, (LEAF_USED_TOPIC, leaf), b""))

    def reorganize(self) -> None:
        """Replace all blocks by empty ones."""
        self._branch, self._logs = self._branch + 1, []

    async def by_number(self, numbers: list[int]) -> list[SimpleNamespace]:
        """Return headers, with only their references."""
        self.requests += 1
        return [SimpleNamespace(ref=self._block(number)) for number in numbers]

    async def span(
        self, addresses: object, first: int, last: BlockRef, topics: object
    ) -> tuple[int, list[Log]]:
        self.requests += 1
        return last.number, [log for log in self._logs if first <= log.block.number <= last.number]
