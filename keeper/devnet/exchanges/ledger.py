"""One trader's wallets, positions and margin at a stand-in exchange."""

import hmac
import json
import time
from abc import ABC, abstractmethod
from collections import defaultdict, deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from decimal import Decimal
from email.utils import formatdate
from typing import Any
from urllib.parse import parse_qsl

from keeper.devnet.exchanges.book import StandInBooks
from keeper.venues.trading import FillCause

ZERO, FEE = Decimal(0), Decimal("0.0005")
API_KEY = {"api_key": "stand-in", "secret": "secret", "password": "phrase"}
KEY_FILE = "".join(f'{name} = "{value}"\n' for name, value in API_KEY.items())
Reply = tuple[int, Mapping[str, str], Any]
"""HTTP status, headers and JSON."""
Brackets = Sequence[tuple[int, str, int]]
"""(lowest value, maintenance rate, deduction)."""
LARGE_COIN: Brackets = ((0, "0.004", 0), (300_000, "0.005", 300), (800_000, "0.0065", 1_500))
MEDIUM_COIN: Brackets = ((0, "0.01", 0), (20_000, "0.015", 100), (200_000, "0.02", 1_100))
"""Binance's first brackets of ETHUSDT and HYPEUSDT in September 2026, as Freqtrade lists them."""


def text(number: Decimal | int) -> str:
    """Format a number as the exchanges do."""
    return f"{round(Decimal(number), 8):f}"


class RuleViolation(Exception):
    """A request breaks a rule. The argument is a key of the exchange's `errors`."""


@dataclass(slots=True)
class CoinListing:
    """One coin, with a perpetual and a spot market. Sizes are in coins."""

    mark: Decimal
    tick: Decimal
    lot: Decimal
    brackets: Brackets = MEDIUM_COIN
    largest: Decimal = Decimal(10**9)
    funding: Decimal = Decimal("0.0001")
    halted: bool = False
    delisting_s: int = 0


@dataclass(slots=True)
class StandInPosition:
    """`margin` is None for a cross position. `rank` is its deleveraging rank, from 0 to 1."""

    size: Decimal
    entry: Decimal
    margin: Decimal | None = None
    funding: Decimal = ZERO
    rank: Decimal = ZERO


@dataclass(frozen=True, slots=True)
class StandInTrade:
    """A fill, or a resting order. `size` is signed, and `side` is None in a spot market."""

    id: int
    coin: str
    side: str | None
    size: Decimal
    price: Decimal
    time_ms: int
    cause: FillCause = FillCause.TRADE
    client_id: str = ""

    @property
    def direction(self) -> str:
        """Whether it is a "buy" or a "sell"."""
        return "buy" if self.size > 0 else "sell"


@dataclass(frozen=True, slots=True)
class StandInRequest:
    """A request with lower-case header names. `fields` are those of its query and its body."""

    method: str
    path: str
    query: str
    headers: Mapping[str, str]
    body: str
    fields: Mapping[str, Any] = field(default_factory=dict)


