"""Carry the requests of every `Remote` on one pool of connections (`connections.py`)."""

import json
import math
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import aclosing, asynccontextmanager
from dataclasses import dataclass, field
from typing import Any

import h11
import trio

from keeper.common.endpoint_url import EndpointUrl, escape_target
from keeper.common.errors import Failure, RemoteFault
from keeper.common.reasons import Reason
from keeper.web.connections import ConnectionPool, HttpConnection, HttpMessage, request_head
from keeper.web.pause import retry_after_s

_CONNECT_SHARE = 0.8
"""Connecting may take this share of a deadline, so that its failure is known as such."""


@dataclass(frozen=True, slots=True, repr=False)
class HttpRequest:
    """A request. `target` is the path with its query. Only a `repeatable` one may be sent twice."""

    method: str
    url: EndpointUrl
    target: str
    headers: Mapping[str, str] = field(default_factory=dict)
    body: bytes = b""
    repeatable: bool = False
    timeout_s: float = math.inf
    max_bytes: float = math.inf
    tls: ssl.SSLContext | None = None


@dataclass(frozen=True, slots=True)
class HttpResponse:
    """A complete response. Header names are in lower case; `origin` is safe to display."""

    status: int
    headers: Mapping[str, str]
    body: bytes
    origin: str

    @property
    def retry_after_s(self) -> float | None:
        """The pause that the response asks for, if any."""
        return retry_after_s((name.encode(), text.encode()) for name, text in self.headers.items())

    @property
    def failure(self) -> Failure:
        """What the status means, if it is not that of a success."""
        return Failure.of_status(self.status)

    def fault(self, detail: str = "") -> RemoteFault:
        """Return the fault for a status that the caller cannot use."""
        return RemoteFault(
            self.origin, Reason.ENDPOINT_DOWN, detail or f"HTTP status {self.status}",
            failure=self.failure, retry_after_s=self.retry_after_s,
        )  # fmt: skip

    def json(self) -> Any:
        """Return the body as JSON.

        Raises:
            RemoteFault: MALFORMED, if it is not JSON or is nested too deeply.
        """
        try:
            return json.loads(self.body)
        except ValueError, RecursionError:
            detail = f"the response with HTTP status {self.status} is not JSON"
            raise RemoteFault(self.origin, Reason.MALFORMED, detail) from None


Transport = Callable[[HttpRequest], Awaitable[HttpResponse]]
"""Returns the response to a request, or raises `RemoteFault`. Tests put a stand-in here."""
BodyReader = Callable[[Callable[[bytes], None]], Awaitable[None]]
"""Passes each chunk of a body to its argument."""

_pool = trio.lowlevel.RunVar[ConnectionPool | None]("idle_connections", default=None)


def _current_pool() -> ConnectionPool:
    if (pool := _pool.get()) is None:
        _pool.set(pool := ConnectionPool())
        trio.lowlevel.spawn_system_task(_close_at_exit, pool)
    return pool


async def _close_at_exit(pool: ConnectionPool) -> None:
    async with aclosing(pool):
        await trio.sleep_forever()  # trio cancels a system task when the main task has ended


async def send(request: HttpRequest) -> HttpResponse:
    """Return the response to a request, whatever its status.

    Raises:
        RemoteFault: ENDPOINT_DOWN without a complete response in time, OVERSIZE for a large one.
    """
    message, connect_s = _message(request), request.timeout_s * _CONNECT_SHARE
    with trio.move_on_after(request.timeout_s):
        head, body = await _current_pool().exchange(message, request.max_bytes, connect_s)
        return _response(request, head, body)
    raise RemoteFault(
        request.url.name, Reason.ENDPOINT_DOWN, f"no answer in {request.timeout_s:g} s"
    )


@asynccontextmanager
async def stream(
    request: HttpRequest, idle_timeout_s: float
) -> AsyncIterator[tuple[HttpResponse, BodyReader]]:
    """Yield a response without its body, and the body's reader, on a connection of their own.

    Raises:
        RemoteFault: ENDPOINT_DOWN, if the connection fails or is silent for `idle_timeout_s`.
    """
    message = _message(request)
    connection = await HttpConnection.open(message, idle_timeout_s, idle_timeout_s)
    async with aclosing(connection):
        yield _response(request, await connection.request(message), b""), connection.read_body


def _message(request: HttpRequest) -> HttpMessage:
    url, target = request.url, escape_target(request.target)
    head = request_head(request.method, url, target, request.headers.items(), len(request.body))
    return HttpMessage(url, request.tls, head, request.body, request.repeatable)


def _response(request: HttpRequest, head: h11.Response, body: bytes) -> HttpResponse:
    """Return a response. Of headers with the same name, the first counts."""
    headers = {name.decode(): text.decode("latin-1") for name, text in reversed(head.headers)}
    return HttpResponse(head.status_code, headers, body, request.url.name)
