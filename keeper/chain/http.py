"""Send JSON-RPC calls over HTTP/1.1, on a pool of keep-alive connections (trio and h11).

    call ─▶ free connection? ─▶ send, receive ─▶ back to the pool
                └ none: connect              └ any error: the connection is discarded

If the server has closed a pooled connection, an idempotent request is retried once on a new one.
The caller sets the timeouts.
"""

import itertools
import ssl
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Any

import h11
import trio

from keeper.chain import rpc
from keeper.chain.rpc import Request
from keeper.common import endpoint_url
from keeper.common.errors import Failure
from keeper.web.pause import Pause, binding_s, retry_after_s

_JSON = "application/json"
_MAX_CONNECTIONS = 64
"""Per endpoint: enough for 32 simulations, 16 broadcasts and a member's other reads at once."""
_SILENT_S = 1.5
"""If a kept connection is given up after this long, the idle ones are closed too. A NAT may have
dropped them all, and each would cost a timeout."""

_END = h11.EndOfMessage()

_Connection = tuple[trio.abc.Stream, h11.Connection]
RequestSigner = Callable[[bytes], tuple[str, str]]
"""Returns the HTTP header that authenticates a request body."""


class _StaleConnection(Exception):
    """The connection closed before the first byte of the response."""


@dataclass(frozen=True, slots=True)
class _HttpResponse:
    """An HTTP response; `retry_after_s` is its Retry-After in seconds."""

    status: int
    body: bytes
    retry_after_s: float | None = None