class StandInAccount(StandInBooks, ABC):
    """The account of one API key.

    Tests set the public attributes. `cash` is the margin's balance of `currency`, in which
    the perpetuals settle. `coins` are its other balances, and `wallet` is the deposit wallet. With
    `pooled`, all balances are margin. `intercept` sees each request first, and may answer it. `log`
    lists the executed requests, and `refusals` the rules that requests broke.
    """

    kind: str
    errors: Mapping[str, tuple[int, object]]
    """By rule, the HTTP status and the exchange's code."""
    band: Decimal
    spot_band = ZERO
    """The price band of spot markets, if it differs from that of perpetuals."""
    usdt_price = Decimal("0.99876")
    """The dollars that the markets' currency is worth. Bybit and OKX value balances in dollars."""
    limit: tuple[int, int]
    """The requests that are allowed within some seconds."""
    liquidation_fee = ZERO
    """The fraction of a position's value that it needs besides its maintenance margin."""

    def __init__(self, clock: Callable[[], float] = time.time) -> None:
        self.clock, cent, milli = clock, Decimal("0.01"), Decimal("0.001")
        self.listings = {
            "ETH": CoinListing(Decimal(2_000), cent, milli, LARGE_COIN, Decimal(10_000)),
            "HYPE": CoinListing(Decimal(50), milli, cent),
            "1000PEPE": CoinListing(cent, Decimal("1e-7"), Decimal(1)),
            "TSLA": CoinListing(Decimal(400), cent, cent, ((0, "0.025", 0),)),
        }
        self.cash, self.haircut = ZERO, Decimal("0.05")
        self.coins: dict[str, Decimal] = defaultdict(Decimal)
        self.wallet: dict[str, Decimal] = defaultdict(Decimal)
        self.positions: dict[tuple[str, str], StandInPosition] = {}
        """By coin and side. The side is empty, except in hedge mode."""
        self.currency = "USDT"
        self.pooled = self.portfolio = self.liquidated = False
        self.rights, self.key_expires_s = {"trade", "spot", "transfer"}, 0
        self.intercept: Callable[[StandInRequest], Reply | None] = lambda _: None
        self.alter: Callable[[StandInRequest, Any], Any] = lambda _, answer: answer
        """Returns the JSON that is sent in place of a true answer."""
        self.orders: dict[str, Decimal] = {}
        self.fills: list[StandInTrade] = []
        self.resting: list[StandInTrade] = []
        self.transfers: list[tuple[int, Mapping[str, Any]]] = []
        """The time and the request's fields of each transfer that was carried out."""
        self.log: list[tuple[str, str, Decimal]] = []
        self.refusals: list[str] = []
        self.requests = 0
        self._recent: dict[str, deque[float]] = defaultdict(deque)

    @abstractmethod
    def _answer(self, request: StandInRequest) -> Any:
        """Return the JSON for a request; None for an unknown path."""

    @abstractmethod
    def _error(self, code: object, rule: str) -> Any: ...

    def handle(self, method: str, target: str, headers: Mapping[str, str], body: bytes) -> Reply:
        """Answer an HTTP request."""
        path, _, query = target.partition("?")
        fields = json.loads(body) if body.startswith(b"{") else dict(parse_qsl(body.decode()))
        lower = {name.lower(): value for name, value in headers.items()}
        request = StandInRequest(
            method, path, query, lower, body.decode(), dict(parse_qsl(query)) | fields
        )
        self.requests += 1
        if (reply := self.intercept(request)) is not None:
            return reply
        if self.down:
            return 503, {}, "Service Unavailable"
        try:
            recent = self._recent[path if self.kind == "okx" else ""]
            recent.append(self.clock())
            while recent[0] <= self.clock() - self.limit[1]:
                recent.popleft()
            require(len(recent) <= self.limit[0], "rate limit")
            answer = self.alter(request, self._answer(request))
        except RuleViolation as refusal:
            self.refusals.append(rule := str(refusal))
            status, code = self.errors[rule]
            return status, {}, self._error(code, rule)
        date = {"date": formatdate(self.clock(), usegmt=True)}
        return (404, date, {"path": path}) if answer is None else (200, date, answer)

    def _verify(
        self, signed: str, signature: bytes, time_ms: int, window_ms: tuple[int, int]
    ) -> None:
        """`window_ms` is how far a timestamp may be behind and ahead."""
        require(-window_ms[0] <= time_ms - self.clock() * 1000 <= window_ms[1], "timestamp")
        require(
            hmac.digest(API_KEY["secret"].encode(), signed.encode(), "sha256") == signature,
            "signature",
        )

    # Prices and events

    def open(
        self, coin: str, size: Decimal | int, margin: int | None = None, side: str = ""
    ) -> None:
        """Add a position at the mark price; with `margin` it is isolated."""
        isolated = None if margin is None else Decimal(margin)
        self.positions[coin, side] = StandInPosition(
            Decimal(size), self.listings[coin].mark, isolated
        )

    def size(self, coin: str) -> Decimal:
        """Return the net size of a coin's perpetuals."""
        return sum((held.size for key, held in self.positions.items() if key[0] == coin), ZERO)

    def set_mark(self, coin: str, price: Decimal | int) -> None:
        """Move a mark price, and liquidate positions below their maintenance margin."""
        self.listings[coin].mark = Decimal(price)
        for key in [key for key in self.positions if self.surplus(key) < 0]:
            self.liquidated, held = True, self.positions.pop(key)
            self._record(*key, -held.size, self.price(key[0]), FillCause.LIQUIDATION)
            if held.margin is None:
                self.cash = ZERO

    def deleverage(self, coin: str, size: Decimal | int, side: str = "") -> None:
        """Close a part of a position at the mark price, as auto-deleveraging does."""
        self._close((coin, side), Decimal(size), self.price(coin), FillCause.DELEVERAGING)

    def delist(self, coin: str) -> None:
        """Settle a coin's perpetuals at the mark price, and halt its markets."""
        self.listings[coin].halted = True
        for key in [key for key in self.positions if key[0] == coin]:
            self._close(key, self.positions[key].size, self.price(coin), FillCause.DELISTING)

    def close(self, coin: str, size: Decimal | int, side: str = "") -> None:
        """Close a part of a position at the mark price, as an order of its owner."""
        self._close((coin, side), Decimal(size), self.price(coin))

    def stop_out(self, coin: str, size: Decimal | int, side: str = "") -> None:
        """Close a part of a position at the mark price, as a stop order of its owner."""
        name = f"stop{len(self.fills)}"
        self._close((coin, side), Decimal(size), self.price(coin), FillCause.TRIGGER, name)

    def rest(self, coin: str, size: Decimal | int, price: Decimal | int, side: str = "") -> None:
        """Leave a reduce-only order of the owner in the book."""
        signed = -Decimal(size).copy_sign(self.positions[coin, side].size)
        number = 10**6 + len(self.resting)
        self.resting.append(StandInTrade(number, coin, side, signed, Decimal(price), self.now_ms))

    @property
    def now_ms(self) -> int:
        """The exchange's time."""
        return int(self.clock() * 1000)

    def _record(
        self,
        coin: str,
        side: str | None,
        size: Decimal,
        price: Decimal,
        cause: FillCause = FillCause.TRADE,
        client_id: str = "",
    ) -> None:
        if size:
            fields = coin, side, size, price, self.now_ms, cause, client_id
            self.fills.append(StandInTrade(len(self.fills) + 1, *fields))

    def _of_market(
        self, trades: Sequence[StandInTrade], coin: str, *, spot: bool, since_ms: object = 0
    ) -> list[StandInTrade]:
        return [
            trade
            for trade in trades
            if (trade.coin, trade.side is None) == (coin, spot)
            and trade.time_ms >= int(str(since_ms))
        ]

    def _book(self, coin: str, unit: Decimal = Decimal(1)) -> list[list[list[str]]]:
        """Return the rows of bids and of asks."""
        sides = (self.levels(self.price(coin), buy=buy) for buy in (False, True))
        return [[[text(price), text(size / unit)] for price, size in side] for side in sides]

    def _close(
        self,
        key: tuple[str, str],
        size: Decimal,
        price: Decimal,
        cause: FillCause = FillCause.TRADE,
        client_id: str = "",
    ) -> None:
        """An isolated position releases its margin in proportion."""
        (coin, side), held = key, self.positions[key]
        closed = size.copy_sign(held.size)
        self.cash += closed * (price - held.entry)
        self._record(coin, side, -closed, price, cause, client_id)
        if held.margin is not None:
            released = held.margin * closed / held.size
            self.cash, held.margin = self.cash + released, held.margin - released
        held.size -= closed
        if not held.size:
            del self.positions[coin, side]

    # Margin

    def price(self, coin: str) -> Decimal:
        """Return the price of a coin or a stablecoin."""
        return self.listings[coin].mark if coin in self.listings else Decimal(1)

    def dollars(self, value: Decimal) -> str:
        """Format a value in the markets' currency as dollars."""
        return text(value * self.usdt_price)

    def counted(self, coin: str) -> Decimal:
        """Return a balance's contribution to the equity."""
        haircut = self.haircut if coin in self.listings else 0
        return self.coins[coin] * self.price(coin) * (1 - haircut) * self.pooled

    def profit(self, key: tuple[str, str]) -> Decimal:
        """Return a position's unrealised profit."""
        return self.positions[key].size * (self.price(key[0]) - self.positions[key].entry)

    def _bracket(self, coin: str, value: Decimal) -> tuple[Decimal, int]:
        _, rate, deduction = [row for row in self.listings[coin].brackets if row[0] <= value][-1]
        return Decimal(rate), deduction

    def maintenance(self, key: tuple[str, str]) -> Decimal:
        """Return a position's maintenance margin."""
        value = abs(self.positions[key].size) * self.price(key[0])
        rate, deduction = self._bracket(key[0], value)
        return value * rate - deduction

    def _required(self, key: tuple[str, str]) -> Decimal:
        value = abs(self.positions[key].size) * self.price(key[0])
        return self.maintenance(key) + value * self.liquidation_fee

    def cross(self, measure: Callable[[tuple[str, str]], Decimal]) -> Decimal:
        """Return the sum of a measure over the cross positions."""
        return sum(
            (measure(key) for key, held in self.positions.items() if held.margin is None), ZERO
        )

    @property
    def equity(self) -> Decimal:
        """The equity of the cross account."""
        return self.cash + self.cross(self.profit) + sum(map(self.counted, list(self.coins)))

    @property
    def free(self) -> Decimal:
        """The cash that may leave the cross account."""
        return max(min(self.cash, self.equity - 5 * self.cross(self.maintenance)), ZERO)

    def surplus(self, key: tuple[str, str]) -> Decimal:
        """Return the loss at which the account that holds a position is liquidated."""
        if (margin := self.positions[key].margin) is None:
            return self.equity - self.cross(self._required)
        return margin + self.profit(key) - self._required(key)

    def liquidation_price(self, key: tuple[str, str]) -> Decimal:
        """Return the mark price that liquidates a position if balances keep their value, or 0."""
        coin, mark, isolated = key[0], self.price(key[0]), self.positions[key].margin is not None
        keys = [key] if isolated else [other for other in self.positions if other[0] == coin]
        sizes, price = [self.positions[other].size for other in keys], mark
        rest = self.surplus(key) + sum(map(self._required, keys)) - sum(sizes) * mark
        for _ in self.listings[coin].brackets:  # the bracket is that of the resulting price
            rows = [(size, *self._bracket(coin, abs(size) * price)) for size in sizes]
            slope = sum((size - abs(size) * rate for size, rate, _ in rows), ZERO)
            slope -= sum(map(abs, sizes)) * self.liquidation_fee
            price = max(-(rest + sum(row[2] for row in rows)) / slope, ZERO)
        return price

    # Requests

    def _check_order(
        self, coin: str, size: Decimal, limit: Decimal, *, buy: bool, spot: bool
    ) -> None:
        """Enforce a market's rules."""
        require(("spot" if spot else "trade") in self.rights, "permission")
        listing = self.listings[coin]
        require(not listing.halted, "halted")
        require(0 < size <= listing.largest and size % listing.lot == 0, "size")
        require(limit % listing.tick == 0, "tick")
        distance = (limit / listing.mark - 1) * (1 if buy else -1)
        require(distance <= self._band(buy=buy, spot=spot), "band")

    def _band(self, *, buy: bool, spot: bool) -> Decimal:
        """Return how far from the mark price the limit of an order may be."""
        return self.spot_band if spot and self.spot_band else self.band

    def _order(
        self, name: str, coin: str, size: Decimal, limit: Decimal, side: str | None, *, buy: bool
    ) -> None:
        """Fill an order that shrinks a position, or with a `side` of None a sale of coins."""
        self._check_order(coin, size, limit, buy=buy, spot=side is None)
        if side is None:
            balances = self.wallet if self.kind == "binance" else self.coins
            require(not buy and size <= balances[coin], "balance")
            size, price = self.match(self.price(coin), size, limit, buy=buy)
            balances[coin] -= size
            proceeds = size * (price - self.price(coin) * FEE)
            self._record(coin, None, -size, price, client_id=name)
            if balances is self.wallet:
                self.wallet["USDT"] += proceeds
            else:
                self.cash += proceeds
        else:
            held = self.positions.get((coin, side))
            if held is None or (held.size < 0) != buy:
                raise RuleViolation("reduce only")
            size, price = self.match(self.price(coin), min(size, abs(held.size)), limit, buy=buy)
            self._close((coin, side), size, price, client_id=name)
            self.cash -= size * self.price(coin) * FEE
        self.orders[name] = size
        self.log += [("buy" if buy else "sell", coin, size)] * bool(size)

    def _transfer(self, currency: str, amount: Decimal, fields: Mapping[str, Any]) -> None:
        """Move funds from the deposit wallet to the margin, or back if the amount is negative."""
        require("transfer" in self.rights, "permission")
        available = self.free if currency == self.currency else self.coins[currency]
        require(-available <= amount <= self.wallet[currency], "balance")
        self.wallet[currency] -= amount
        if currency == self.currency:
            self.cash += amount
        else:
            self.coins[currency] += amount
        self.log.append(("transfer", currency, amount))
        self.transfers.append((self.now_ms, fields))

    def _add_margin(self, key: tuple[str, str], amount: Decimal) -> None:
        require("trade" in self.rights, "permission")
        held = self.positions[key]
        if held.margin is None or amount > self.free:
            raise RuleViolation("balance")
        self.cash, held.margin = self.cash - amount, held.margin + amount
        self.log.append(("margin", key[0], amount))

    def _withdraw(self, destination: str, amount: Decimal) -> None:
        require("withdraw" in self.rights, "permission")
        require(amount <= self.wallet["USDC"], "balance")
        self.wallet["USDC"] -= amount
        self.log.append(("withdraw", destination, amount))


def require(holds: bool, rule: str) -> None:
    """Refuse a request that breaks a rule."""
    if not holds:
        raise RuleViolation(rule)
