"""Count the auctions with the bid of a distant keeper without a seat, on virtual time.

    python -m tests.support.virtual_devnet.joiner PLAN FOLDER

PLAN is a `JoinerPlan` as JSON, and the output is a `JoinerResult`. The auctions are those of
orders. They are the hardest to reach, because each opens in a view that moves the cut. The keepers
are stopped while the orders wait for finality, which saves those views.
"""

# ruff: noqa: E402
from tests.support.faults import clock

clock.install()

import sys
from collections import Counter
from contextlib import AsyncExitStack
from pathlib import Path
from unittest.mock import patch

import msgspec
import trio

from keeper.common.units import ceil_div
from keeper.devnet import launch, playground
from keeper.devnet.chains import free_port
from keeper.devnet.cluster import Cluster, KeeperProcess
from keeper.devnet.feeds import Feeds, publishing_prices
from keeper.devnet.scenarios import liquidation
from keeper.devnet.scenarios.arena import traders as arena_traders
from keeper.devnet.scenarios.arena.market import PriceReplay
from keeper.devnet.sizing import SPARE_ACCOUNTS, DevnetSize
from policies.records.auction import AuctionRecord
from policies.records.format import entries_in
from tests.support.anvil import CACHE
from tests.support.faults.inline_policy import inline_policies
from tests.support.finality_steps import FinalitySteps
from tests.support.virtual_devnet.anvils import virtual_anvils
from tests.support.virtual_devnet.competition import STATUS_POLL_S, JoinerPlan, JoinerResult
from tests.support.virtual_devnet.distance import distant_node
from tests.support.virtual_devnet.keepers import keepers_as_tasks
from tests.support.virtual_devnet.socket_clock import SocketClock

MEMBERS = 2
"""A committee of this size gives no seat to a newcomer, and one member's bid closes a round."""
TICK_MS = 1_000
ONE_WAY_S = 0.1
RPC_ROUND_TRIP_S = 0.05
STARTS_APART_S = 13
"""The keepers start at different times, so that their polls do not coincide."""
WARM_UP_S = 65
ORDERS = 20
AWARD_S = 20


async def _add_joiner(cluster: Cluster) -> None:
    """Add a bonded keeper, and fund every keeper's filler."""
    joiner = KeeperProcess(MEMBERS, cluster.folder / "joiner", free_port(), free_port())
    launch.make_home(cluster, joiner, (launch.bootstrap_multiaddr(cluster.keepers[0]),))
    await launch.fund(cluster, [joiner])
    await launch.join(cluster, [joiner])
    launch.admit(cluster, joiner)
    cluster.keepers.append(joiner)
    for chain in cluster.contracts:
        wallet = cluster.wallets[chain.id]
        for keys in filter(None, (keeper.keys for keeper in cluster.keepers)):
            calls = playground.keeper_calls(cluster.spec, chain, wallet.address, keys.operator)
            await wallet.send(*calls)


async def _send_orders(cluster: Cluster, feeds: Feeds, plan: JoinerPlan) -> None:
    traders = arena_traders.ArenaTraders(cluster, feeds, PriceReplay([]), 1, sys.exit)
    with (
        patch.multiple(
            arena_traders,
            ORDER_S=plan.seconds / ORDERS,
            ORDER_LIFE_S=3_600,
            URGENT_LIFE_S=3_600,
        ),
        trio.move_on_after(plan.seconds),
    ):
        await traders.send_orders()


async def _compete(cluster: Cluster, plan: JoinerPlan) -> None:
    finality = plan.finality
    await _add_joiner(cluster)
    bonded_at = finality.final_at(clock.now() + plan.block_s)
    await trio.sleep(bonded_at - finality.lag_s + WARM_UP_S - clock.now())
    first_final_at = finality.final_at(clock.now())
    last_final_at = finality.final_at(clock.now() + plan.seconds)
    async with publishing_prices(cluster) as (feeds, nursery):
        nursery.start_soon(_send_orders, cluster, feeds, plan)
        await trio.sleep(first_final_at - WARM_UP_S - clock.now())
        # The joiner's own polls must not find the cut: they follow the members' after a step, and
        # precede them while the final block keeps moving.
        for keeper in cluster.keepers if finality.step_s > 1 else reversed(cluster.keepers):
            await keeper.start()
            await trio.sleep(STARTS_APART_S)
        final_read_s = ceil_div(finality.lag_s + finality.step_s, 16)
        await trio.sleep(last_final_at + final_read_s + AWARD_S - clock.now())
    await launch.stop_keepers(cluster)


async def main(plan: JoinerPlan, folder: Path) -> JoinerResult:
    starting = launch.run_cluster(
        folder,
        CACHE,
        keepers=MEMBERS,
        chains=2,
        announce=lambda _: None,
        policies={"filling": "filling"},
        tick_ms=TICK_MS,
        accounts=1 + SPARE_ACCOUNTS,
        finality_s=plan.finality.lag_s + plan.finality.step_s,
    )
    async with AsyncExitStack() as stack:
        with (  # blocks are final at once while the network is founded
            patch.object(FinalitySteps, "age_s", return_value=0),
            patch.object(Cluster, "skip_finality"),
        ):
            cluster = await stack.enter_async_context(starting)
            await cluster.wait("a sealed view", liquidation.all_sealed, 200)
            await launch.stop_keepers(cluster)
        await _compete(cluster, plan)
    record = entries_in(cluster.keepers[0].home / "records")
    auctions = [entry for entry in record if isinstance(entry, AuctionRecord)]
    bids = Counter(bid.bidder for auction in auctions for bid in auction.bids if bid.counted)
    *members, joiner = (bids[keeper.keys.address] for keeper in cluster.keepers if keeper.keys)
    return JoinerResult(auctions=len(auctions), joiner=joiner, members=members)


if __name__ == "__main__":
    given = msgspec.json.decode(sys.argv[1], type=JoinerPlan)
    directory = Path(sys.argv[2])
    with (
        virtual_anvils(given.finality, RPC_ROUND_TRIP_S),
        keepers_as_tasks(),
        inline_policies(),
        patch("keeper.devnet.cluster.POLL_S", STATUS_POLL_S),
        distant_node(directory / "joiner", ONE_WAY_S),
        patch.object(DevnetSize, "block_s", given.block_s),
    ):
        virtual = clock.go_virtual(clock.now(), SocketClock())
        result = trio.run(main, given, directory, clock=virtual)
    sys.stdout.buffer.write(msgspec.json.encode(result))
