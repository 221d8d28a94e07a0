"""Find the latest moment at which a transaction could have reached a block.

A block holds transactions that arrived before its time. Headers give that time in whole seconds.
Where several blocks share a second, each is at least one block time after the one before it. That
is exact on Base, and errs against the keeper on Arbitrum.

Source: "200ms Native Blocks" at docs.base.org.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from keeper.chain.port import Chain
from keeper.common.chains.facts import FACTS

MAX_SHARING_MS = 500
"""The longest block time that is used to place blocks within their second."""


@dataclass(frozen=True, slots=True)
class BlockTimes:
    """The unix times in milliseconds of a block and of its parent."""

    parent_ms: int
    own_ms: int

    def lead(self, arrival_ms: int) -> int:
        """Return how many blocks before this one a transaction is mined, or -1 if after it."""
        if arrival_ms > self.parent_ms:
            return 0 if arrival_ms <= self.own_ms else -1
        return 1 + (self.parent_ms - arrival_ms) // max(1, self.own_ms - self.parent_ms)


def block_times(timestamps: Sequence[int], block_ms: int) -> BlockTimes:
    """Return the times of the last of some consecutive blocks, given their timestamps."""

    def time_ms(at: int) -> int:
        return 1_000 * timestamps[at] + min(999, block_ms * timestamps[:at].count(timestamps[at]))

    return BlockTimes(time_ms(-2), time_ms(-1))


async def read_block_times(chain: Chain, number: int) -> BlockTimes:
    """Return the times of a block after the first.

    Raises:
        RemoteFault: the chain cannot be read.
    """
    facts = FACTS.get(chain.id)
    block_ms = facts.block_ms if facts and facts.block_ms <= MAX_SHARING_MS else 0
    first = max(0, number - (1_000 // block_ms if block_ms else 1))
    headers = await chain.by_number(range(first, number + 1))
    return block_times([header.timestamp for header in headers], block_ms)
