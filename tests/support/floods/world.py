"""Run a devnet of whole members in this process, on virtual time."""

import tempfile
from collections.abc import Awaitable, Callable
from contextlib import nullcontext
from dataclasses import dataclass, replace
from pathlib import Path
from unittest.mock import patch

import trio

from keeper.devnet import launch
from keeper.devnet.cluster import Cluster
from keeper.devnet.crowd import large_blocks
from keeper.devnet.feeds import Feeds, first_prices
from keeper.devnet.scenarios.liquidation import all_sealed
from keeper.devnet.sizing import DevnetSize
from keeper.settings.parameters import Parameters
from tests.support.scenarios.clusters import devnet
from tests.support.virtual_devnet.rig import virtual_keepers

BLOCK_S, ROUND_S = 2, 4
"""The time between two blocks, and between two rounds of a feed."""
STATES = 32
"""The states that a chain keeps. Each is a whole copy, with the outsider's accounts."""
ALLOWANCE_UUSD = 100_000 * 10**6


@dataclass(frozen=True, slots=True)
class Terms:
    """The terms of a network. The defaults are those of `keeper network new` on a rollup."""

    members: int = 4
    tick_ms: int = 1_000
    finality_s: int = 960
    has_exchanges: bool = True


def _with_allowance(parameters: Parameters) -> Parameters:
    hub, *others = parameters.margin.chains
    hub = replace(hub, confirmations=2, allowance=ALLOWANCE_UUSD)
    return replace(parameters, margin=replace(parameters.margin, chains=(hub, *others)))


def run_in_world[Result](
    terms: Terms, story: Callable[[Cluster, Feeds], Awaitable[Result]]
) -> Result:
    """Return the result of a story on a new network. `clock.install` must have been called."""

    async def main(folder: Path) -> Result:
        running = devnet(
            folder,
            terms.members,
            accounts=30,
            tick_ms=terms.tick_ms,
            finality_s=terms.finality_s,
            adjust=_with_allowance,
            history=STATES,
        )
        async with running as cluster, trio.open_nursery() as nursery:
            feeds = Feeds(cluster, first_prices(cluster), ROUND_S)
            nursery.start_soon(feeds.run)
            await cluster.wait("a sealed view", all_sealed, 120)
            async with large_blocks([anvil.rpc for anvil in cluster.chains.values()]):
                result = await story(cluster, feeds)
            nursery.cancel_scope.cancel()
        return result

    exchanges = launch.serving_exchanges if terms.has_exchanges else nullcontext
    with (
        patch.object(launch, "serving_exchanges", exchanges),
        tempfile.TemporaryDirectory() as folder,
        virtual_keepers() as virtual,
        patch("keeper.devnet.cluster.POLL_S", BLOCK_S),
        patch.object(DevnetSize, "block_s", BLOCK_S),
    ):
        return trio.run(main, Path(folder), clock=virtual)
