"""Exchange HTTP/1.1 messages on connections that stay open, for JSON-RPC and all other services.

    request ─▶ an idle connection to the host? ─▶ send, receive ─▶ idle again
                   └ none: connect                 └ any failure: the connection is closed

A server may close an idle connection just as a request leaves. A read is then sent once more on a
new connection. A write never is, because the server may have received it.

Redirects are not followed. Responses are requested uncompressed and are never decompressed, so the
size limit also bounds memory. Error messages name only the scheme, host and port.
"""

import math
import ssl
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from http import HTTPStatus

import h11
import trio

from keeper.common.endpoint_url import EndpointUrl
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.web.dial import STREAM_ERRORS, authority, cause_of, dial, unreachable, unsendable

READ_IDLE_S, WRITE_IDLE_S = 50.0, 4.0
"""A connection that was idle for longer is not used. Most servers keep one for 60 s or more, and
some for only 5 s. A write avoids even those, because its outcome would be unknown."""
MAX_IDLE = 64
"""For all hosts of a pool. A reading of 25 accounts at one exchange uses half of these."""
_SILENT_S = 1.5
"""If a kept connection is given up after this long, the host's idle ones are closed too. A NAT may
have dropped them all, and each would cost a timeout."""
_MAX_HEAD_BYTES = 100 << 10
"""The limit of a response's headers. Some gateways send tens of kilobytes of cookies."""
_END = h11.EndOfMessage()


@dataclass(slots=True)
class HttpMessage:
    """A request that is ready to send. Only a `repeatable` one may be sent twice."""

    url: EndpointUrl
    tls: ssl.SSLContext | None
    head: h11.Request
    body: bytes
    repeatable: bool


def request_head(
    method: str, url: EndpointUrl, target: str, headers: Iterable[tuple[str, str]], length: int
) -> h11.Request:
    """Return the head of a request. Of headers with the same name, the last counts.

    Raises:
        RemoteFault: HTTP does not allow the target or a header.
    """
    host = authority(url).removesuffix(":443" if url.scheme == "https" else ":80")
    defaults = [("Host", host), ("Accept-Encoding", "identity")]
    if length or method in ("POST", "PUT", "PATCH"):
        defaults.append(("Content-Length", str(length)))
    try:
        rows = {
            name.lower(): (name.encode(), text.encode()) for name, text in (*defaults, *headers)
        }
        return h11.Request(method=method, target=target, headers=list(rows.values()))
    except h11.LocalProtocolError, UnicodeError:
        raise unsendable(url) from None


class HttpConnection:
    """One connection. Its methods raise `RemoteFault`, after which it must be closed."""

    def __init__(self, stream: trio.abc.Stream, url: EndpointUrl, silence_s: float) -> None:
        self._stream, self._url, self._silence_s = stream, url, silence_s
        self._http = h11.Connection(h11.CLIENT, _MAX_HEAD_BYTES)
        self.has_answered = False
        """Whether any byte has arrived since the last request."""

    @classmethod
    async def open(
        cls, message: HttpMessage, connect_s: float, silence_s: float = math.inf
    ) -> HttpConnection:
        """Connect to a message's host. `silence_s` limits each later wait for data."""
        with trio.move_on_after(connect_s):
            return cls(await dial(message.url, message.tls), message.url, silence_s)
        raise unreachable(message.url, f"no connection in {connect_s:g} s")

    async def request(self, message: HttpMessage) -> h11.Response:
        """Send a message, and return the head of its response."""
        self._url, self.has_answered, send = message.url, False, self._http.send
        try:
            data = send(message.head) + send(h11.Data(data=message.body)) + send(_END)
        except h11.LocalProtocolError:
            raise unsendable(message.url) from None
        with suppress(trio.BrokenResourceError):  # a refusal may have arrived before the close
            await self._stream.send_all(data)
        while True:
            if isinstance(event := await self._next_event(), h11.Response):
                return event

    async def read_body(self, on_chunk: Callable[[bytes], None]) -> None:
        """Pass each chunk of the response's body to `on_chunk`, which may raise to stop."""
        while isinstance(event := await self._next_event(), h11.Data):
            on_chunk(bytes(event.data))

    async def _next_event(self) -> object:
        try:
            while (event := self._http.next_event()) is h11.NEED_DATA:
                self._http.receive_data(await self._receive())
        except STREAM_ERRORS as error:
            detail = cause_of(error, self._url)
        except trio.TooSlowError:
            detail = f"silent for {self._silence_s:g} s"
        else:
            if event is not h11.PAUSED:
                return event
            detail = "the server has switched to another protocol"
        raise RemoteFault(self._url.name, Reason.ENDPOINT_DOWN, detail)

    async def _receive(self) -> bytes:
        if self._silence_s == math.inf:  # a cancel scope would slow down every call
            received = await self._stream.receive_some(65536)
        else:
            with trio.fail_after(self._silence_s):
                received = await self._stream.receive_some(65536)
        if not (received or self.has_answered):
            raise trio.BrokenResourceError
        self.has_answered = True
        return bytes(received)

    def reset(self) -> bool:
        """Prepare for another request, and return whether the connection can carry one."""
        http = self._http
        if any(http.trailing_data) or not (http.our_state is http.their_state is h11.DONE):
            return False
        http.start_next_cycle()
        return True

    @property
    def is_stale(self) -> bool:
        """Whether the server has closed this idle connection, or sent something such as a 408."""
        stream = self._stream
        while isinstance(stream, trio.SSLStream):
            stream = stream.transport_stream
        return isinstance(stream, trio.SocketStream) and stream.socket.is_readable()

    async def aclose(self) -> None:
        """Close at once, also in a cancelled task."""
        with trio.CancelScope(shield=True):
            await trio.aclose_forcefully(self._stream)


