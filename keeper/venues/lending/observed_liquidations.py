"""Value the liquidations that any account made, at the prices of their own blocks."""

from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Protocol

from keeper.chain.concurrent import gather
from keeper.chain.port import BlockRef, Chain, Log
from keeper.chain.port import Call as Read
from keeper.common.errors import RemoteFault
from keeper.venues.port import outputs
from keeper.venues.pricing import bounded_price

MAX_VALUED_BLOCKS = 16
"""Blocks of one batch of events whose prices are read to value their liquidations."""


@dataclass(frozen=True, slots=True)
class ObservedLiquidation:
    """A liquidation by any account: the position's key, and µUSD repaid and gained before gas."""

    key: bytes
    log: Log
    repaid: int
    bonus: int


class LiquidationEvents(Protocol):
    """A venue that decodes its liquidations."""

    chain: Chain

    def liquidations(
        self, logs: Iterable[Log], prices: Mapping[bytes, int] | None = None
    ) -> list[ObservedLiquidation]:
        """Return the liquidations among these events; `prices` has their block's, by token."""
        ...

    def token_price_reads(self) -> dict[bytes, Read]:
        """Return, by token, the reads of the dollar prices that `liquidations` uses."""
        ...


async def valued_liquidations(
    venue: LiquidationEvents, logs: Iterable[Log]
) -> list[ObservedLiquidation]:
    """Return the liquidations among these events."""
    by_block: dict[BlockRef, list[Log]] = {}
    for liquidation in venue.liquidations(logs):
        by_block.setdefault(liquidation.log.block, []).append(liquidation.log)
    reads, recent = venue.token_price_reads(), list(by_block)[-MAX_VALUED_BLOCKS:]

    async def value(block: BlockRef) -> list[ObservedLiquidation]:
        prices: list[bytes] = []
        with suppress(RemoteFault):  # the endpoint may have pruned that block's state
            prices = await outputs(venue.chain, [*reads.values()] * (block in recent), block)
        by_token = dict(zip(reads, map(bounded_price, prices), strict=False))
        return venue.liquidations(by_block[block], by_token)

    return [row for rows in await gather([partial(value, b) for b in by_block]) for row in rows]
