"""`keeper policy download` through the real ccxt, against stand-ins with the published limits."""

import json
import sys
import time
from datetime import datetime
from urllib.parse import parse_qsl, urlsplit

import pytest
from typer.testing import CliRunner

from keeper.cli.policy.app import app
from policies.data.series import read
from tests.support.servers.loopback_server import LoopbackServer, QuietHandler

START_S = 1_722_816_000
OPEN_MINUTE = 1_500
"""The exchange's clock is in the middle of this candle."""
NOW_S = START_S + 60 * OPEN_MINUTE + 30
MINUTES = [at for at in range(OPEN_MINUTE + 1) if not 100 <= at < 800]
BINANCE_MARKET = {
    "symbol": "ETHUSDT",
    "baseAsset": "ETH",
    "quoteAsset": "USDT",
    "status": "TRADING",
    "isSpotTradingAllowed": True,
}
COINBASE_MARKET = {"id": "ETH-USDT", "base_currency": "ETH", "quote_currency": "USDT"}


def candles(since_s, until_s):
    """Return (start, open, high, low, close) of the candles that start in a closed range."""
    rows = ((START_S + 60 * at, 3000 - at, 3001.5 - at, 2998 - at, 2999 - at) for at in MINUTES)
    return [row for row in rows if since_s <= row[0] <= until_s]


class Exchange(QuietHandler):
    """Binance gives the next 1,000 candles at most, and bans a client that ignores a pause.

    Coinbase Exchange gives a window of at most 300, newest first, to ten requests a second with
    bursts of fifteen.
    """

    def do_GET(self):
        server, parts, now = self.server, urlsplit(self.path), time.monotonic()
        server.times.append(now)
        if now < server.paused_until or sum(at > now - 1 for at in server.times) > 15:
            server.has_banned = True
            return self.answer(418, {"code": -1003, "msg": "banned"}, 7_200)
        if "klines" in parts.path and server.pauses_s:
            server.paused_until = now + (pause_s := server.pauses_s.pop())
            return self.answer(429, {"code": -1003, "msg": "Too much request weight"}, pause_s)
        return self.answer(*self.result(parts.path, dict(parse_qsl(parts.query))))

    def result(self, path, query):
        if path == "/api/v3/klines":
            rows = candles(int(query["startTime"]) / 1000, NOW_S)[: min(1000, int(query["limit"]))]
            return 200, [[at * 1000, *map(str, prices), "1"] for at, *prices in rows]
        if path == "/products/ETH-USDT/candles":
            since, until = (
                datetime.fromisoformat(query[at]).timestamp() for at in ("start", "end")
            )
            if until - since > 300 * 60:
                return 400, {"message": "granularity too small for the requested time range"}
            rows = reversed(candles(since, until))
            return 200, [[at, low, high, first, close, 1] for at, first, high, low, close in rows]
        return 200, {
            "/api/v3/time": {"serverTime": NOW_S * 1000},
            "/api/v3/exchangeInfo": {"symbols": [BINANCE_MARKET]},
            "/fapi/v1/exchangeInfo": {"symbols": []},
            "/dapi/v1/exchangeInfo": {"symbols": []},
            "/time": {"epoch": NOW_S},
            "/currencies": [],
            "/products": [COINBASE_MARKET],
        }[path]

    def answer(self, status, content, pause_s=0):
        headers = {"Retry_After": str(pause_s)} if pause_s else {}
        self.reply(status, json.dumps(content).encode(), **headers)


@pytest.fixture
def exchange(tmp_path):
    with LoopbackServer(Exchange) as server:
        server.times, server.pauses_s, server.paused_until, server.has_banned = [], [], 0, False
        server.file = tmp_path / "prices.csv"
        yield server


def download(exchange, *options, pair="ETH/USDT"):
    url = exchange.origin
    period = "--from", "2024-08-05", "--to", "2024-08-07"
    line = ["download", pair, str(exchange.file), *period, *options, "--url", url, "--json"]
    done = CliRunner().invoke(app, line)
    return str(done.exception) if done.exit_code else json.loads(done.stdout)


@pytest.mark.parametrize("name", ["binance", "coinbaseexchange"])
def test_all_finished_candles_arrive_across_pages_a_gap_and_a_pause(exchange, name):
    exchange.pauses_s = [2]
    facts = download(exchange, "--exchange", name)
    assert (facts["candles"], facts["gaps"], facts["candles_in_gaps"]) == (800, 1, 700), facts
    (series,) = read(exchange.file)
    assert series.market == "ETH-USD"
    assert series.rows.tolist() == [
        [at * 1000, *(round(price * 10**8) for price in (first, low, high, close))]
        for at, first, high, low, close in candles(0, NOW_S - 60)
    ]
    assert not exchange.has_banned


def test_the_range_excludes_its_end_and_an_existing_file_is_kept(exchange):
    assert download(exchange, "--to", "2024-08-05T00:10")["last"] == "2024-08-05T00:09:00Z"
    assert "must be a new file" in download(exchange)


@pytest.mark.parametrize(
    ("options", "pair", "error"),
    [
        (["--exchange", "nowhere"], "ETH/USDT", "knows no exchange"),
        (["--timeframe", "7m"], "ETH/USDT", "1m, 3m"),
        (["--from", "2019-01-01"], "ETH/USDT", "more than 2,000,000"),
        (["--from", "2024-08-06T12:00"], "ETH/USDT", "no finished candles"),
        ([], "ETH/EUR", "no market in dollars"),
        ([], "SOL/USDT", "SOL/USDT"),
    ],
)
def test_a_bad_request_names_its_cause_and_writes_nothing(exchange, options, pair, error):
    assert error in download(exchange, *options, pair=pair)
    assert not exchange.file.exists()


def test_a_long_pause_ends_the_download_without_another_request(exchange):
    exchange.pauses_s = [3_600]
    assert "429" in download(exchange)
    assert not exchange.has_banned
    assert not exchange.file.exists()


def test_without_the_extra_the_error_names_it(exchange, monkeypatch):
    monkeypatch.setitem(sys.modules, "ccxt", None)
    refusal = download(exchange)
    assert "needs the package ccxt" in refusal
    assert "the extra `exchanges`, as docs/how-to/install.md" in refusal
