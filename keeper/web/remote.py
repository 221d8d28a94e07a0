"""Call an outside HTTP service: within its limits, and never during a pause that it has asked for.

A client states its service's limits in a `Service`, builds requests and decodes answers. `Remote`
does the rest. Each failure is a `RemoteFault`, whose `failure` and `may_have_executed` tell the
caller what to do. `Remote` waits for nothing but the response, and never repeats a write.
"""

import json as jsonlib
import ssl
from collections.abc import AsyncIterator, Callable, Hashable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlencode

from keeper.common.endpoint_url import EndpointUrl, parse
from keeper.common.errors import Failure, RemoteFault
from keeper.common.reasons import Reason
from keeper.common.schedule import Backoff
from keeper.common.text import printable
from keeper.web import transport as http
from keeper.web.pause import Pause, binding_s
from keeper.web.transport import HttpRequest, HttpResponse, Transport


@dataclass(frozen=True, slots=True)
class Service:
    """The limits of one kind of service.

    Args:
        timeout_s: the deadline of a request with its response.
        max_bytes: the largest accepted body.
        longest_pause_s: a longer `Retry-After` is cut to this.
        backoff: the pauses after a rate limit without a `Retry-After`; none by default.
    """

    timeout_s: float = 10.0
    max_bytes: int = 4 << 20
    longest_pause_s: float = 60.0
    backoff: Backoff | None = None


class Remote:
    """One rate limit of one service. It is cheap to make, because it holds no state of its own.

    All `Remote`s of a host share its connections. Those with the same host, the same credentials in
    the URL's headers, and the same `limit` share a pause.

    Args:
        url: may contain credentials and headers, as described in `keeper.common.endpoint_url`.
        service: the limits.
        limit: tells apart the rate limits of one host, for example by API key or by endpoint.
        tls: trusted certificates; the system's by default.
        transport: replaces HTTP.

    Raises:
        ConfigError: the URL is not a valid http(s) URL.
    """

    def __init__(
        self,
        url: str | EndpointUrl,
        service: Service | None = None,
        *,
        limit: Hashable = "",
        tls: ssl.SSLContext | None = None,
        transport: Transport | None = None,
    ) -> None:
        self.url = parse(url, ("http", "https")) if isinstance(url, str) else url
        self.name, self._service = self.url.name, service or Service()
        self._tls, self._transport = tls, transport
        key = self.url.host, self.url.port, self.url.headers, limit
        self._pause = Pause(key, self._service.longest_pause_s)

    def admit(self) -> None:
        """Raise `RemoteFault` during a pause. Every request begins with this check."""
        self._pause.admit(self.name)

    async def request(
        self,
        method: str,
        path: str = "",
        *,
        params: Mapping[str, str | int] | None = None,
        json: Any = None,
        content: bytes = b"",
        headers: Mapping[str, str] | None = None,
        repeatable: bool = False,
    ) -> HttpResponse:
        """Send a request and return the response, whatever its status.

        Args:
            method: the HTTP method.
            path: appended to the URL's path. It may end with a query.
            params: appended to the query.
            json: the body.
            content: the exact bytes of the body, in place of `json`, as a signature needs them.
            headers: sent in addition to those of the URL.
            repeatable: the request changes nothing, although its method is not GET.

        Raises:
            RemoteFault: requests pause, or there is no complete response within the limits.
        """
        self.admit()
        headers = {**dict(self.url.headers), **(headers or {})}
        if json is not None:
            content = jsonlib.dumps(json, separators=(",", ":"), allow_nan=False).encode()
            headers = {"Content-Type": "application/json", **headers}
        request = HttpRequest(
            method, self.url, self._target(path, params or {}), headers, content,
            repeatable or method == "GET", self._service.timeout_s, self._service.max_bytes,
            self._tls,
        )  # fmt: skip
        response = await (self._transport or http.send)(request)
        self._obey(response)
        return response

    async def ask[T](
        self, decode: Callable[[Any], T], method: str, path: str = "", **options: Any
    ) -> T:
        """Send a request with the options of `request`, and return its decoded JSON answer.

        Raises:
            RemoteFault: there is no response with status 200, or `decode` fails on its JSON.
        """
        response = await self.request(method, path, **options)
        if response.status != 200:
            raise response.fault()
        try:
            return decode(response.json())
        except (ArithmeticError, AttributeError, LookupError, TypeError, ValueError) as error:
            cause = printable(self.url.redact(str(error))[:80])
            detail = f"an answer has an unknown format ({type(error).__name__}: {cause})"
            raise RemoteFault(self.name, Reason.MALFORMED, detail) from None

    @asynccontextmanager
    async def stream(
        self, headers: Mapping[str, str], idle_timeout_s: float
    ) -> AsyncIterator[http.BodyReader]:
        """Request a body without end. Yield a function that passes each chunk to its argument.

        Raises:
            RemoteFault: requests pause, the status is not 200, or the connection fails.
        """
        self.admit()
        headers = {**dict(self.url.headers), **headers}
        request = HttpRequest("GET", self.url, self.url.target, headers, tls=self._tls)
        async with http.stream(request, idle_timeout_s) as (head, read_body):
            if head.status != 200:
                self._obey(head)
                raise head.fault()
            yield read_body

    def rate_limited(self, response: HttpResponse) -> None:
        """Begin the pause for a rate limit. A client calls this if only the body reports one."""
        if (asked_s := response.retry_after_s) is not None:
            self._pause.begin(asked_s)
        elif self._service.backoff:
            self._pause.back_off(self._service.backoff)

    def _obey(self, response: HttpResponse) -> None:
        if response.failure is Failure.PAUSED:
            self.rate_limited(response)
        elif response.status >= 400 and (asked_s := response.retry_after_s):
            self._pause.begin(
                binding_s(asked_s, is_limit=False), f"it answered HTTP {response.status}"
            )

    def _target(self, path: str, params: Mapping[str, str | int]) -> str:
        base, _, own_query = self.url.target.partition("?")
        path, _, path_query = path.partition("?")
        query = "&".join(part for part in (own_query, path_query, urlencode(params)) if part)
        return (base.rstrip("/") + path if path else base) + (f"?{query}" if query else "")
