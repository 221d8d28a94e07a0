"""Run the devnet's main job with keeper processes, beside an outsider's floods through the fall."""

import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import trio

from keeper.devnet import launch
from keeper.devnet.crowd import large_blocks
from keeper.devnet.feeds import publishing_prices
from keeper.devnet.scenarios import liquidation
from keeper.devnet.traders import USD, Trader, TraderActions, make_traders
from keeper.transactions.calls import BatchCall
from tests.support.floods.accounts import PRICE_E8, SAFE_PPM, Accounts
from tests.support.floods.outsider import FIRST_EMPTY, FIRST_FUNDED, ChainFlood, dust_closes
from tests.support.floods.peers import replay_gossip
from tests.support.scenarios.clusters import devnet

CROWD, REQUESTS = 360, 1_000
"""The accounts with dust orders, and the requests for credit in each wave."""


def _requests(accounts: Accounts, _: Sequence[Trader], wave: int) -> Iterator[BatchCall]:
    for at in range(REQUESTS):  # a tenth are of new accounts
        index = FIRST_EMPTY + (wave * REQUESTS + at) * (at % 10 == 0)
        yield accounts.at_venue("request_credit", index, 10**6 * USD)


async def flooded_report() -> dict[str, Any]:
    options = liquidation.Options()
    with tempfile.TemporaryDirectory() as folder:
        running = devnet(Path(folder), 4, announce=_silent, tick_ms=launch.TICK_MS)
        async with running as cluster, publishing_prices(cluster) as (feeds, nursery):
            await cluster.wait("a sealed view", liquidation.all_sealed, 60)
            accounts = Accounts(cluster)
            traders = make_traders(cluster, options.seed, options.traders, PRICE_E8)
            indices = range(FIRST_FUNDED, FIRST_FUNDED + CROWD)
            crowd = [accounts.trader(at, 150, SAFE_PPM, in_crowd=True) for at in indices]
            everybody = TraderActions(cluster, [*traders, *crowd])
            async with large_blocks([anvil.rpc for anvil in cluster.chains.values()]):
                await liquidation.take_positions(cluster, everybody, everybody, options, _silent)
                nursery.start_soon(ChainFlood([dust_closes, _requests]).run, accounts, crowd)
                nursery.start_soon(replay_gossip, cluster.keepers)
                await trio.sleep(10)
                honest = TraderActions(cluster, traders)
                return await liquidation.fall_and_clear(cluster, honest, feeds, options, _silent)
    raise AssertionError("the floods have cancelled the scenario")


def _silent(_: str) -> None:
    """Print no progress."""
