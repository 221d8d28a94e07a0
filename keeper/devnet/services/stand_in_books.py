"""Stand in for the book channels of Coinbase, Kraken, Bitstamp and Crypto.com.

Each keeps its exchange's formats and its published rules: heartbeats, silences, refusals and
disconnections (keeper/network/books/exchanges.py names the sources). The middle of every book is
the price that it is given, so that a devnet's figures are exact.
"""

import itertools
import json
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from typing import Any

import trio

from keeper.chain.socket_rpc import MessageSocket
from keeper.common.timing.clock import CLOCK
from keeper.common.units import PRICE_DECIMALS

STEP_S = 0.5
"""The time between two changes of a book."""
TICK_E8 = 10**6
"""The distance between two price levels."""
LEVELS = 3

Prices = Mapping[str, int]
"""A coin → its present price in 10**-8 USD. A price of 0 halts its book."""
Message = dict[str, Any]


class Disconnect(Exception):
    """The exchange closes the connection."""


def _text(price_e8: int) -> str:
    return f"{price_e8 / 10**PRICE_DECIMALS:.8f}"


def _iso_time() -> str:
    return datetime.fromtimestamp(CLOCK.unix(), UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")


def _levels(price_e8: int) -> tuple[list[str], list[str]]:
    """Return the bids and the asks around a price, the best first."""
    steps = [min(TICK_E8, price_e8 // 1_000) * step for step in range(1, LEVELS + 1)]
    return [_text(price_e8 - step) for step in steps], [_text(price_e8 + step) for step in steps]


class BookStandIn(ABC):
    """One connection, as its exchange sees it. `steps` counts its age in `STEP_S`."""

    def __init__(self, prices: Prices) -> None:
        self.prices, self.coin, self.steps = prices, "", 0

    @property
    def age_s(self) -> float:
        """The time since the connection was opened."""
        return self.steps * STEP_S

    @property
    def price_e8(self) -> int:
        """The price of the subscribed coin, or 0."""
        return self.prices.get(self.coin, 0)

    @abstractmethod
    def answer(self, request: Message) -> list[Message]:
        """Return the answers to a request."""

    @abstractmethod
    def step(self) -> list[Message]:
        """Return what the exchange pushes now, or raise `Disconnect`."""


class _Coinbase(BookStandIn):
    """Sends a snapshot and then changes. It drops a client that has not subscribed within 5 s."""

    def __init__(self, prices: Prices) -> None:
        super().__init__(prices)
        self._numbers, self._has_heartbeats = itertools.count(), False
        self._book: set[tuple[str, str]] = set()
        self._quiet_s = 0.0

    def _message(self, channel: str, event: Message) -> Message:
        head = {"channel": channel, "timestamp": _iso_time(), "sequence_num": next(self._numbers)}
        return head | {"events": [event]}

    def _changes(self, kind: str) -> Message:
        bids, asks = _levels(self.price_e8)
        before = self._book
        self._book = {("bid", bid) for bid in bids} | {("offer", ask) for ask in asks}
        updates = [
            {
                "side": side,
                "event_time": _iso_time(),
                "price_level": price,
                "new_quantity": str(1 + self.steps % 7) if (side, price) in self._book else "0",
            }
            for side, price in sorted(before | self._book)
        ]
        event = {"type": kind, "product_id": f"{self.coin}-USD", "updates": updates}
        return self._message("l2_data", event)

    def answer(self, request: Message) -> list[Message]:
        channel, products = request.get("channel"), request.get("product_ids", [""])
        if channel == "heartbeats":
            self._has_heartbeats = True
            return [self._message("subscriptions", {"subscriptions": {channel: [channel]}})]
        if channel != "level2" or products[0].removesuffix("-USD") not in self.prices:
            return [{"type": "error", "message": "failure to subscribe"}]
        self.coin = products[0].removesuffix("-USD")
        snapshot = self._changes("snapshot")
        return [snapshot, self._message("subscriptions", {"subscriptions": {channel: products}})]

    def step(self) -> list[Message]:
        messages = [self._changes("update")] if self.price_e8 else []
        if self._has_heartbeats and self.age_s % 1 == 0:
            beat = {"current_time": _iso_time(), "heartbeat_counter": int(self.age_s)}
            messages.append(self._message("heartbeats", beat))
        self._quiet_s = 0 if messages else self._quiet_s + STEP_S
        if self._quiet_s > (60 if self.coin or self._has_heartbeats else 5):
            raise Disconnect
        return messages


class _Kraken(BookStandIn):
    """Sends only changes of the best prices, and otherwise a heartbeat without a time."""

    _shown_e8 = 0

    def _ticker(self, kind: str) -> Message:
        self._shown_e8 = self.price_e8
        (bid, *_), (ask, *_) = _levels(self.price_e8)
        best = {"bid": float(bid), "bid_qty": 1.5, "ask": float(ask), "ask_qty": 2.5}
        row = {"symbol": f"{self.coin}/USD", **best, "last": float(bid), "timestamp": _iso_time()}
        return {"channel": "ticker", "type": kind, "data": [row]}

    def answer(self, request: Message) -> list[Message]:
        (pair,) = request["params"]["symbol"]
        if pair.removesuffix("/USD") not in self.prices:
            error = f"Currency pair not supported {pair}"
            return [{"method": "subscribe", "success": False, "error": error, "symbol": pair}]
        self.coin = pair.removesuffix("/USD")
        self._follows_book = request["params"].get("event_trigger") == "bbo"
        status = {"channel": "status", "type": "update", "data": [{"system": "online"}]}
        result = request["params"] | {"symbol": pair, "snapshot": True}
        accepted = {"method": "subscribe", "success": True, "result": result}
        return [status, accepted, self._ticker("snapshot")]

    def step(self) -> list[Message]:
        if not self.coin:
            return []
        if self._follows_book and self.price_e8 not in (0, self._shown_e8):
            return [self._ticker("update")]
        return [{"channel": "heartbeat"}] if self.age_s % 1 == 0 else []


class _Bitstamp(BookStandIn):
    """Accepts any channel's name. Before maintenance it asks for a new connection, and closes."""

    MAINTENANCE_S = 3_600

    def answer(self, request: Message) -> list[Message]:
        self._channel = request["data"]["channel"]
        self.coin = self._channel.removeprefix("order_book_").removesuffix("usd").upper()
        return [{"event": "bts:subscription_succeeded", "channel": self._channel, "data": {}}]

    def step(self) -> list[Message]:
        if self.age_s > self.MAINTENANCE_S + 3:
            raise Disconnect
        if self.age_s == self.MAINTENANCE_S:
            return [{"event": "bts:request_reconnect", "channel": "", "data": ""}]
        if not self.price_e8:
            return []
        bids, asks = ([[price, "1.5"] for price in side] for side in _levels(self.price_e8))
        times = {"timestamp": str(CLOCK.unix_s()), "microtimestamp": str(CLOCK.unix_ms() * 1_000)}
        book = times | {"bids": bids, "asks": asks}
        return [{"data": book, "channel": self._channel, "event": "data"}]


class _CryptoCom(BookStandIn):
    """Repeats a halted book with its old time, and drops a client that ignores a heartbeat."""

    HEARTBEAT_S, ANSWER_S = 30, 5
    _unanswered = 0
    _book: Message | None = None

    def answer(self, request: Message) -> list[Message]:
        head = {"id": request["id"], "method": request["method"]}
        if request["method"] == "public/respond-heartbeat":
            if request["id"] == self._unanswered:
                self._unanswered = 0
            return []
        if self.age_s < STEP_S:  # its rate limit is prorated for the first second
            return [head | {"code": 42901, "message": "TOO_MANY_REQUESTS"}]
        (self._channel,) = request["params"]["channels"]
        coin = self._channel.removeprefix("book.").removesuffix("_USD.10")
        if coin not in self.prices:
            return [head | {"code": 40003, "message": "Unknown symbol"}]
        self.coin = coin
        return [head | {"code": 0, "channel": self._channel}]

    def step(self) -> list[Message]:
        messages: list[Message] = []
        if self._unanswered and self.age_s % self.HEARTBEAT_S == self.ANSWER_S:
            raise Disconnect
        if self.age_s % self.HEARTBEAT_S == 0:
            self._unanswered = CLOCK.unix_ms()
            messages.append({"id": self._unanswered, "method": "public/heartbeat", "code": 0})
        if self.price_e8:
            bids, asks = ([[price, "1.5", "2"] for price in it] for it in _levels(self.price_e8))
            self._book = {"bids": bids, "asks": asks, "tt": CLOCK.unix_ms(), "u": self.steps}
        if self._book is not None:
            names = {"instrument_name": f"{self.coin}_USD", "subscription": self._channel}
            data = [self._book | {"t": CLOCK.unix_ms()}]
            result = names | {"channel": "book", "depth": 10, "data": data}
            messages.append({"id": -1, "method": "subscribe", "code": 0, "result": result})
        return messages


EXCHANGES: Mapping[str, Callable[[Prices], BookStandIn]] = {
    "coinbase": _Coinbase,
    "kraken": _Kraken,
    "bitstamp": _Bitstamp,
    "crypto.com": _CryptoCom,
}


async def serve_connection(exchange: BookStandIn, socket: MessageSocket) -> None:
    """Serve one client until either side closes the connection."""
    step_at = trio.current_time() + STEP_S
    try:
        while True:
            with trio.move_on_at(step_at) as waited:
                messages = exchange.answer(json.loads(await socket.receive()))
            if waited.cancelled_caught:
                exchange.steps += 1
                messages, step_at = exchange.step(), (trio.current_time() // STEP_S + 1) * STEP_S
            for message in messages:
                await socket.send(json.dumps(message).encode())
    except Disconnect, trio.BrokenResourceError, ValueError, LookupError, TypeError:
        return  # the last three come from a request that no exchange would understand
