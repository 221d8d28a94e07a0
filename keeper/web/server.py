"""A small HTTP/1.1 server for health, metrics, status and the page.

    GET path ─▶ known host? ─▶ route(path) ─┬─▶ Response     one request a connection, bounded
                                            └─▶ Stream       stays open while its reader keeps up

Only GET and HEAD; loopback by default; h11 parses, so no byte of a client is ours to interpret.
"""

import ipaddress
from collections.abc import Awaitable, Callable, Collection, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any
from urllib.parse import urlsplit

import h11
import trio

from keeper.common.errors import ConfigError

REQUEST_S = 5.0
"""A client that takes longer to say what it wants is cut off."""
MAX_CLIENTS = 64
"""Connections served at once: scrapers and a few browsers."""
MAX_STREAMS = 16
"""Connections that stay open: so many browsers, and scrapers keep their places."""
STALL_S = 10.0
"""A reader of a stream that takes nothing for so long is cut off; browsers come back alone."""
ANY_HOST = frozenset({"/livez", "/readyz", "/metrics"})
"""What orchestrators and scrapers ask for by whatever name they know us."""
HEADERS = (
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "no-referrer"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("cache-control", "no-store"),
    ("connection", "close"),
)


@dataclass(frozen=True, slots=True)
class Response:
    """What a route answers."""

    body: bytes
    status: int = 200
    content_type: str = "application/json"
    headers: tuple[tuple[str, str], ...] = ()


Send = Callable[[bytes], Awaitable[None]]
"""Returns once the reader's machine has taken the bytes."""


@dataclass(frozen=True, slots=True)
class StreamingResponse:
    """An answer that goes on: `feed` sends until it is cancelled, when the reader has gone."""

    feed: Callable[[Send], Awaitable[None]]
    content_type: str = "text/event-stream"


Route = Callable[[str], Response | StreamingResponse]
"""route(query) -> answer; must not block."""


class Server:
    """Serves routes on one address.

    Args:
        host, port: where to listen.
        routes: what answers each path.
        names: host names that browsers may come by, besides `host`, localhost and any address.
    """

    def __init__(
        self, host: str, port: int, routes: Mapping[str, Route], names: Collection[str] = ()
    ) -> None:
        self.host, self.port, self.routes = host, port, dict(routes)
        self._names = {"localhost", host.lower(), *(name.lower() for name in names)}
        self._slots = trio.CapacityLimiter(MAX_CLIENTS)
        self._streams = trio.CapacityLimiter(MAX_STREAMS)

    async def run(self, *, task_status: Any = trio.TASK_STATUS_IGNORED) -> None:
        """Serve until cancelled.

        Raises:
            ConfigError: the address is in use or is not ours.
        """
        try:
            listeners = await trio.open_tcp_listeners(self.port, host=self.host)
        except OSError as error:
            raise ConfigError(
                f"cannot listen: {error.strerror or error}",
                where=f"{self.host}:{self.port}",
                remedy="stop the program that uses the port (another keeper of this home?), "
                "or choose another [http] port",
            ) from error
        task_status.started()
        await trio.serve_listeners(self._client, listeners)

    async def _client(self, stream: trio.SocketStream) -> None:
        going = None
        try:
            async with self._slots:
                with trio.move_on_after(REQUEST_S):
                    going = await self._exchange(stream)
            if going is not None:
                await self._go_on(stream, *going)
        except (trio.BrokenResourceError, trio.ClosedResourceError, h11.ProtocolError):
            return  # the client went away or does not speak HTTP: nothing to tell it
        finally:
            await trio.aclose_forcefully(stream)

    async def _exchange(
        self, stream: trio.SocketStream
    ) -> tuple[h11.Connection, StreamingResponse] | None:
        """Answer one request; return what goes on after it."""
        connection = h11.Connection(h11.SERVER, max_incomplete_event_size=16 * 1024)
        event: Any = None
        while not isinstance(event, h11.Request):
            event = connection.next_event()
            if event is h11.NEED_DATA:
                connection.receive_data(await stream.receive_some(16 * 1024))
            elif isinstance(event, h11.ConnectionClosed):
                return None
        answer = self._answer(event)
        send = partial(_send, stream, connection)
        if isinstance(answer, StreamingResponse):
            headers = [("content-type", answer.content_type), *HEADERS]
            await send(h11.Response(status_code=200, headers=headers))
            if event.method != b"HEAD":
                return connection, answer
        else:
            headers = [
                ("content-type", answer.content_type),
                ("content-length", str(len(answer.body))),
                *answer.headers,
                *HEADERS,
            ]
            await send(h11.Response(status_code=answer.status, headers=headers))
            if event.method != b"HEAD":
                await send(h11.Data(data=answer.body))
        await send(h11.EndOfMessage())
        await stream.send_eof()
        return None

    async def _go_on(
        self, stream: trio.SocketStream, connection: h11.Connection, answer: StreamingResponse
    ) -> None:
        """Feed a stream until its reader has gone or stalls."""

        async def send(data: bytes) -> None:
            with trio.fail_after(STALL_S):
                await _send(stream, connection, h11.Data(data=data))

        async def listen(scope: trio.CancelScope) -> None:
            while await stream.receive_some(1024):
                pass  # whatever it says now is not for us; the end of it is
            scope.cancel()

        try:
            self._streams.acquire_on_behalf_of_nowait(stream)
        except trio.WouldBlock:
            return
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(listen, nursery.cancel_scope)
                await answer.feed(send)
        except* (trio.TooSlowError, trio.BrokenResourceError, trio.ClosedResourceError):
            pass  # the reader stalls or has gone
        finally:
            self._streams.release_on_behalf_of(stream)

    def _answer(self, request: h11.Request) -> Response | StreamingResponse:
        if request.method not in {b"GET", b"HEAD"}:
            return Response(b'{"error":"only GET"}', 405)
        host = next((value for name, value in request.headers if name == b"host"), b"")
        try:
            parts = urlsplit(request.target.decode("ascii", "replace"))
            ours = not host or self.is_ours(host.decode("ascii", "replace"))
        except ValueError:  # brackets that hold no address
            return Response(b'{"error":"no such address"}', 400)
        route = self.routes.get(parts.path)
        if route is None:
            known = " ".join(sorted(self.routes))
            return Response(f"no such page; there are: {known}\n".encode(), 404, "text/plain")
        if not ours and parts.path not in ANY_HOST:
            text = "this keeper does not know itself by that name; add it to names in [http]\n"
            return Response(text.encode(), 421, "text/plain")
        return route(parts.query)

    def is_ours(self, host: str) -> bool:
        """Return whether a Host header names this server; ValueError where it is malformed.

        A page of a stranger may resolve its own name to our address and then read us as its own
        site. It cannot do so with an address, nor with a name that we chose.
        """
        name = urlsplit(f"//{host}").hostname or ""
        try:
            ipaddress.ip_address(name)
        except ValueError:
            return name.removesuffix(".") in self._names
        return True


async def _send(stream: trio.SocketStream, connection: h11.Connection, event: Any) -> None:
    data = connection.send(event)
    if data:
        await stream.send_all(data)
