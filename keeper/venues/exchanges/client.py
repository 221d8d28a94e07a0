"""Send requests to an exchange, and distinguish a refusal from an unknown outcome.

ccxt signs each request and never sends one. It gets API keys only and never a wallet key, because
it signs fee approvals with one by itself.
"""

import importlib
import math
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlsplit

import trio

from keeper.chain.http import retry_after_s
from keeper.common.errors import ConfigError, RemoteFault
from keeper.common.reasons import Reason
from keeper.common.text import printable
from keeper.venues.answer_dates import AnswerDates
from keeper.web.client import HttpResponse, request

TIMEOUT_S = 6.0
MAX_BYTES = 16 << 20
"""Binance's list of all futures markets has more than a megabyte."""
RECEIVE_WINDOW_MS = 6_000
"""A request is valid for as long as its answer is awaited."""
FIRST_PAUSE_S, MAX_PAUSE_S, MAX_RETRY_AFTER_S = 3.0, 20.0, 3_600.0
"""Without a `Retry-After`, the pause after a rate limit error doubles between the first two."""
Call = tuple[str, Mapping[str, Any]]
"""The name of one of ccxt's implicit methods, which stands for an endpoint, and its parameters."""
Send = Callable[[str, str, Mapping[str, str], bytes], Awaitable[HttpResponse]]
"""Takes the method, URL, headers and body of a request."""


@dataclass(frozen=True, slots=True)
class ExchangeApi:
    """The client's rules for one exchange.

    Args:
        ccxt_class: the name of ccxt's class.
        time_method, time_ms: the endpoint of the exchange's clock, and how its answer is read.
        error_of: returns the code and the text of an answer's error, or None if it has none.
        clock_errors, rate_errors: the codes for a wrong timestamp or deadline, and a rate limit.
        uncertain_errors: the codes after which a request may have been carried out.
        separate_limits: the prefixes of methods that count against rate limits of their own.
        deadline_header: carries an order's deadline, where the signature has no receive window.
    """

    ccxt_class: str
    time_method: str
    time_ms: Callable[[Any], Any]
    error_of: Callable[[Mapping[str, Any]], tuple[str, str] | None]
    clock_errors: Collection[str]
    rate_errors: Collection[str]
    uncertain_errors: Collection[str]
    separate_limits: tuple[str, ...] = ()
    deadline_header: str = ""


class ExchangeRefusal(RemoteFault):
    """The request was certainly not carried out. `code` is the exchange's, if it gave one."""

    code = ""


@contextmanager
def parsing(venue: str) -> Iterator[None]:
    """Report an answer of an unexpected shape as the exchange's fault."""
    try:
        yield
    except (LookupError, TypeError, ValueError, AttributeError, ArithmeticError) as error:
        detail = f"an answer has an unknown format ({type(error).__name__}: {str(error)[:80]})"
        raise RemoteFault(venue, Reason.MALFORMED, printable(detail)) from error


