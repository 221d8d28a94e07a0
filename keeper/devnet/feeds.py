"""Keep the devnet's price feeds fresh, and move them in one jump (a shock) or along a series.

every `REPUBLISH_S`: set_answer(price) on every feed      shock: the next answer is lower
"""

from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Protocol

import trio

from keeper.chain.concurrent import gather
from keeper.chain.rpc import Rpc
from keeper.common.errors import ConfigError, LocalError, RemoteFault
from keeper.common.units import PPM, ChainId, symbol_text
from keeper.devnet.batch_sender import BatchSender
from keeper.devnet.control import take_price_requests
from keeper.devnet.nodes.litecoind import FIRST_PRICE
from keeper.network.deploy.contract_calls import transaction, view
from keeper.settings.network import ChainSpec
from policies.data.series import Candle, ReadOptions, read, without_advice

REPUBLISH_S = 15.0
"""How often an unchanged price is republished. Keepers reject prices older than two minutes."""
PLAYGROUND_REPUBLISH_S = 4.0
"""The interval on a devnet started with --keep, where a trader's order waits for the next price."""
ATTEMPTS, RETRY_S = 5, 1.0
"""A price that is not mined is published again, because the chain may have been paused."""
FIRST_PRICES = {"ETH-USD": 3_000 * 10**8, "USDC": 10**8, "LTC": FIRST_PRICE}


class FeedChains(Protocol):
    """Local chains with test feeds, and the wallets that own the feeds."""

    folder: Path
    wallets: dict[ChainId, BatchSender]
    price_requested: bool
    """Set after traders send orders, to have the prices published at once."""

    @property
    def contracts(self) -> Sequence[ChainSpec]:
        """The chains that have contracts."""


class Feeds:
    """Publishes prices to the test feeds from the deployer's wallets."""

    def __init__(
        self, cluster: FeedChains, prices: dict[str, int], fresh_s: float = REPUBLISH_S
    ) -> None:
        self.cluster, self.prices, self._fresh_s = cluster, dict(prices), fresh_s
        self.before_update: Callable[[], None] | None = None
        """Called before each regular update, to change `prices`."""

    async def run(self) -> None:
        """Publish regularly, and at once after orders or `keeper devnet shock`, until cancelled."""
        while True:
            self.cluster.price_requested = False
            await self.publish()
            due, requested = trio.current_time() + self._fresh_s, dict[str, int]()
            while not (requested or self.cluster.price_requested) and trio.current_time() < due:
                await trio.sleep(0.25)
                requested = take_price_requests(self.cluster.folder)
            self.prices |= {name: requested[name] for name in requested.keys() & self.prices.keys()}
            if self.before_update is not None and not requested:
                self.before_update()

    async def publish(self) -> None:
        """Publish every price now and wait until it is mined."""
        chains = [chain for chain in self.cluster.contracts if chain.feeds]
        await gather([partial(self._publish_on, chain) for chain in chains])

    async def _publish_on(self, chain: ChainSpec) -> None:
        prices = {feed.address: self.prices[symbol_text(feed.market)] for feed in chain.feeds}
        sends = [
            transaction("DevFeed", feed, "set_answer", price, gas=200_000)
            for feed, price in prices.items()
        ]
        for _ in range(ATTEMPTS - 1):
            with suppress(LocalError, RemoteFault):
                await self.cluster.wallets[chain.id].send(*sends)
                return
            await trio.sleep(RETRY_S)
        await self.cluster.wallets[chain.id].send(*sends)

    async def move(self, market: str, change_ppm: int) -> int:
        """Change one price by a relative amount, publish it, and return it."""
        self.prices[market] = self.prices[market] * (PPM + change_ppm) // PPM
        await self.publish()
        return self.prices[market]

    async def set(self, market: str, price_e8: int) -> None:
        """Set and publish one price."""
        self.prices[market] = price_e8
        await self.publish()


async def published_prices(chains: Sequence[ChainSpec], rpcs: Mapping[int, Rpc]) -> dict[str, int]:
    """Return the latest price of every feed, by symbol."""
    prices = {}
    for chain in chains:
        for feed in chain.feeds:
            answer = await view(rpcs[chain.id], "DevFeed", feed.address, "latestAnswer")
            prices[symbol_text(feed.market)] = answer
    return prices


def read_series(path: Path) -> list[int]:
    """Return the closing prices of `read_candles`, in 10**-8 USD."""
    return [candle.close for candle in read_candles(path)]


def read_candles(path: Path) -> list[Candle]:
    """Return the candles of a series file, oldest first; rows need no time.

    Raises:
        ConfigError: the file cannot be read, or holds no series.
    """
    try:
        all_series = read(path, ReadOptions(timed=False))
    except (OSError, ValueError) as error:
        cause = without_advice(error)
        raise ConfigError(
            f"cannot read the prices: {cause}",
            where=str(path),
            remedy="correct the file: it needs dollar prices like 1234.50, and any dates like"
            " 2024-08-05"
            if cause != str(error)
            else "",
        ) from error
    if len(all_series) > 1:
        names = ", ".join(series.market for series in all_series)
        raise ConfigError(f"prices of several markets: {names}", where=str(path))
    return list(all_series[0])


def first_prices(cluster: FeedChains) -> dict[str, int]:
    """Return the first prices of a fresh devnet, by symbol."""
    names = {symbol_text(feed.market) for chain in cluster.contracts for feed in chain.feeds}
    return {name: FIRST_PRICES[name] for name in sorted(names)}


@asynccontextmanager
async def publishing_prices(cluster: FeedChains) -> AsyncIterator[tuple[Feeds, trio.Nursery]]:
    """Publish prices inside the context. Other tasks may use the yielded nursery."""
    feeds = Feeds(cluster, first_prices(cluster))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(feeds.run)
        yield feeds, nursery
        nursery.cancel_scope.cancel()
