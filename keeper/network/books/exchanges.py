"""Decode the keyless order book channels of four exchanges, without I/O.

A `BookChannel` stands for one connection, which carries one coin's dollar book. A coin that an
exchange does not list therefore disturbs no other. An exchange's heartbeats and our own arrival
times say nothing about a book's age, so a `Top` has only the exchange's time for its book.

Sources: Coinbase's "Advanced Trade WebSocket Channels", Kraken's "Spot WebSocket v2: Ticker",
Bitstamp's "WebSocket API v2", and Crypto.com's "Exchange API v1: book.{instrument_name}.{depth}".
"""

import math
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Annotated, Any, ClassVar, NamedTuple

import msgspec
from msgspec import Raw, Struct

from keeper.common.text import printable
from keeper.common.units import PRICE_DECIMALS

MAX_LEVELS = 500_000
"""Price levels that one side of a book may have. Coinbase's whole bitcoin book has about 35,000."""
_Price = Annotated[float, msgspec.Meta(gt=0, lt=10**12)]
_Time = Annotated[datetime, msgspec.Meta(tz=True)]
_Level = list[str]
"""A price, a size, and at Crypto.com the number of orders."""


class ChannelError(ValueError):
    """The connection cannot give a right book any more."""


class ReconnectRequest(Exception):
    """The exchange is about to close a sound connection."""


class Top(NamedTuple):
    """A book's best prices in 10**-8 USD, at a unix time on the exchange's clock."""

    bid_e8: int
    ask_e8: int
    at: float

    @property
    def middle_e8(self) -> int:
        """The price between the best bid and the best ask."""
        return (self.bid_e8 + self.ask_e8) // 2


def _top(bids: Sequence[float], asks: Sequence[float], at: float) -> Top | None:
    """Return None for a book that is empty on one side or crossed, as during an auction."""
    if not (bids and asks and 0 < max(bids) <= min(asks) < math.inf):
        return None
    return Top(round(max(bids) * 10**PRICE_DECIMALS), round(min(asks) * 10**PRICE_DECIMALS), at)


def _prices(levels: Sequence[_Level]) -> list[float]:
    return [msgspec.convert(level[0], _Price, strict=False) for level in levels if level]


def _decode[T](message: bytes | Raw, kind: type[T]) -> T:
    return msgspec.json.decode(message, type=kind, strict=False)  # numbers may come as text


def _refusal(cause: object) -> ChannelError:
    return ChannelError(f"it refuses the subscription: {printable(str(cause)[:200])}")


class BookChannel(ABC):
    """One connection's view of one coin's book."""

    url: ClassVar[str]
    first_request_s: ClassVar[float] = 0
    """The pause that the exchange wants between connecting and the first request."""

    def __init__(self, coin: str) -> None:
        self.coin = coin
        self._top: Top | None = None

    @abstractmethod
    def requests(self) -> list[dict[str, Any]]:
        """Return the messages that subscribe."""

    @abstractmethod
    def receive(self, message: bytes) -> dict[str, Any] | None:
        """Apply the next message, and return the reply that it needs.

        Raises:
            ValueError: the message is malformed, refuses the subscription or follows a lost one.
            ReconnectRequest: the exchange asks for a new connection.
        """

    def top(self) -> Top | None:
        """Return the book's best prices, whatever their age."""
        return self._top


class _CoinbaseChange(Struct, gc=False):
    side: str
    price_level: _Price
    new_quantity: float


class _CoinbaseEvent(Struct):
    type: str = ""
    updates: tuple[_CoinbaseChange, ...] = ()


class _CoinbaseMessage(Struct):
    channel: str = ""
    timestamp: _Time | None = None
    sequence_num: int = 0
    events: tuple[_CoinbaseEvent, ...] = ()
    type: str = ""
    message: str = ""


class Coinbase(BookChannel):
    """The whole book, and then its changes. The channel `ticker` would follow only trades."""

    url = "wss://advanced-trade-ws.coinbase.com"

    def __init__(self, coin: str) -> None:
        super().__init__(coin)
        self._bids: set[float] = set()
        self._asks: set[float] = set()
        self._at = 0.0
        self._next_number: int | None = None

    def requests(self) -> list[dict[str, Any]]:
        """Also subscribe to heartbeats, without which Coinbase closes a quiet connection."""
        return [
            {"type": "subscribe", "channel": "level2", "product_ids": [f"{self.coin}-USD"]},
            {"type": "subscribe", "channel": "heartbeats"},
        ]

    def receive(self, message: bytes) -> None:
        """Apply a message. All channels of a connection share one sequence of numbers."""
        row = _decode(message, _CoinbaseMessage)
        if row.type == "error":
            raise _refusal(row.message)
        if self._next_number not in (None, row.sequence_num):
            raise ChannelError(f"its message {self._next_number} was lost")
        self._next_number = row.sequence_num + 1
        if row.channel == "l2_data" and row.timestamp is not None:
            for event in row.events:
                self._apply(event)
            self._at = row.timestamp.timestamp()

    def _apply(self, event: _CoinbaseEvent) -> None:
        is_whole = event.type == "snapshot"
        bids, asks = (set[float](), set[float]()) if is_whole else (self._bids, self._asks)
        for change in event.updates:
            levels = bids if change.side == "bid" else asks
            if change.new_quantity:
                levels.add(change.price_level)
            else:
                levels.discard(change.price_level)
        if max(len(bids), len(asks)) > MAX_LEVELS:
            raise ChannelError(f"its book has more than {MAX_LEVELS:,} levels")
        self._bids, self._asks = bids, asks

    def top(self) -> Top | None:
        """Search the book. That happens far less often than it changes."""
        return _top([max(self._bids, default=0)], [min(self._asks, default=0)], self._at)


