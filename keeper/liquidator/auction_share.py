"""Measure how much of a venue's debt is behind auctioned feeds, without a running liquidator.

The borrowers are not known before the scan, so the most recent ones stand in for all.
"""

from contextlib import suppress

import trio

from keeper.chain.evm.client import EvmChain
from keeper.common.errors import RemoteFault
from keeper.liquidator.indexer import POSITIONS_PER_BATCH
from keeper.venues.block_reader import BlockReader
from keeper.venues.lending.indexed import IndexedVenue

SAMPLE_QUERIES, SAMPLE_S = 10, 10.0
"""The search for recent borrowers ends after this many log queries, or this time."""


async def sample_auctioned_ppm(
    chain: EvmChain, venue: IndexedVenue, first_block: int
) -> int | None:
    """Return the auctioned share of recent borrowers' debt, or None if it cannot be measured."""
    keys: set[bytes] = set()
    head = await chain.head()
    with trio.move_on_after(SAMPLE_S), suppress(RemoteFault):
        last = int(head.ref.number)
        for _ in range(SAMPLE_QUERIES):
            first = max(first_block, last + 1 - chain.blocks_per_log_query)
            if first > last or len(keys) >= POSITIONS_PER_BATCH:
                break
            _, logs = await chain.span(venue.addresses, first, head.ref, venue.topics)
            keys |= venue.people(logs)
            last = first - 1
    with suppress(RemoteFault, ValueError):
        reader = BlockReader(chain, await chain.head())
        await venue.refresh(sorted(keys)[:POSITIONS_PER_BATCH], reader)
        await venue.read_values(reader)
        await venue.find_feeds(reader.head)
    return venue.auctioned_ppm
