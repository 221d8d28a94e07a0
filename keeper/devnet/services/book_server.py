"""Serve stand-in exchanges on loopback, whose books follow a devnet's feeds."""

import statistics
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path

import trio
import trio_websocket

from keeper.chain.rpc import Rpc
from keeper.chain.socket_rpc import WebsocketLink
from keeper.common.errors import RemoteFault
from keeper.common.units import ChainId, symbol_text
from keeper.devnet.services.stand_in_books import EXCHANGES, STEP_S, Prices, serve_connection
from keeper.network.books.service import coin_of
from keeper.network.deploy.contract_calls import view
from keeper.settings.network import ChainSpec, Feed
from keeper.settings.sections import Quotes
from keeper.settings.template import section_text

EXCHANGES_FILE = "exchanges.toml"
"""The settings with which every keeper of a devnet reads its exchanges."""


@asynccontextmanager
async def serve_books(prices: Prices, port: int = 0) -> AsyncIterator[int]:
    """Serve each exchange under its name as the path, inside the context. Yield the port."""

    async def serve(request: trio_websocket.WebSocketRequest) -> None:
        with suppress(trio_websocket.ConnectionClosed):
            if (exchange := EXCHANGES.get(request.path.removeprefix("/"))) is None:
                await request.reject(404)
            else:
                await serve_connection(exchange(prices), WebsocketLink(await request.accept()))

    async with trio.open_nursery() as nursery:
        listen = partial(trio_websocket.serve_websocket, serve, "127.0.0.1", port, None)
        yield (await nursery.start(listen)).port
        nursery.cancel_scope.cancel()


def books_settings(port: int) -> Quotes:
    """Return the settings of a keeper that reads all exchanges at this port."""
    return Quotes(tuple(EXCHANGES), {name: f"ws://127.0.0.1:{port}/{name}" for name in EXCHANGES})


def books_section(folder: Path) -> str:
    """Return those settings for a devnet's keeper, or nothing if it has no exchanges."""
    path = folder / EXCHANGES_FILE
    return path.read_text() if path.exists() else ""


@asynccontextmanager
async def run_exchanges(
    folder: Path, chains: Sequence[ChainSpec], rpcs: Mapping[ChainId, Rpc], port: int = 0
) -> AsyncIterator[int]:
    """Serve books at the median of each coin's feeds, write their settings, and yield the port."""
    prices: dict[str, int] = {}
    answers: dict[str, dict[ChainId, int]] = {}

    async def read(chain: ChainId, feed: Feed) -> None:
        coin = coin_of(feed.market)
        with suppress(RemoteFault):  # a scenario may stop a chain or switch a feed off
            answer = await view(rpcs[chain], "DevFeed", feed.address, "latestAnswer")
            answers.setdefault(coin, {})[chain] = max(0, answer)
            prices[coin] = statistics.median_low(answers[coin].values())

    async def follow(chain: ChainId, feed: Feed) -> None:
        while True:
            await trio.sleep(STEP_S)
            await read(chain, feed)

    async with trio.open_nursery() as nursery:
        for chain in chains:
            for feed in (feed for feed in chain.feeds if symbol_text(feed.market).endswith("-USD")):
                await read(chain.id, feed)
                nursery.start_soon(follow, chain.id, feed)
        async with serve_books(prices, port) as port:
            text = section_text("quotes", books_settings(port), comments=False)
            await trio.Path(folder / EXCHANGES_FILE).write_text(f"\n{text}")
            yield port
        nursery.cancel_scope.cancel()