class _KrakenTicker(Struct):
    bid: float
    ask: float
    timestamp: _Time


class _KrakenMessage(Struct):
    channel: str = ""
    data: Raw = Raw(b"[]")
    success: bool = True
    error: str = ""


class Kraken(BookChannel):
    """The best prices at each change. The channel is silent while they stay."""

    url = "wss://ws.kraken.com/v2"

    def requests(self) -> list[dict[str, Any]]:
        """Ask for changes of the best prices. By default, the channel follows only trades."""
        terms = {"channel": "ticker", "symbol": [f"{self.coin}/USD"], "event_trigger": "bbo"}
        return [{"method": "subscribe", "params": terms}]

    def receive(self, message: bytes) -> None:
        """Apply a message."""
        row = _decode(message, _KrakenMessage)
        if not row.success:
            raise _refusal(row.error)
        for ticker in _decode(row.data, list[_KrakenTicker]) if row.channel == "ticker" else ():
            self._top = _top([ticker.bid], [ticker.ask], ticker.timestamp.timestamp())


class _BitstampBook(Struct):
    microtimestamp: int
    bids: list[_Level]
    asks: list[_Level]


class _BitstampMessage(Struct):
    event: str
    data: Raw = Raw(b"{}")


class Bitstamp(BookChannel):
    """The best 100 levels at each change."""

    url = "wss://ws.bitstamp.net"

    def requests(self) -> list[dict[str, Any]]:
        """Subscribe to the book."""
        channel = f"order_book_{self.coin.lower()}usd"
        return [{"event": "bts:subscribe", "data": {"channel": channel}}]

    def receive(self, message: bytes) -> None:
        """Apply a message. Each side begins with its best level."""
        row = _decode(message, _BitstampMessage)
        if row.event == "bts:request_reconnect":
            raise ReconnectRequest
        if row.event == "bts:error":
            raise _refusal(bytes(row.data).decode())
        if row.event == "data":
            book = _decode(row.data, _BitstampBook)
            at = book.microtimestamp / 10**6
            self._top = _top(_prices(book.bids[:1]), _prices(book.asks[:1]), at)


class _CryptoComBook(Struct):
    bids: list[_Level]
    asks: list[_Level]
    changed_ms: int = msgspec.field(name="tt")


class _CryptoComResult(Struct):
    data: tuple[_CryptoComBook, ...] = ()


class _CryptoComMessage(Struct):
    id: int = 0
    method: str = ""
    code: int = 0
    message: str = ""
    result: _CryptoComResult | None = None


class CryptoCom(BookChannel):
    """The best ten levels, twice a second, also if they have not changed."""

    url = "wss://stream.crypto.com/exchange/v1/market"
    first_request_s = 1

    def requests(self) -> list[dict[str, Any]]:
        """Subscribe to whole books, which need no sequence check."""
        terms = {"channels": [f"book.{self.coin}_USD.10"], "book_subscription_type": "SNAPSHOT"}
        return [{"id": 1, "method": "subscribe", "params": terms}]

    def receive(self, message: bytes) -> dict[str, Any] | None:
        """Apply a message. A heartbeat without an answer ends the connection."""
        row = _decode(message, _CryptoComMessage)
        if row.code:
            raise _refusal(row.message or f"code {row.code}")
        if row.method == "public/heartbeat":
            return {"id": row.id, "method": "public/respond-heartbeat"}
        for book in row.result.data if row.result else ():
            self._top = _top(_prices(book.bids), _prices(book.asks), book.changed_ms / 1_000)
        return None


CHANNELS: Mapping[str, type[BookChannel]] = {
    "coinbase": Coinbase,
    "kraken": Kraken,
    "bitstamp": Bitstamp,
    "crypto.com": CryptoCom,
}
"""By the names in `keeper.settings.sections.BOOK_EXCHANGES`."""
