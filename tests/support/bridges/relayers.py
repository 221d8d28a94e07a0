"""Bridge relayers that exchange frames instantly and pay from their chains' funded accounts."""

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager

import trio

from keeper.bridges.origins import origins_of
from keeper.bridges.port import Bridge, BridgeCall
from keeper.bridges.relayer import BridgeRelayer
from keeper.common.storage.store import Store
from keeper.common.units import ChainId
from tests.support.bridges.hyperlane import Site


@asynccontextmanager
async def running(
    bridge: Bridge, keys: Sequence[bytes], sites: Mapping[ChainId, Site], silent: frozenset[int]
) -> AsyncIterator[list[bytes]]:
    """Run a relayer for each key except the silent ones. Yields all published frames."""
    published: list[bytes] = []
    bridge_relayers: dict[int, BridgeRelayer] = {}

    def voice(me: int) -> Callable[[bytes], None]:
        def say(frame: bytes) -> None:
            published.append(frame)
            for place, other in bridge_relayers.items():
                if place != me:
                    other.receive_frame(frame)

        return say

    def submitter(me: int) -> Callable[[BridgeCall], Awaitable[bool]]:
        async def bring(call: BridgeCall) -> bool:
            site = sites[call.chain]
            return (await site.attempt(call, site.harness.accounts[me])).succeeded

        return bring

    chains = {chain: site.chain for chain, site in sites.items()}
    for me, key in enumerate(keys):
        if me not in silent:
            origins = origins_of([bridge], key)
            bridge_relayers[me] = BridgeRelayer(
                origins,
                Store(":memory:"),
                chains,
                voice(me),
                submitter(me),
                turn_s=0.2,
                poll_s=0.02,
            )
    async with trio.open_nursery() as nursery:
        for relayer in bridge_relayers.values():
            nursery.start_soon(relayer.run)
        yield published
        nursery.cancel_scope.cancel()
