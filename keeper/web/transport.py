"""Carry HTTP requests with httpcore, on connections that stay open between them.

    request ─▶ an idle connection to the host? ─▶ send, receive ─▶ idle again
                   └ none: connect                 └ any failure: the connection is closed

A server may close an idle connection just as a request leaves. A read is then sent once more on a
new connection. A write never is, because the server may have received it.

Proxy settings of the environment are ignored, because a proxy cannot reach services on this machine
and must not see credentials. Redirects are not followed. Responses are requested uncompressed and
are never decompressed, so the size limit also bounds memory. Error messages name only the scheme,
host and port. httpcore is imported on first use, which keeps commands quick to start.
"""

import json
import math
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import aclosing, asynccontextmanager
from dataclasses import dataclass, field
from functools import cache
from typing import TYPE_CHECKING, Any

import trio

from keeper.common.endpoint_url import EndpointUrl, escape_target
from keeper.common.errors import Failure, RemoteFault
from keeper.common.reasons import Reason
from keeper.common.text import printable
from keeper.web.pause import retry_after_s

if TYPE_CHECKING:
    from httpcore import AsyncHTTPConnection, Request, Response

READ_IDLE_S, WRITE_IDLE_S = 50.0, 4.0
"""A connection that was idle for longer is not used. Most servers keep one for 60 s or more, and
some for only 5 s. A write avoids even those, because its outcome would be unknown."""
MAX_IDLE = 64
"""For all hosts together. A reading of 25 accounts at one exchange uses half of these."""
_CONNECT_SHARE = 0.8
"""Connecting may take this share of a deadline, so that its failure is known as such."""
_SILENT_S = 1.5
"""If a kept connection is given up after this long, the host's idle ones are closed too. A NAT may
have dropped them all, and each would cost a timeout."""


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
        except (ValueError, RecursionError):
            detail = f"the response with HTTP status {self.status} is not JSON"
            raise RemoteFault(self.origin, Reason.MALFORMED, detail) from None


Transport = Callable[[HttpRequest], Awaitable[HttpResponse]]
"""Returns the response to a request, or raises `RemoteFault`. Tests put a stand-in here."""


@dataclass(frozen=True, slots=True)
class _Idle:
    host: object
    connection: "AsyncHTTPConnection"
    since: float


class _Pool:
    """The idle connections of one `trio.run`, oldest first.

    httpcore's own pool neither tells whether it has reused a connection, nor lets a request choose.
    """

    def __init__(self) -> None:
        self._idle: list[_Idle] = []

    def take(self, host: object, max_idle_s: float) -> "AsyncHTTPConnection | None":
        for idle in reversed(self._idle):
            is_recent = idle.host == host and trio.current_time() - idle.since <= max_idle_s
            if is_recent and not idle.connection.has_expired():  # the server may have closed it
                self._idle.remove(idle)
                return idle.connection
        return None

    async def keep(self, host: object, connection: "AsyncHTTPConnection") -> None:
        self._idle.append(_Idle(host, connection, now := trio.current_time()))
        surplus = self._idle[:-MAX_IDLE]
        await self.close(lambda idle: now - idle.since > READ_IDLE_S or idle in surplus)

    async def close(self, is_chosen: Callable[[_Idle], bool]) -> None:
        chosen = list(filter(is_chosen, self._idle))
        self._idle = [idle for idle in self._idle if idle not in chosen]
        for idle in chosen:
            await _close(idle.connection)

    async def close_at_exit(self) -> None:
        try:
            await trio.sleep_forever()
        finally:
            await self.close(lambda _: True)


_pool = trio.lowlevel.RunVar[_Pool | None]("idle_connections", default=None)


def _current_pool() -> _Pool:
    if (pool := _pool.get()) is None:
        _pool.set(pool := _Pool())
        # trio cancels a system task when the main task has ended.
        trio.lowlevel.spawn_system_task(pool.close_at_exit)
    return pool


async def send(request: HttpRequest) -> HttpResponse:
    """Return the response to a request, whatever its status.

    Raises:
        RemoteFault: ENDPOINT_DOWN without a complete response in time, OVERSIZE for a large one.
    """
    import httpcore  # noqa: F401  the import must not count toward the deadline

    pool, host = _current_pool(), (request.url.scheme, request.url.netloc, request.tls)
    kept = pool.take(host, READ_IDLE_S if request.repeatable else WRITE_IDLE_S)

    async def exchange(connection: "AsyncHTTPConnection") -> HttpResponse:
        try:
            response = await _round_trip(connection, request)
        except BaseException:
            await _close(connection)
            raise
        if connection.is_available():
            await pool.keep(host, connection)
        return response

    started = trio.current_time()
    with trio.move_on_after(request.timeout_s):
        if kept is not None:
            try:
                return await exchange(kept)
            except trio.Cancelled:
                if trio.current_time() - started >= _SILENT_S:
                    await pool.close(lambda idle: idle.host == host and idle.since <= started)
                raise
            except RemoteFault as fault:
                if not request.repeatable or fault.failure is not Failure.UNANSWERED:
                    raise
        return await exchange(_connection(request))
    raise RemoteFault(
        request.url.name, Reason.ENDPOINT_DOWN, f"no answer in {request.timeout_s:g} s"
    )


