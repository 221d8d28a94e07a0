"""A small HTTP/1.1 server for health checks, metrics, status and the dashboard.

    GET path ─▶ known host? ─▶ route(path) ─┬─▶ Response           one request per connection
                                            └─▶ StreamingResponse  open while the client keeps up

The server listens on loopback by default. It accepts POST only for its `actions`, and only from its
own pages. h11 does all parsing.
"""

import ipaddress
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any
from urllib.parse import urlsplit

import h11
import structlog
import trio

from keeper.common.errors import ConfigError
from keeper.common.slots import FairSlots

log = structlog.get_logger(__name__)

REQUEST_TIMEOUT_S = 5.0
"""The timeout for one request and its response."""
MAX_CLIENTS = 256
"""The limit on concurrent requests: enough for a burst of traders' clients.

Flood: anyone who reaches the port can open idle connections. The oldest request of the busiest
address is closed.
"""
MAX_STREAMS = 16
"""The limit on open streams. It is separate, so that browsers cannot crowd out scrapers.

Flood: anyone who reaches the port can open them. The next browser is told so.
"""
STALL_S = 10.0
"""A stream whose client reads nothing for this long is closed. Browsers then reconnect."""
MAX_BODY = 16 * 1024
"""The limit on a POST request's body: enough for a contract wallet's signature in hex."""
ANY_HOST_PATHS = frozenset({"/livez", "/readyz", "/metrics"})
"""Paths served for any Host header, because orchestrators and scrapers use their own host names."""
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
    """A complete response of a route."""

    body: bytes
    status: int = 200
    content_type: str = "application/json"
    headers: tuple[tuple[str, str], ...] = ()


Send = Callable[[bytes], Awaitable[None]]
"""Sends bytes, and returns when the connection has accepted them."""


@dataclass(frozen=True, slots=True)
class StreamingResponse:
    """A streamed response. `feed` is cancelled if the client disconnects before it returns."""

    feed: Callable[[Send], Awaitable[None]]
    content_type: str = "text/event-stream"


Route = Callable[[str], Response | StreamingResponse | Awaitable[Response]]
"""A handler that maps the query string to a response. Long work must be async, in short steps."""
Action = Callable[[str, bytes], Response | StreamingResponse]
"""The same for a POST request, which also has a body."""


