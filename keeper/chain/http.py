"""Send JSON-RPC calls over HTTP (`keeper.web.connections`). The caller sets the timeouts."""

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
from keeper.common.errors import Failure, RemoteFault
from keeper.common.reasons import Reason
from keeper.web.connections import ConnectionPool, HttpMessage, request_head
from keeper.web.pause import Pause, binding_s, retry_after_s

_JSON = "application/json"
_MAX_CONNECTIONS = 64
"""Per endpoint: enough for 32 simulations, 16 broadcasts and a member's other reads at once."""

RequestSigner = Callable[[bytes], tuple[str, str]]
"""Returns the HTTP header that authenticates a request body."""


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
        self._tls = tls
        self.name, self.connections = self._url.name, connections
        self.pause = Pause(self._url, rpc.LONGEST_PAUSE_S)
        self._pool = ConnectionPool(connections)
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
        if answer.status == 403 and answer.body.startswith(b"invalid host specified"):
            detail = ": invalid host specified; add the URL's host name to geth's --http.vhosts"
            raise rpc.HttpStatusError(self.name, answer.status, detail)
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
        await self._pool.aclose()

    async def _exchange(self, body: bytes, retryable: bool) -> _HttpResponse:
        self.pause.admit(self.name)
        try:
            self._limit.acquire_nowait()  # `acquire` lets every other task run first
        except trio.WouldBlock:
            await self._limit.acquire()
        try:
            signatures = (self.sign_request(body),) if self.sign_request else ()
            post = _post(self._url, signatures, len(body))
            message = HttpMessage(self._url, self._tls, post, body, retryable)
            head, content = await self._pool.exchange(message, rpc.MAX_BODY)
        except RemoteFault as fault:
            if fault.reason is not Reason.OVERSIZE:
                raise
            raise rpc.malformed(self.name, f"answer is larger than {rpc.MAX_BODY} bytes") from None
        finally:
            self._limit.release()
        answer = _HttpResponse(head.status_code, content, retry_after_s(head.headers))
        if answer.retry_after_s and answer.status >= 400:
            is_limit = Failure.of_status(answer.status) is Failure.PAUSED
            pause_s = binding_s(answer.retry_after_s, is_limit=is_limit)
            self.pause.begin(pause_s, f"it answered HTTP {answer.status}")
        return answer


@lru_cache(maxsize=256)  # a node's polls have a few dozen lengths for each endpoint
def _post(
    url: endpoint_url.EndpointUrl, signatures: tuple[tuple[str, str], ...], length: int
) -> h11.Request:
    """Return the head of a request, which h11 is slow to validate."""
    headers = ("Content-Type", _JSON), *url.headers, *signatures
    return request_head("POST", url, url.target, headers, length)
