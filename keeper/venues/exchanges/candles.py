"""Download an exchange's public candles through ccxt, which also spaces the requests."""

import importlib
import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any
from urllib.parse import urlsplit

from keeper.common.errors import ConfigError, LocalError, install_extra
from keeper.common.text import printable
from keeper.web.pause import retry_after_s
from keeper.web.tls import client_context

PAGE = 300
"""Candles per request. OKX and Coinbase give no more."""
PAUSES_S = (1, 4, 15, 60)
"""The pauses after failed requests, unless the exchange names one."""
MAX_PAUSE_S = 120
"""An exchange that asks for a longer pause has banned the address."""
Candle = tuple[int, float, float, float, float]
"""(unix ms of its start, open, high, low, close)."""


class CandleSource:
    """One market of an exchange. `url` replaces the scheme and the host of all requests.

    Raises:
        ConfigError: ccxt is not installed.
        ValueError: ccxt has no such exchange, or the exchange has no such candles.
    """

    def __init__(self, exchange: str, pair: str, timeframe: str, url: str = "") -> None:
        try:
            self._ccxt = importlib.import_module("ccxt")
        except ImportError as error:
            remedy = install_extra("exchanges")
            raise ConfigError("a download needs the package ccxt", remedy=remedy) from error
        if exchange not in self._ccxt.exchanges:
            raise ValueError(f"ccxt knows no exchange {exchange!r}; try binance, bybit or okx")
        self._client, self._pair, self._timeframe = getattr(self._ccxt, exchange)(), pair, timeframe
        # Months and years have no fixed length.
        offered = [name for name in self._client.timeframes or () if name[-1] in "smhdw"]
        if timeframe not in offered:
            raise ValueError(f"the candles of {exchange} are: {', '.join(offered) or 'none'}")
        self.step_ms: int = self._client.parse_timeframe(timeframe) * 1000
        https = self._client.session.get_adapter("https://")
        https.init_poolmanager(connections=1, maxsize=1, ssl_context=client_context())
        if url:
            self._client.fetch = partial(_fetch_from, url, self._client.fetch)

    def pages(self, since_ms: int, until_ms: int) -> Iterator[list[Candle]]:
        """Yield the finished candles that start in a range, in order and each once.

        Raises:
            LocalError: the exchange refuses a request, or keeps failing.
        """
        client, step_ms = self._client, self.step_ms
        # This machine's clock may be ahead, and would then take the open candle for finished.
        now_ms = self._ask(
            client.fetch_time if client.has.get("fetchTime") else client.milliseconds
        )
        until_ms = min(until_ms, now_ms - step_ms + 1)
        while since_ms < until_ms:
            rows = self._ask(
                partial(client.fetch_ohlcv, self._pair, self._timeframe, since_ms, PAGE)
            )
            page = {row[0]: tuple(row[:5]) for row in rows if row[0] >= since_ms}
            yield [page[at] for at in sorted(page) if at < until_ms and all(page[at])]
            # Some exchanges answer only for the asked window, so an empty page may be a gap.
            since_ms = max(page) + step_ms if page else since_ms + self._window() * step_ms

    def _window(self) -> int:
        """Return how many candles an empty answer has covered."""
        spot = (self._client.features or {}).get("spot") or {}
        return min(PAGE, int((spot.get("fetchOHLCV") or {}).get("limit") or PAGE))

    def _ask(self, request: Callable[[], Any]) -> Any:
        pauses_s = iter(PAUSES_S)
        while True:
            try:
                return request()
            except self._ccxt.BaseError as error:
                pause_s = next(pauses_s, None)
                headers = (self._client.last_response_headers or {}).items()
                raw = ((name.lower().encode(), value.encode()) for name, value in headers)
                asked_s = retry_after_s(raw) or 0
                may_pass = isinstance(error, self._ccxt.NetworkError) and asked_s <= MAX_PAUSE_S
                if pause_s is None or not may_pass:
                    detail = printable(str(error)[:300])
                    raise LocalError(f"the download failed: {detail}") from error
                time.sleep(asked_s or pause_s)


def _fetch_from(base: str, fetch: Callable[..., Any], url: str, *request: Any) -> Any:
    parts = urlsplit(url)
    return fetch(f"{base.rstrip('/')}{parts.path}?{parts.query}", *request)
