"""A simulated chain that grows with the clock."""

import trio
import trio.testing

from keeper.chain.port import BlockRef, Header, Level
from keeper.common.hashing import keccak
from keeper.common.units import BlockNumber, ChainId, Timestamp, Wei

CHAIN, GENESIS, BEFORE = ChainId(7), 1_700_000_000, 100


class Blocks:
    """A simulated chain that grows with the clock and answers with a small latency."""

    def __init__(self, block_s: float) -> None:
        self.block_s, self.looks = block_s, 0

    def at(self, number: int) -> Header:
        """Return a block; some clients give all blocks within a second the same timestamp."""
        name = [keccak(height.to_bytes(8, "big")) for height in (number, max(0, number - 1))]
        time = Timestamp(GENESIS + int(number * self.block_s))
        ref = BlockRef(CHAIN, BlockNumber(number), name[0])
        return Header(ref, name[1], time, bytes(32), bytes(32), Wei(1), 1, 0)

    async def head(self, level: Level = Level.UNSAFE) -> Header:
        self.looks += 1
        newest = BEFORE + int(trio.current_time() / self.block_s)
        await trio.sleep(0.02)
        return self.at(newest)

    async def block(self, block_hash: bytes) -> Header | None:
        return next(
            (header for n in range(999) if (header := self.at(n)).ref.hash == block_hash), None
        )

    async def by_number(self, numbers):
        return [self.at(number) for number in numbers]

    async def ancestors(self, last: BlockRef, first: int):
        return tuple(self.at(number) for number in range(first, last.number + 1))
