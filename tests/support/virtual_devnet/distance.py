"""Delay the peer-to-peer traffic of nodes that run as tasks."""

import math
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from pathlib import Path
from typing import Any
from unittest.mock import patch

import trio
from libp2p.io.trio import TrioTCPStream

from tests.support.virtual_devnet.keepers import running_home

_CLOSED = trio.BrokenResourceError, trio.ClosedResourceError


async def _forward(source: trio.abc.Stream, sink: trio.abc.Stream, delay_s: float) -> None:
    sender, in_flight = trio.open_memory_channel[tuple[float, bytes]](math.inf)

    async def read() -> None:
        with sender, suppress(*_CLOSED):
            async for data in source:
                sender.send_nowait((trio.current_time() + delay_s, bytes(data)))

    async with trio.open_nursery() as nursery, sink:
        nursery.start_soon(read)
        with suppress(*_CLOSED):
            async for arrival, data in in_flight:
                await trio.sleep_until(arrival)
                await sink.send_all(data)


def distant_node(home: Path, delay_s: float) -> AbstractContextManager[Any]:
    """Return a context in which each byte to or from the node of a home takes `delay_s`."""
    return _delayed(delay_s, lambda: running_home() == home)


def distant_nodes(delay_s: float) -> AbstractContextManager[Any]:
    """Return a context in which each byte between two nodes takes `delay_s`."""
    return _delayed(delay_s / 2, lambda: True)  # both ends delay it


def _delayed(delay_s: float, is_distant: Callable[[], bool]) -> AbstractContextManager[Any]:
    initialize = TrioTCPStream.__init__

    def connect(connection: TrioTCPStream, stream: trio.SocketStream) -> None:
        initialize(connection, stream)
        if is_distant():
            connection.get_remote_address()  # the connection keeps it
            connection.stream, far = map(trio.SocketStream, trio.socket.socketpair())
            trio.lowlevel.spawn_system_task(_forward, far, stream, delay_s)
            trio.lowlevel.spawn_system_task(_forward, stream, far, delay_s)

    return patch.object(TrioTCPStream, "__init__", connect)