async def _round_trip(connection: "AsyncHTTPConnection", request: HttpRequest) -> HttpResponse:
    body, name = bytearray(), request.url.name

    def take(chunk: bytes) -> None:
        if len(body) + len(chunk) > request.max_bytes:
            raise RemoteFault(name, Reason.OVERSIZE, f"more than {request.max_bytes} bytes")
        body.extend(chunk)

    async with _open(connection, request, request.timeout_s * _CONNECT_SHARE) as response:
        await read_body(response, take)
    return HttpResponse(response.status, headers_of(response), bytes(body), name)


@asynccontextmanager
async def stream(request: HttpRequest, idle_timeout_s: float) -> AsyncIterator["Response"]:
    """Open a response on a connection of its own. The caller reads its body with `read_body`.

    Raises:
        RemoteFault: ENDPOINT_DOWN, if the connection fails or is silent for `idle_timeout_s`.
    """
    connection = _connection(request)
    try:
        async with _open(connection, request, idle_timeout_s, idle_timeout_s) as response:
            yield response
    finally:
        await _close(connection)


@asynccontextmanager
async def _open(
    connection: "AsyncHTTPConnection",
    request: HttpRequest,
    connect_s: float,
    read_s: float = math.inf,
) -> AsyncIterator["Response"]:
    import httpcore

    url = request.url
    broken = httpcore.NetworkError, httpcore.ProtocolError, httpcore.TimeoutException
    try:
        try:
            message = _message(request, {"connect": connect_s, "read": read_s})
            response = await connection.handle_async_request(message)
        except (httpcore.LocalProtocolError, UnicodeError):  # their texts can quote a secret
            raise _invalid(url) from None
        async with aclosing(response):
            yield response
    except (*broken, OSError) as error:
        cause: BaseException = error
        while not str(cause) and cause.__cause__:  # trio wraps a TLS error in one without a text
            cause = cause.__cause__
        detail = printable(url.redact(str(cause))[:200]) or "the connection was closed"
        if isinstance(error, httpcore.ConnectTimeout):
            detail = f"no connection in {connect_s:g} s"
        elif isinstance(error, httpcore.TimeoutException):
            detail = f"silent for {read_s:g} s"
        is_unsent = isinstance(error, httpcore.ConnectError | httpcore.ConnectTimeout)
        failure = Failure.UNREACHABLE if is_unsent else Failure.UNANSWERED
        raise RemoteFault(url.name, Reason.ENDPOINT_DOWN, detail, failure=failure) from None


def _message(request: HttpRequest, timeouts: Mapping[str, float]) -> "Request":
    import httpcore

    url, host = request.url, _ascii_host(request.url)
    authority = f"[{url.host}]" if ":" in url.host else host.decode()
    if url.port != (443 if url.scheme == "https" else 80):
        authority += f":{url.port}"
    defaults = {"Host": authority, "Accept-Encoding": "identity"}
    if request.body or request.method in ("POST", "PUT", "PATCH"):
        defaults["Content-Length"] = str(len(request.body))
    rows = {row[0].lower(): row for row in (*defaults.items(), *request.headers.items())}
    target = escape_target(request.target)
    return httpcore.Request(
        request.method,
        httpcore.URL(scheme=url.scheme, host=host, port=url.port, target=target),
        headers=[(name.encode(), text.encode()) for name, text in rows.values()],
        content=request.body,
        extensions={"timeout": timeouts},
    )


def _ascii_host(url: EndpointUrl) -> bytes:
    if url.host.isascii():
        return url.host.encode()
    import idna  # Python's own codec has the rules of 2003, by which "ß" names another host

    try:
        return idna.encode(url.host)
    except UnicodeError:
        raise _invalid(url) from None


def _invalid(url: EndpointUrl) -> RemoteFault:
    detail = "the URL or a header cannot be sent as it is written"
    return RemoteFault(url.name, Reason.ENDPOINT_DOWN, detail, failure=Failure.UNREACHABLE)


def headers_of(response: "Response") -> dict[str, str]:
    """Return a response's headers by their lower-case names. Of equal names, the first counts."""
    return {name.decode().lower(): text.decode("latin-1") for name, text in response.headers[::-1]}


async def read_body(response: "Response", on_chunk: Callable[[bytes], None]) -> None:
    """Pass each body chunk to `on_chunk`, which may raise RemoteFault or ValueError to stop."""
    error: Exception | None = None
    # Leaving the loop with `break` would abandon nested generators. Cancelling closes them.
    with trio.CancelScope() as scope:
        async for chunk in response.aiter_stream():
            try:
                if error is None:
                    on_chunk(chunk)
            except (RemoteFault, ValueError) as raised:
                error = raised
                scope.cancel()
    if error is not None:
        raise error


def _connection(request: HttpRequest) -> "AsyncHTTPConnection":
    import httpcore

    url = request.url
    trusted = request.tls or (_system_tls() if url.scheme == "https" else None)
    origin = httpcore.Origin(url.scheme.encode(), _ascii_host(url), url.port)
    return httpcore.AsyncHTTPConnection(origin, trusted)


async def _close(connection: "AsyncHTTPConnection") -> None:
    with trio.CancelScope(shield=True):
        await connection.aclose()


@cache
def _system_tls() -> ssl.SSLContext:
    """Load the system's certificates once; that takes tens of milliseconds."""
    return ssl.create_default_context()