class Server:
    """Serves routes on one address.

    Args:
        host, port: where to listen.
        routes: the handler of each path.
        names: accepted host names, in addition to `host`, localhost and any IP address.
        actions: the handler of each path that takes POST requests.
    """

    def __init__(
        self,
        host: str,
        port: int,
        routes: Mapping[str, Route],
        names: Collection[str] = (),
        actions: Mapping[str, Action] | None = None,
    ) -> None:
        self.host, self.port, self.routes = host, port, dict(routes)
        self._actions = actions or {}
        self._names = {"localhost", host.lower(), *(name.lower() for name in names)}
        self._slots = FairSlots[str](MAX_CLIENTS)
        self._streams: set[trio.SocketStream] = set()

    async def run(self, *, task_status: Any = trio.TASK_STATUS_IGNORED) -> None:
        """Serve until cancelled.

        Raises:
            ConfigError: the address is in use or does not belong to this machine.
        """
        listeners = await self.listen(
            "stop the program that uses the port (perhaps another keeper), "
            "or choose another [http] port"
        )
        task_status.started()
        await self.serve(listeners)

    async def listen(self, remedy: str) -> Sequence[trio.SocketListener]:
        """Open the port for `serve`, or raise a `ConfigError` with this remedy."""
        try:
            return await trio.open_tcp_listeners(self.port, host=self.host)
        except OSError as error:
            raise ConfigError(
                f"cannot listen: {error.strerror or error}",
                where=f"{self.host}:{self.port}",
                remedy=remedy,
            ) from error

    async def serve(self, listeners: Sequence[trio.SocketListener]) -> None:
        """Serve on an open port until cancelled."""
        await trio.serve_listeners(self._serve_client, list(listeners))

    async def _serve_client(self, stream: trio.SocketStream) -> None:
        streaming, slot = None, self._slots.enter(_source(stream), REQUEST_TIMEOUT_S)
        try:
            with slot:
                streaming = await self._exchange(stream)
            self._slots.leave(slot)
            if streaming is not None:
                await self._serve_stream(stream, *streaming)
        except trio.BrokenResourceError, trio.ClosedResourceError, h11.ProtocolError:
            return  # the client disconnected or sent invalid HTTP
        finally:
            self._slots.leave(slot)
            self._streams.discard(stream)
            await trio.aclose_forcefully(stream)

    async def _exchange(
        self, stream: trio.SocketStream
    ) -> tuple[h11.Connection, StreamingResponse] | None:
        """Serve one request. For a streamed response, return the connection and the stream."""
        connection = h11.Connection(h11.SERVER, max_incomplete_event_size=16 * 1024)
        event: Any = None
        while not isinstance(event, h11.Request):
            event = connection.next_event()
            if event is h11.NEED_DATA:
                connection.receive_data(await stream.receive_some(16 * 1024))
            elif isinstance(event, h11.ConnectionClosed):
                return None
        takes_body = event.method == b"POST" and self._actions
        content = await _body(stream, connection) if takes_body else None
        response = await self._respond(event, content)
        send = partial(_send, stream, connection)
        if isinstance(response, StreamingResponse) and len(self._streams) >= MAX_STREAMS:
            text = f"{MAX_STREAMS} streams are open already; close a dashboard tab\n"
            response = Response(text.encode(), 503, "text/plain")
        if isinstance(response, StreamingResponse):
            self._streams.add(stream)
            headers = [("content-type", response.content_type), *HEADERS]
            await send(h11.Response(status_code=200, headers=headers))
            if event.method != b"HEAD":
                return connection, response
        else:
            headers = [
                ("content-type", response.content_type),
                ("content-length", str(len(response.body))),
                *response.headers,
                *HEADERS,
            ]
            body = [] if event.method == b"HEAD" else [h11.Data(data=response.body)]
            await send(h11.Response(status_code=response.status, headers=headers), *body)
        await send(h11.EndOfMessage())
        await stream.send_eof()
        return None

    async def _serve_stream(
        self, stream: trio.SocketStream, connection: h11.Connection, response: StreamingResponse
    ) -> None:
        """Send a streamed response until the client disconnects or stalls."""

        async def send(data: bytes) -> None:
            with trio.fail_after(STALL_S):
                await _send(stream, connection, h11.Data(data=data))

        async def listen(scope: trio.CancelScope) -> None:
            while await stream.receive_some(1024):
                pass  # ignore further input, and wait for the connection to close
            scope.cancel()

        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(listen, nursery.cancel_scope)
                await response.feed(send)
                await _send(stream, connection, h11.EndOfMessage())
                nursery.cancel_scope.cancel()
        except* trio.TooSlowError, trio.BrokenResourceError, trio.ClosedResourceError:
            pass  # the client stalled or disconnected
        except* Exception:  # a broken page must not stop the keeper
            log.exception("http_stream_failed")

    async def _respond(
        self, request: h11.Request, body: bytes | None
    ) -> Response | StreamingResponse:
        if request.method not in {b"GET", b"HEAD"} and body is None:
            return Response(b'{"error":"only GET"}', 405)
        headers = dict(request.headers)
        host = headers.get(b"host", b"")
        try:
            parts = urlsplit(request.target.decode("ascii", "replace"))
            host_accepted = self.accepts_host(host.decode("ascii", "replace"))
        except ValueError:  # brackets that do not contain an IP address
            return Response(b'{"error":"no such address"}', 400)
        route = self.routes.get(parts.path)
        if body is not None:
            if headers.get(b"origin") != b"http://" + host:
                return Response(b'{"error":"the request comes from another site"}', 403)
            if len(body) > MAX_BODY:
                return Response(b'{"error":"the request is too large"}', 413)
            action = self._actions.get(parts.path)
            route = None if action is None else lambda query: action(query, body)
        if route is None:
            known = " ".join(sorted(self.routes))
            return Response(f"no such page; there are: {known}\n".encode(), 404, "text/plain")
        if not host_accepted and parts.path not in ANY_HOST_PATHS:
            text = "this keeper does not accept that host name; add it to names in [http]\n"
            return Response(text.encode(), 421, "text/plain")
        try:
            response = route(parts.query)
            return await response if isinstance(response, Awaitable) else response
        except Exception:  # a broken page must not stop the keeper
            log.exception("http_route_failed", path=parts.path)
            return Response(b'{"error":"internal error; see the log of the keeper"}', 500)

    def accepts_host(self, host: str) -> bool:
        """Return whether a Host header names this server. Raise ValueError if it is malformed.

        This prevents DNS rebinding, in which a hostile site resolves its own name to this server's
        address to read it as the same origin. That is impossible with an IP address or a configured
        name.
        """
        name = urlsplit(f"//{host}").hostname or ""
        try:
            ipaddress.ip_address(name)
        except ValueError:
            return not host or name.removesuffix(".") in self._names
        return True


def _source(stream: trio.SocketStream) -> str:
    try:
        return str(stream.socket.getpeername()[0])
    except OSError:  # the client has disconnected
        return ""


async def _body(stream: trio.SocketStream, connection: h11.Connection) -> bytes:
    """Return a request's body. Reading stops once it is longer than `MAX_BODY`."""
    body = b""
    while len(body) <= MAX_BODY:
        event = connection.next_event()
        if event is h11.NEED_DATA:
            connection.receive_data(await stream.receive_some(MAX_BODY))
        elif isinstance(event, h11.Data):
            body += event.data
        else:
            break
    return body


async def _send(stream: trio.SocketStream, connection: h11.Connection, *events: Any) -> None:
    """Send events in one write, so that a timeout on a busy keeper cannot separate them."""
    data = b"".join(connection.send(event) or b"" for event in events)
    if data:
        await stream.send_all(data)