class HttpRpc:
    """One HTTP endpoint."""

    def __init__(
        self, url: str, tls: ssl.SSLContext | None = None, connections: int = _MAX_CONNECTIONS
    ) -> None:
        """Store the URL; connections are opened on demand.

        Args:
            url: http or https; it may contain the provider's credentials (`endpoint_url.py`).
            tls: trusted certificates; the system's by default.
            connections: the most requests that are in flight at once.

        Raises:
            ConfigError: the URL is not http(s).
        """
        self.sign_request: RequestSigner | None = None
        """Signs every request body, if the server requires it."""
        self._url = endpoint_url.parse(url, ("http", "https"))
        self._tls = None
        if self._url.scheme == "https":
            self._tls = tls or ssl.create_default_context()
        self.name, self.connections = self._url.name, connections
        self.pause = Pause(self._url, rpc.LONGEST_PAUSE_S)
        given = {name.title() for name, _ in self._url.headers}
        defaults = ("Host", self._url.netloc), ("Content-Type", _JSON)
        self._headers = (*(row for row in defaults if row[0] not in given), *self._url.headers)
        self._idle: list[_Connection] = []
        self._limit = trio.CapacityLimiter(connections)
        self._ids = itertools.count(1)

    async def run(self) -> None:
        """Return at once; HTTP needs no background task."""

    async def call(self, method: str, params: Sequence[Any] = ()) -> Any:
        """Return the result of one call."""
        body = rpc.encode(rpc.frame(next(self._ids), method, params))
        answer = await self._exchange(body, retryable=rpc.retryable(method))
        return rpc.result(self.name, self._decoded(answer), self._context(answer))

    async def batch(self, requests: Sequence[Request]) -> list[Any]:
        """Return results in order; a failed one is its RpcError."""
        if not requests:
            return []
        frames = [
            rpc.frame(index, method, params) for index, (method, params) in enumerate(requests)
        ]
        retryable = all(rpc.retryable(method) for method, _ in requests)
        answer = await self._exchange(rpc.encode(frames), retryable)
        responses = self._decoded(answer)
        return rpc.outcomes(
            self.name, responses, first=0, count=len(requests), context=self._context(answer)
        )

    def _context(self, answer: _HttpResponse) -> rpc.ResponseContext:
        return rpc.ResponseContext(answer.status, answer.retry_after_s, self._url.redact)

    def _decoded(self, answer: _HttpResponse) -> Any:
        """Return the JSON of a response. A body that is not JSON is classified by its status."""
        if answer.status == 200 or answer.body.startswith((b"{", b"[")):
            return rpc.decode(self.name, answer.body)
        rpc_error = rpc.redacted_error(
            self.name, answer.status, "HTTP status", None, self._context(answer)
        )
        raise (
            rpc_error
            if rpc_error.refusal
            else rpc.HttpStatusError(self.name, answer.status, retry_after_s=answer.retry_after_s)
        )

    async def aclose(self) -> None:
        """Close idle connections."""
        with trio.CancelScope(shield=True):
            while self._idle:
                stream, _ = self._idle.pop()
                await trio.aclose_forcefully(stream)

    async def _exchange(self, body: bytes, retryable: bool) -> _HttpResponse:
        self.pause.admit(self.name)
        try:
            self._limit.acquire_nowait()  # `acquire` lets every other task run first
        except trio.WouldBlock:
            await self._limit.acquire()
        try:
            if self._idle:
                started = trio.current_time()
                try:
                    return await self._use(self._idle.pop(), body, pooled=True)
                except trio.Cancelled:
                    if trio.current_time() - started >= _SILENT_S:
                        await self.aclose()
                    raise
                except _StaleConnection as error:
                    if not retryable:
                        raise rpc.endpoint_down(self.name, "connection closed") from error
            return await self._use(await self._connect(), body, pooled=False)
        finally:
            self._limit.release()

    async def _connect(self) -> _Connection:
        return await dial(self._url, self._tls), h11.Connection(h11.CLIENT)

    async def _use(self, connection: _Connection, body: bytes, pooled: bool) -> _HttpResponse:
        stream, http = connection
        reusable = False
        try:
            answer = await self._round_trip(stream, http, body)
            reusable = http.our_state is h11.DONE and http.their_state is h11.DONE
        except _StaleConnection as error:
            if pooled:
                raise
            raise rpc.endpoint_down(self.name, "connection closed") from error
        except (trio.BrokenResourceError, OSError, h11.RemoteProtocolError) as error:
            raise rpc.endpoint_down(
                self.name, self._url.redact(str(error)) or type(error).__name__
            ) from None
        finally:
            if reusable:
                http.start_next_cycle()
                self._idle.append(connection)
            else:
                await trio.aclose_forcefully(stream)
        if answer.retry_after_s and answer.status >= 400:
            is_limit = Failure.of_status(answer.status) is Failure.PAUSED
            pause_s = binding_s(answer.retry_after_s, is_limit=is_limit)
            self.pause.begin(pause_s, f"it answered HTTP {answer.status}")
        return answer

    async def _round_trip(
        self, stream: trio.abc.Stream, http: h11.Connection, body: bytes
    ) -> _HttpResponse:
        headers = self._headers
        if self.sign_request is not None:
            headers = (*headers, self.sign_request(body))
        request = _post(self._url.target, headers, len(body))
        out = [http.send(request), http.send(h11.Data(data=body)), http.send(_END)]
        try:
            await stream.send_all(b"".join([piece for piece in out if piece]))
            received = await stream.receive_some(65536)
        except trio.BrokenResourceError as error:
            raise _StaleConnection from error
        if not received:
            raise _StaleConnection
        http.receive_data(received)
        status, retry_after, size, pieces = 0, None, 0, []
        while True:
            event = http.next_event()
            if event is h11.NEED_DATA:
                http.receive_data(await stream.receive_some(65536))
            elif isinstance(event, h11.Response):
                status = event.status_code
                retry_after = retry_after_s(event.headers)
            elif isinstance(event, h11.Data):
                size += len(event.data)
                if size > rpc.MAX_BODY:
                    raise rpc.malformed(self.name, f"answer is larger than {rpc.MAX_BODY} bytes")
                pieces.append(bytes(event.data))
            elif isinstance(event, h11.EndOfMessage):
                return _HttpResponse(status, b"".join(pieces), retry_after)
            elif isinstance(event, h11.ConnectionClosed):
                raise trio.BrokenResourceError("connection closed")


@lru_cache(maxsize=256)  # a node's polls have a few dozen lengths for each endpoint
def _post(target: str, headers: tuple[tuple[str, str], ...], length: int) -> h11.Request:
    """Return the head of a request, which h11 is slow to validate."""
    return h11.Request(
        method="POST", target=target, headers=[*headers, ("Content-Length", str(length))]
    )


async def dial(url: endpoint_url.EndpointUrl, tls: ssl.SSLContext | None) -> trio.abc.Stream:
    """Return an open connection to a URL.

    Raises:
        RemoteFault: the connection failed, or the certificate is not trusted.
    """
    stream: trio.abc.Stream
    try:
        stream = await trio.open_tcp_stream(url.host, url.port)
        if tls is not None:
            wrapped = trio.SSLStream(stream, tls, server_hostname=url.host, https_compatible=True)
            try:
                await wrapped.do_handshake()
            except BaseException:
                await trio.aclose_forcefully(stream)
                raise
            stream = wrapped
    except (OSError, trio.BrokenResourceError, ssl.SSLError) as error:
        raise rpc.unreachable(url.name, str(error)) from error
    return stream
