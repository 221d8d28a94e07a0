"""Send requests to an exchange, and distinguish a refusal from an unknown outcome.

ccxt signs each request and never sends one. It gets API keys only and never a wallet key, because
it signs fee approvals with one by itself.
"""

import importlib
import math
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlsplit

import trio

from keeper.common.errors import ConfigError, Failure, RemoteFault, install_extra
from keeper.common.reasons import Reason
from keeper.common.schedule import Backoff
from keeper.common.text import printable
from keeper.venues.answer_dates import AnswerDates
from keeper.web.pause import RATE_LIMITED
from keeper.web.remote import Remote, Service
from keeper.web.transport import Transport

TIMEOUT_S = 6.0
SERVICE = Service(TIMEOUT_S, max_bytes=16 << 20, longest_pause_s=3_600, backoff=Backoff(3, 20))
"""Binance's list of all futures markets has more than a megabyte, and it bans an address for
longer if a long pause is ignored."""
RECEIVE_WINDOW_MS = 6_000
"""A request is valid for as long as its answer is awaited."""
Call = tuple[str, Mapping[str, Any]]
"""The name of one of ccxt's implicit methods, which stands for an endpoint, and its parameters."""


@dataclass(frozen=True, slots=True)
class ExchangeApi:
    """The client's rules for one exchange.

    Args:
        ccxt_class: the name of ccxt's class.
        time_method, time_ms: the endpoint of the exchange's clock, and how its answer is read.
        error_of: returns the code and the text of an answer's error, or None if it has none.
        clock_errors, rate_errors: the codes for a wrong timestamp or deadline, and a rate limit.
        uncertain_errors: the codes after which a request may have been carried out.
        key_errors: the codes for a key that is unknown, expired or bound to another address.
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
    key_errors: Collection[str]
    separate_limits: tuple[str, ...] = ()
    deadline_header: str = ""


class ExchangeRefusal(RemoteFault):
    """The request was certainly not carried out. `code` is the exchange's, if it gave one."""

    def __init__(self, venue: str, detail: str, code: str = "") -> None:
        super().__init__(venue, Reason.ENDPOINT_DOWN, detail, failure=Failure.REFUSED)
        self.code = code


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
        key: `api_key`, `secret`, and for OKX `password`.
        url: replaces scheme and host of all of the exchange's URLs.
        clock: returns unix seconds.
        transport: replaces HTTP.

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
        transport: Transport | None = None,
    ) -> None:
        try:
            ccxt = importlib.import_module("ccxt")
        except ImportError as error:
            remedy = install_extra("exchanges")
            raise ConfigError(f"{venue} needs the package ccxt", remedy=remedy) from error
        self.venue, self.clock, self._api, self._url = venue, clock, api, url
        self._transport, self._key = transport, key["api_key"]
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
        self._dates = AnswerDates(venue, clock)

    def now_ms(self) -> int:
        """Estimate the exchange's current time."""
        return int(self.clock() * 1000) + self._offset_ms

    async def call(self, method: str, parameters: Mapping[str, Any] | None = None) -> Any:
        """Return an endpoint's answer. If the timestamp is refused, adopt the exchange's clock.

        Raises:
            ExchangeRefusal: the exchange refused the request.
            RemoteFault: there is no usable answer. It says whether the request may have executed.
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
            raise ExchangeRefusal(self.venue, text) from None
        self._dates.most_ahead_s = math.inf
        return await self._call_once(method, parameters)

    async def _call_once(self, method: str, parameters: Mapping[str, Any] | None) -> Any:
        try:
            http_method, url, headers, body = getattr(self._signer, method)(dict(parameters or {}))
        except (self._signing_error, ValueError) as error:
            detail = f"the API key cannot sign ({type(error).__name__})"
            raise ExchangeRefusal(self.venue, detail) from None
        if self._api.deadline_header and http_method == "POST":
            # A fast local clock causes no refusal, but would keep a lost order valid for too long.
            now_ms = min(self.now_ms(), (self.clock() + self._dates.most_ahead_s) * 1000)
            headers[self._api.deadline_header] = str(int(now_ms) + RECEIVE_WINDOW_MS)
        parts, sent_at = urlsplit(url), trio.current_time()
        remote = Remote(
            self._url or f"{parts.scheme}://{parts.netloc}",
            SERVICE,
            limit=(self._key, next(filter(method.startswith, self._api.separate_limits), "")),
            transport=self._transport,
        )
        path, content = f"{parts.path}?{parts.query}", (body or "").encode()
        response = await remote.request(http_method, path, content=content, headers=headers)
        try:
            answer = response.json()
        except RemoteFault:
            answer = None
        with parsing(self.venue):
            found = self._api.error_of(answer) if isinstance(answer, dict) else None
        if found is None and response.status == 200 and isinstance(answer, dict | list):
            if "public" not in method.lower():  # lists of markets may be cached
                self._dates.check(response, sent_at)
            return answer
        code, text = found or ("", "no usable answer")
        detail = printable(f"HTTP {response.status}: {code} {text}".replace(":  ", ": ")[:200])
        if response.failure is Failure.PAUSED or code in self._api.rate_errors:
            remote.rate_limited(response)
            raise RemoteFault(
                self.venue, Reason.ENDPOINT_DOWN, f"{RATE_LIMITED} ({detail})",
                failure=Failure.PAUSED, retry_after_s=response.retry_after_s,
            )  # fmt: skip
        answered = code and response.status < 500 and response.status != 408
        if (answered and code not in self._api.uncertain_errors) or response.status in (401, 403):
            raise ExchangeRefusal(self.venue, detail, code)
        raise RemoteFault(
            self.venue, Reason.ENDPOINT_DOWN, detail,
            failure=Failure.FAILED, retry_after_s=response.retry_after_s,
        )  # fmt: skip
