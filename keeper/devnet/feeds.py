"""Keeps the devnet's price feeds fresh, and moves them: by a shock, or along a recorded series.

every `FRESH_S`: set_answer(price) on every feed      shock: the next answer is lower
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import trio

from keeper.common.errors import ConfigError
from keeper.common.units import PPM, symbol_text
from keeper.contracts import encode_call
from keeper.devnet.cluster import Cluster
from keeper.devnet.control import take_wishes
from keeper.devnet.litecoind import FIRST_PRICE
from keeper.transactions.batch_sender import BatchCall
from policies.data.series import Reading, read

FRESH_S = 15.0
"""How often an unchanged price is published again; keepers take none older than two minutes."""


class Feeds:
    """Publishes with the deployer's wallets."""

    def __init__(self, cluster: Cluster, prices: dict[str, int]) -> None:
        self.cluster, self.prices = cluster, dict(prices)
        self._moved = trio.Event()

    async def run(self) -> None:
        """Publish until cancelled."""
        while True:
            await self.publish()
            with trio.move_on_after(FRESH_S):
                await self._moved.wait()
            self._moved = trio.Event()

    async def obey(self, folder: Path) -> None:
        """Publish, and take up wishes that other commands leave in a directory, until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.run)
            while True:
                for market, price in take_wishes(folder).items():
                    if market in self.prices:
                        await self.set(market, price)
                await trio.sleep(0.5)

    async def publish(self) -> None:
        """Publish every price now and wait until it is mined."""
        for chain in self.cluster.spec.chains:
            sends = [
                BatchCall(
                    feed.address,
                    encode_call("DevFeed", "set_answer", self.prices[symbol_text(feed.market)]),
                    gas=200_000,
                )
                for feed in chain.feeds
            ]
            if sends:
                await self.cluster.wallets[chain.id].send(*sends)

    async def move(self, market: str, change_ppm: int) -> int:
        """Move one price by a share of itself, publish it, and return it."""
        self.prices[market] = self.prices[market] * (PPM + change_ppm) // PPM
        await self.publish()
        return self.prices[market]

    async def set(self, market: str, price_e8: int) -> None:
        """Set and publish one price."""
        self.prices[market] = price_e8
        await self.publish()


def read_series(path: Path) -> list[int]:
    """Return the prices of a series file in 10**-8 USD, oldest first; rows need no time.

    Raises:
        ConfigError: the file cannot be read, or holds no series.
    """
    try:
        found = read(path, Reading(timed=False))
    except (OSError, ValueError) as error:
        raise ConfigError(f"cannot read the prices: {error}", where=str(path)) from error
    if len(found) > 1:
        names = ", ".join(series.market for series in found)
        raise ConfigError(f"prices of several markets: {names}", where=str(path))
    return [bar.close for bar in found[0]]


def markets_of(cluster: Cluster) -> dict[str, int]:
    """Return the first prices of a fresh devnet, by symbol."""
    names = {symbol_text(feed.market) for chain in cluster.spec.chains for feed in chain.feeds}
    first = {"ETH-USD": 3_000 * 10**8, "USDC": 10**8, "LTC": FIRST_PRICE}
    assert names <= first.keys(), f"a market without a first price: {names - first.keys()}"
    return {name: first[name] for name in sorted(names)}


@asynccontextmanager
async def telling(cluster: Cluster) -> AsyncIterator[tuple[Feeds, trio.Nursery]]:
    """Tell prices for the length of the block; what else runs beside it may join the nursery."""
    feeds = Feeds(cluster, markets_of(cluster))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(feeds.run)
        yield feeds, nursery
        nursery.cancel_scope.cancel()
