"""The far end of the keeper's HTTP connections, in memory or on loopback sockets.

`Network.install` redirects trio's TCP connections and the `requests` package to the services of
the world. The keeper's own HTTP clients and server run unchanged. Other addresses refuse.
"""

import copy
import io
import json
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch
from urllib.parse import urlsplit

import requests
import trio
import urllib3
from trio.testing import memory_stream_pair

from tests.support.faults import clock
from tests.support.reach import recorder

LATENCY_S = 0.1
"""The round trip to every service."""
HANG_S = 300.0
"""A service that does not answer closes the connection after this time."""


@dataclass(frozen=True, slots=True)
class HttpRequest:
    """A request. `target` is the path with its query, and header names are in lower case.

    A message on a WebSocket has no method.
    """

    method: str
    target: str
    body: bytes = b""
    headers: dict[str, str] = field(default_factory=dict)

    @property
    def path(self) -> str:
        return self.target.partition("?")[0]

    @property
    def query(self) -> str:
        """The query without the question mark."""
        return self.target.partition("?")[2]


@dataclass(frozen=True, slots=True)
class HttpReply:
    """A response. It arrives `delay_s` later than usual."""

    body: bytes
    status: int = 200
    headers: tuple[tuple[str, str], ...] = (("Content-Type", "application/json"),)
    delay_s: float = 0.0

    def encode(self) -> bytes:
        """Return it in HTTP/1.1."""
        lines = "".join(f"{name}: {value}\r\n" for name, value in self.headers)
        head = f"HTTP/1.1 {self.status} -\r\n{lines}Content-Length: {len(self.body)}\r\n\r\n"
        return head.encode() + self.body


def json_reply(value: Any, status: int = 200) -> HttpReply:
    return HttpReply(json.dumps(value).encode(), status)


Exchange = Callable[[HttpRequest], Callable[[], HttpReply | None]]
"""Called when a request leaves. Its result is called on arrival; None means no answer."""


def _take_request(buffer: bytearray) -> HttpRequest | None:
    head, found, rest = bytes(buffer).partition(b"\r\n\r\n")
    if not found:
        return None
    first, *lines = head.decode().split("\r\n")
    headers = {name.lower(): value for name, _, value in (line.partition(": ") for line in lines)}
    length = int(headers.get("content-length", 0))
    if len(rest) < length:
        return None
    del buffer[: len(head) + len(found) + length]
    method, target, _ = first.split(" ")
    return HttpRequest(method, target, rest[:length], headers)


async def _respond(arrive: Callable[[], HttpReply | None], latency_s: float = LATENCY_S) -> bytes:
    await trio.sleep(latency_s / 2)
    reply = arrive()
    await trio.sleep(HANG_S if reply is None else latency_s / 2 + reply.delay_s)
    return b"" if reply is None else reply.encode()


async def _copy(source: trio.abc.Stream, sink: trio.abc.Stream, both: trio.CancelScope) -> None:
    with suppress(trio.BrokenResourceError):
        async for data in source:
            await sink.send_all(data)
    both.cancel()


class Connection(trio.abc.Stream):
    """A client's connection. The service answers inside the client's `receive_some`."""

    def __init__(self, exchange: Exchange, latency_s: float = LATENCY_S) -> None:
        self._exchange, self._latency_s = exchange, latency_s
        self._sent, self._unread = bytearray(), memoryview(b"")

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        await trio.lowlevel.checkpoint_if_cancelled()
        self._sent += data

    async def wait_send_all_might_not_block(self) -> None:
        await trio.lowlevel.checkpoint()

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        if not self._unread and (request := _take_request(self._sent)):
            latency_s = self._latency_s if clock.CLOCKS.virtual else 0  # a set-up need not wait
            self._unread = memoryview(await _respond(self._exchange(request), latency_s))
        size = max_bytes or len(self._unread)
        data, self._unread = self._unread[:size], self._unread[size:]
        return bytes(data)

    async def aclose(self) -> None:
        self._sent.clear()


class _Listener(trio.abc.Listener[trio.abc.Stream]):
    """The listening socket of the keeper's own HTTP server."""

    def __init__(self) -> None:
        self._incoming, self._accepted = trio.open_memory_channel[trio.abc.Stream](0)

    async def connect(self) -> trio.abc.Stream:
        """Return the client's end of a new connection."""
        stream, far_end = memory_stream_pair()
        # The server asks a stream's socket for the client's address.
        vars(far_end)["socket"] = SimpleNamespace(getpeername=lambda: ("127.0.0.1", 0))
        await self._incoming.send(far_end)
        return stream

    async def accept(self) -> trio.abc.Stream:
        return await self._accepted.receive()

    async def aclose(self) -> None:
        self._accepted.close()


