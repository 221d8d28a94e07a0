"""Connect keepers to the devnet's stand-in exchanges without sockets, for rigs on virtual time.

A home needs `SECTION` in its settings. `prices` maps a coin such as "ETH" to 10**-8 USD.
"""

from collections.abc import AsyncIterator, Callable
from contextlib import AbstractContextManager, asynccontextmanager
from dataclasses import dataclass
from typing import Any
from unittest.mock import patch

import trio

from keeper.common.endpoint_url import EndpointUrl
from keeper.devnet.services.book_server import books_settings
from keeper.devnet.services.stand_in_books import EXCHANGES, Prices, serve_connection
from keeper.settings.template import section_text

SETTINGS = books_settings(1)
SECTION = "\n" + section_text("quotes", SETTINGS, comments=False)


@dataclass(frozen=True)
class _Link:
    outgoing: trio.MemorySendChannel[bytes]
    incoming: trio.MemoryReceiveChannel[bytes]

    async def send(self, message: bytes) -> None:
        await self.outgoing.send(message)

    async def receive(self) -> bytes:
        try:
            return await self.incoming.receive()
        except trio.EndOfChannel as error:
            raise trio.BrokenResourceError from error


def memory_books(
    prices: Prices | Callable[[str], Prices], opened: list[str] | None = None
) -> AbstractContextManager[Any]:
    """Return a context in which readers reach the stand-ins. `opened` logs their connections.

    A callable gives each new connection's prices from its exchange's name.
    """

    @asynccontextmanager
    async def connect(url: EndpointUrl) -> AsyncIterator[_Link]:
        name = url.target.removeprefix("/")
        if opened is not None:
            opened.append(name)
        exchange = EXCHANGES[name](prices(name) if callable(prices) else prices)
        request, requests = trio.open_memory_channel[bytes](8)
        push, pushed = trio.open_memory_channel[bytes](64)

        async def serve() -> None:
            with push:
                await serve_connection(exchange, _Link(push, requests))

        failure: Exception | None = None
        async with trio.open_nursery() as nursery:
            nursery.start_soon(serve)
            try:
                yield _Link(request, pushed)
            except Exception as error:  # noqa: BLE001 raised below, so that it is not in a group
                failure = error
            nursery.cancel_scope.cancel()
        if failure is not None:
            raise failure

    return patch("keeper.network.books.reader.open_websocket", connect)