class ExchangeClient:
    """One API key at one exchange.

    Args:
        venue: the name that accounts and errors get.
        api: the exchange's description.
        key: `api_key`, `secret`, and for OKX `password`.
        url: replaces scheme and host of all of the exchange's URLs.
        clock: returns unix seconds.
        send: replaces HTTP.

    Raises:
        ConfigError: ccxt is not installed.
    """

    def __init__(
        self,
        venue: str,
        api: ExchangeApi,
        key: Mapping[str, str],
        url: str,
        clock: Callable[[], float],
        send: Send | None = None,
    ) -> None:
        try:
            ccxt = importlib.import_module("ccxt")
        except ImportError as error:
            remedy = 'pip install "flowkeeper[exchanges]"'
            raise ConfigError(f"{venue} needs the package ccxt", remedy=remedy) from error
        self.venue, self.clock, self._api, self._url = venue, clock, api, url
        self._send = send or self._over_http
        self._signing_error = ccxt.BaseError
        self._signer = getattr(ccxt, api.ccxt_class)(
            {
                "apiKey": key["api_key"],
                "secret": key["secret"],
                "password": key.get("password", ""),
                "enableRateLimit": False,
                "options": {"recvWindow": RECEIVE_WINDOW_MS},
            }
        )
        self._signer.fetch = lambda url, method, headers, body: (method, url, headers, body)
        self._signer.milliseconds = self.now_ms
        self._offset_ms = 0
        self._pauses: dict[str, tuple[float, float]] = {}
        """By rate limit, when its pause ends, and how long that pause is."""
        self._dates = AnswerDates(venue, clock)

    def now_ms(self) -> int:
        """Estimate the exchange's current time."""
        return int(self.clock() * 1000) + self._offset_ms

    async def _over_http(
        self, method: str, url: str, headers: Mapping[str, str], body: bytes
    ) -> HttpResponse:
        parts = urlsplit(url)
        return await request(
            method, self._url or f"{parts.scheme}://{parts.netloc}",
            path=f"{parts.path}?{parts.query}", content=body or None,
            headers={"User-Agent": "flowkeeper", **headers}, timeout_s=TIMEOUT_S,
            max_bytes=MAX_BYTES,
        )  # fmt: skip

    async def call(self, method: str, parameters: Mapping[str, Any] | None = None) -> Any:
        """Return an endpoint's answer. If the timestamp is refused, adopt the exchange's clock.

        Raises:
            ExchangeRefusal: the request was not carried out.
            RemoteFault: there is no usable answer, so it may or may not have taken effect.
        """
        try:
            return await self._call_once(method, parameters)
        except ExchangeRefusal as refusal:
            if refusal.code not in self._api.clock_errors:
                raise
        try:
            answer = await self._call_once(self._api.time_method, None)
            with parsing(self.venue):
                self._offset_ms = int(self._api.time_ms(answer)) - int(self.clock() * 1000)
        except RemoteFault as fault:
            text = f"its clock differs from this machine's, and cannot be read: {fault.detail}"
            raise self._refusal(text) from None
        self._dates.most_ahead_s = math.inf
        return await self._call_once(method, parameters)

    def _refusal(self, detail: str, code: str = "") -> ExchangeRefusal:
        refusal = ExchangeRefusal(self.venue, Reason.ENDPOINT_DOWN, detail)
        refusal.code = code
        return refusal

    async def _call_once(self, method: str, parameters: Mapping[str, Any] | None) -> Any:
        limit = next(filter(method.startswith, self._api.separate_limits), "")
        until, pause_s = self._pauses.get(limit, (0.0, 0.0))
        if trio.current_time() < until:
            raise self._refusal(f"its rate limit was reached; requests pause for {pause_s:.0f} s")
        try:
            http_method, url, headers, body = getattr(self._signer, method)(dict(parameters or {}))
        except (self._signing_error, ValueError) as error:
            raise self._refusal(f"the API key cannot sign ({type(error).__name__})") from None
        if self._api.deadline_header and http_method == "POST":
            # A fast local clock causes no refusal, but would keep a lost order valid for too long.
            now_ms = min(self.now_ms(), (self.clock() + self._dates.most_ahead_s) * 1000)
            headers[self._api.deadline_header] = str(int(now_ms) + RECEIVE_WINDOW_MS)
        sent_at = trio.current_time()
        response = await self._send(http_method, url, headers or {}, (body or "").encode())
        try:
            answer = response.json()
        except RemoteFault:
            answer = None
        with parsing(self.venue):
            found = self._api.error_of(answer) if isinstance(answer, dict) else None
        if found is None and response.status == 200 and isinstance(answer, dict | list):
            if trio.current_time() >= self._pauses.get(limit, (0.0, 0.0))[0] + MAX_PAUSE_S:
                self._pauses.pop(limit, None)
            if "public" not in method.lower():  # lists of markets may be cached
                self._dates.check(response, sent_at)
            return answer
        code, text = found or ("", "no usable answer")
        detail = printable(f"HTTP {response.status}: {code} {text}".replace(":  ", ": ")[:200])
        if response.status in (418, 429) or code in self._api.rate_errors:
            asked_s = retry_after_s(response.headers.get("retry-after", "").encode())
            if asked_s is not None:
                pause_s = min(asked_s, MAX_RETRY_AFTER_S)
            else:
                pause_s = min(max(2 * pause_s, FIRST_PAUSE_S), MAX_PAUSE_S)
            # A concurrent request may have been told to wait for longer.
            pause = trio.current_time() + pause_s, pause_s
            self._pauses[limit] = max(pause, self._pauses.get(limit, pause))
            raise self._refusal(f"its rate limit was reached ({detail})")
        answered = code and response.status < 500 and response.status != 408
        if (answered and code not in self._api.uncertain_errors) or response.status in (401, 403):
            raise self._refusal(detail, code)
        raise RemoteFault(self.venue, Reason.ENDPOINT_DOWN, detail)