class Network:
    """The services by loopback port, and the keeper's HTTP server on `keeper_port`."""

    def __init__(self, keeper_port: int) -> None:
        self.keeper_port = keeper_port
        self.services: dict[int, Exchange] = {}
        self.websockets: dict[int, Callable[[], trio.abc.Stream]] = {}
        """The ports among `services` whose connections are WebSockets, and how to open one."""
        self.commands_reach_keeper = False
        """Whether the product's own clients can connect to `keeper_port`."""
        self._listeners: dict[int, _Listener | None] = {keeper_port: None}
        self._open_stream, self._open_listeners = trio.open_tcp_stream, trio.open_tcp_listeners

    def install(self) -> None:
        """Redirect the connections of this process to the services."""

        def send(adapter: Any, prepared: Any, timeout: Any = None, **_: Any) -> Any:
            return adapter.build_response(prepared, self._send_blocking(prepared, timeout))

        vars(trio).update(open_tcp_stream=self._connect, open_tcp_listeners=self._listen)
        patch("requests.adapters.HTTPAdapter.send", send).start()
        recorder.watch_product()  # a story with only exchanges has no chain that would start it

    def uninstall(self) -> None:
        vars(trio).update(
            open_tcp_stream=self._open_stream, open_tcp_listeners=self._open_listeners
        )

    async def _connect(self, host: str, port: int, **options: Any) -> trio.abc.Stream:
        if host == "127.0.0.1" and port in self.services:
            await trio.lowlevel.checkpoint()
            if port in self.websockets:
                return self.websockets[port]()
            return Connection(self.services[port])
        listener = self._listeners.get(port) if self.commands_reach_keeper else None
        if host == "127.0.0.1" and listener:
            return await listener.connect()
        if host == "127.0.0.1" and not clock.CLOCKS.virtual:  # a story's set-up uses anvil
            return await self._open_stream(host, port, **options)
        raise ConnectionRefusedError(f"the world has no service at {host}:{port}")

    async def _listen(self, port: int, **options: Any) -> Any:
        if port not in self._listeners:
            return await self._open_listeners(port, **options)
        self._listeners[port] = _Listener()
        return [self._listeners[port]]

    def at_port(self, port: int) -> Network:
        """Let a command serve a page beside the node. The result's `get` reads that page."""
        self._listeners.setdefault(port, None)
        view = copy.copy(self)
        view.keeper_port = port
        return view

    def _send_blocking(self, prepared: Any, timeout: Any) -> urllib3.HTTPResponse:
        url, body = urlsplit(prepared.url), prepared.body or b""
        if url.hostname != "127.0.0.1" or url.port not in self.services:
            raise requests.ConnectionError(f"the world has no service at {url.netloc}")
        headers = {name.lower(): value for name, value in prepared.headers.items()}
        body = body.encode() if isinstance(body, str) else body
        reply = self.services[url.port](
            HttpRequest(prepared.method, prepared.path_url, body, headers)
        )()
        if reply is None:
            clock.block((timeout[1] if isinstance(timeout, tuple) else timeout) or HANG_S)
            raise requests.ReadTimeout("no answer")
        clock.block(LATENCY_S + reply.delay_s)
        return urllib3.HTTPResponse(
            io.BytesIO(reply.body), dict(reply.headers), reply.status, preload_content=False
        )

    async def serve_on_sockets(self, nursery: trio.Nursery) -> None:
        """Offer the services to another process."""

        async def serve(stream: trio.SocketStream) -> None:
            exchange, received = self.services[stream.socket.getsockname()[1]], bytearray()
            try:
                async for data in stream:
                    received += data
                    if request := _take_request(received):
                        await stream.send_all(await _respond(exchange(request)))
            except trio.BrokenResourceError:
                return

        async def relay(stream: trio.SocketStream) -> None:
            far_end = self.websockets[stream.socket.getsockname()[1]]()
            async with far_end, trio.open_nursery() as directions:
                directions.start_soon(_copy, stream, far_end, directions.cancel_scope)
                directions.start_soon(_copy, far_end, stream, directions.cancel_scope)

        for port in self.services:
            listeners = await self._open_listeners(port, host="127.0.0.1")
            handler = relay if port in self.websockets else serve
            nursery.start_soon(trio.serve_listeners, handler, listeners)

    async def get(self, path: str, body: bytes = b"") -> Any:
        """Return the JSON of one of the keeper's pages, or None if it has none now.

        A body is posted, as the page's own script would post it.
        """
        received = b""
        head = f"{'POST' if body else 'GET'} {path} HTTP/1.1\r\nHost: localhost\r\n"
        head += f"Origin: http://localhost\r\nContent-Length: {len(body)}\r\n" if body else ""
        try:
            stream: trio.abc.Stream
            if listener := self._listeners[self.keeper_port]:
                stream = await listener.connect()
            elif clock.CLOCKS.virtual:
                return None
            else:
                stream = await self._open_stream("127.0.0.1", self.keeper_port)
            async with stream:
                await stream.send_all(f"{head}\r\n".encode() + body)
                async for data in stream:
                    received += data
            return json.loads(received.partition(b"\r\n\r\n")[2])
        except OSError, trio.BrokenResourceError, ValueError:
            return None
