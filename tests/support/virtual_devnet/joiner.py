"""Count the auctions with the bid of a distant keeper without a seat, on virtual time.

    python -m tests.support.virtual_devnet.joiner FINALITY_S FOLDER

The auctions are those of orders. They are the hardest to reach, because each opens in a view that
moves the cut. The keepers are stopped while the orders wait for finality, which saves those views.
"""

from tests.support.faults.virtual_time import clock  # isort: skip

import sys
from collections import Counter
from contextlib import AsyncExitStack
from pathlib import Path
from unittest.mock import patch

import trio

from keeper.common.units import ceil_div
from keeper.devnet import launch, playground
from keeper.devnet.cluster import Cluster
from keeper.devnet.feeds import Feeds, publishing_prices
from keeper.devnet.scenarios import liquidation
from keeper.devnet.scenarios.arena import traders as arena_traders
from keeper.devnet.scenarios.arena.market import PriceReplay
from keeper.devnet.sizing import SPARE_ACCOUNTS, DevnetSize
from policies.records.auction import AuctionRecord
from policies.records.format import entries_in
from tests.support.chains.finality_steps import FinalitySteps
from tests.support.figures import figure
from tests.support.scenarios.clusters import add_keeper, devnet
from tests.support.virtual_devnet.distance import distant_node
from tests.support.virtual_devnet.rig import virtual_keepers

MEMBERS = 2
"""A committee of this size gives no seat to a newcomer, and one member's bid closes a round."""
ONE_WAY_S = 0.1
RPC_ROUND_TRIP_S = 0.05
STARTS_APART_S = 13
"""The keepers start at different times, so that their polls do not coincide."""
WARM_UP_S = 65
ORDERS = 20
AWARD_S = 20
BLOCK_S = 2
STATUS_POLL_S = 4
"""At a devnet's usual rate, the requests for the status take a third of the CPU time."""


async def _add_joiner(cluster: Cluster) -> None:
    """Add a bonded keeper, and fund every keeper's filler."""
    cluster.keepers.append(await add_keeper(cluster, "joiner"))
    for chain in cluster.contracts:
        wallet = cluster.wallets[chain.id]
        for keys in filter(None, (keeper.keys for keeper in cluster.keepers)):
            calls = playground.keeper_calls(cluster.spec, chain, wallet.address, keys.operator)
            await wallet.send(*calls)


async def _send_orders(cluster: Cluster, feeds: Feeds, seconds: int) -> None:
    traders = arena_traders.ArenaTraders(cluster, feeds, PriceReplay([]), 1, sys.exit)
    with (
        patch.multiple(
            arena_traders,
            ORDER_S=seconds / ORDERS,
            ORDER_LIFE_S=3_600,
            URGENT_LIFE_S=3_600,
        ),
        trio.move_on_after(seconds),
    ):
        await traders.send_orders()


async def _compete(cluster: Cluster, finality: FinalitySteps) -> None:
    seconds = finality.lag_s // 6  # in which the orders become final
    await _add_joiner(cluster)
    bonded_at = finality.final_at(clock.now() + BLOCK_S)
    await trio.sleep(bonded_at - finality.lag_s + WARM_UP_S - clock.now())
    first_final_at = finality.final_at(clock.now())
    last_final_at = finality.final_at(clock.now() + seconds)
    async with publishing_prices(cluster) as (feeds, nursery):
        nursery.start_soon(_send_orders, cluster, feeds, seconds)
        await trio.sleep(first_final_at - WARM_UP_S - clock.now())
        # The joiner's own polls must not find the cut, so they precede the members'.
        for keeper in reversed(cluster.keepers):
            await keeper.start()
            await trio.sleep(STARTS_APART_S)
        final_read_s = ceil_div(finality.lag_s + finality.step_s, 16)
        await trio.sleep(last_final_at + final_read_s + AWARD_S - clock.now())
    await launch.stop_keepers(cluster)


async def main(finality: FinalitySteps, folder: Path) -> None:
    starting = devnet(
        folder,
        MEMBERS,
        policies={"filling": "filling"},
        accounts=1 + SPARE_ACCOUNTS,
        finality_s=finality.lag_s + finality.step_s,
    )
    async with AsyncExitStack() as stack:
        with (  # blocks are final at once while the network is founded
            patch.object(FinalitySteps, "age_s", return_value=0),
            patch.object(Cluster, "skip_finality"),
        ):
            cluster = await stack.enter_async_context(starting)
            await cluster.wait("a sealed view", liquidation.all_sealed, 200)
            await launch.stop_keepers(cluster)
        await _compete(cluster, finality)
    record = entries_in(cluster.keepers[0].home / "records")
    auctions = [entry for entry in record if isinstance(entry, AuctionRecord)]
    bids = Counter(bid.bidder for auction in auctions for bid in auction.bids if bid.counted)
    joiner = cluster.keepers[-1].keys
    assert joiner is not None
    figure("auctions", len(auctions), "")
    figure("with the joiner's bid", bids[joiner.address], "")


if __name__ == "__main__":
    steps, directory = FinalitySteps(int(sys.argv[1]), 1), Path(sys.argv[2])
    with (
        virtual_keepers(steps, RPC_ROUND_TRIP_S, has_sandbox=False) as virtual,
        patch("keeper.devnet.cluster.POLL_S", STATUS_POLL_S),
        distant_node(directory / "joiner", ONE_WAY_S),
        patch.object(DevnetSize, "block_s", BLOCK_S),
    ):
        trio.run(main, steps, directory, clock=virtual)