@dataclass(slots=True, eq=False)
class _Idle:
    host: object
    connection: HttpConnection
    since: float


class ConnectionPool:
    """Sends messages, and keeps the idle connections, oldest first."""

    def __init__(self, max_idle: int = MAX_IDLE) -> None:
        self._idle: list[_Idle] = []
        self._max_idle = max_idle

    async def exchange(
        self, message: HttpMessage, max_bytes: float, connect_s: float = math.inf
    ) -> tuple[h11.Response, bytes]:
        """Return the head and body of a message's response. The caller sets the deadline.

        Raises:
            RemoteFault: ENDPOINT_DOWN without a complete response, OVERSIZE for a large one.
        """
        host, started = (message.url.scheme, message.url.netloc, message.tls), trio.current_time()
        if self._idle and started - self._idle[0].since > READ_IDLE_S:
            await self._close(lambda idle: started - idle.since > READ_IDLE_S)
        max_idle_s = READ_IDLE_S if message.repeatable else WRITE_IDLE_S
        if kept := await self._take(host, started - max_idle_s):
            try:
                head, body = await self._use(kept, host, message, max_bytes)
                if not message.repeatable or head.status_code != HTTPStatus.REQUEST_TIMEOUT:
                    return head, body
            except trio.Cancelled:
                if trio.current_time() - started >= _SILENT_S:
                    await self._close(lambda idle: idle.host == host and idle.since <= started)
                raise
            except RemoteFault:
                if not message.repeatable or kept.has_answered:
                    raise
        return await self._use(
            await HttpConnection.open(message, connect_s), host, message, max_bytes
        )

    async def aclose(self) -> None:
        """Close the idle connections."""
        await self._close(lambda _: True)

    async def _take(self, host: object, used_since: float) -> HttpConnection | None:
        while True:
            newest = next((idle for idle in reversed(self._idle) if idle.host == host), None)
            if newest is None or newest.since < used_since:
                return None
            self._idle.remove(newest)
            if not newest.connection.is_stale:
                return newest.connection
            await newest.connection.aclose()

    async def _use(
        self, connection: HttpConnection, host: object, message: HttpMessage, max_bytes: float
    ) -> tuple[h11.Response, bytes]:
        body, is_reusable = bytearray(), False

        def take(chunk: bytes) -> None:
            if len(body) + len(chunk) > max_bytes:
                raise RemoteFault(message.url.name, Reason.OVERSIZE, f"more than {max_bytes} bytes")
            body.extend(chunk)

        try:
            head = await connection.request(message)
            await connection.read_body(take)
            is_reusable = head.status_code != HTTPStatus.REQUEST_TIMEOUT and connection.reset()
        finally:
            if is_reusable:
                self._idle.append(_Idle(host, connection, trio.current_time()))
            else:
                await connection.aclose()
        if len(self._idle) > self._max_idle:
            await self._idle.pop(0).connection.aclose()
        return head, bytes(body)

    async def _close(self, is_chosen: Callable[[_Idle], bool]) -> None:
        chosen = list(filter(is_chosen, self._idle))
        self._idle = [idle for idle in self._idle if idle not in chosen]
        for idle in chosen:
            await idle.connection.aclose()
