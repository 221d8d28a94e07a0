"""The markets, accounts and margin arithmetic of the simulated Hyperliquid.

It uses the formulas of the venue's documentation and none of the keeper's own, so that the guard's
check of liquidation prices compares two implementations. Every market has one margin tier.

An account's `mode` decides whether each dex has its own balance, or all share the spot balance.
`master` is the owner of a sub-account, or the leader of a vault.
"""

from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Any

from keeper.venues.hyperliquid.markets import dex_of

ZERO = Decimal(0)
FEE = Decimal("0.00045")
LTV = Decimal("0.5")
"""Under portfolio margin, spot ether counts with (1 + LTV) / 2 of its value."""


def format_number(number: Decimal) -> str:
    """Format a number as the venue's answers do."""
    digits = f"{round(number, 10).normalize():f}"
    return digits if "." in digits else digits + ".0"


@dataclass(slots=True)
class Listing:
    """One market."""

    size_decimals: int
    max_leverage: int
    mark: Decimal
    funding: Decimal = Decimal("0.0000125")
    """Its hourly funding rate."""

    @property
    def rate(self) -> Decimal:
        """Its maintenance margin rate."""
        return 1 / Decimal(2 * self.max_leverage)


@dataclass(slots=True)
class OpenPosition:
    """One position. `margin` is its isolated margin, or None for a cross position."""

    size: Decimal
    entry: Decimal
    margin: Decimal | None = None
    funding_paid: Decimal = ZERO


@dataclass(slots=True)
class ExchangeAccount:
    """One address. `cash` is by dex, and also has the key "spot". `ether` is its spot UETH."""

    mode: str = "disabled"
    master: str = ""
    name: str = ""
    is_vault: bool = False
    cash: dict[str, Decimal] = field(default_factory=lambda: defaultdict(Decimal))
    positions: dict[str, OpenPosition] = field(default_factory=dict)
    updates: list[dict[str, Any]] = field(default_factory=list)
    fills: list[dict[str, Any]] = field(default_factory=list)
    orders: dict[str | int, dict[str, Any]] = field(default_factory=dict)
    resting: list[dict[str, Any]] = field(default_factory=list)
    ether: Decimal = ZERO
    volume: Decimal = ZERO
    actions: int = 0
    last_action_ms: int = 0
    liquidations: int = 0


class ExchangeLedger:
    """All accounts. `clock` returns unix seconds."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self.markets = {
            "BTC": Listing(5, 40, Decimal(60_000)),
            "ETH": Listing(4, 25, Decimal(2_000)),
            "kPEPE": Listing(0, 10, Decimal("0.01")),
            "xyz:TSLA": Listing(3, 10, Decimal(400)),
        }
        self.traders: dict[str, ExchangeAccount] = defaultdict(ExchangeAccount)
        self._updates = 0

    @property
    def now_ms(self) -> int:
        """The venue's time."""
        return int(self._clock() * 1000)

    @property
    def dexes(self) -> list[str]:
        """The names of the dexes; the first is empty."""
        return list(dict.fromkeys(map(dex_of, self.markets)))

    def pool(self, trader: ExchangeAccount, dex: str) -> str:
        """Return which of a trader's balances backs a dex."""
        return dex if trader.mode in ("disabled", "default") else "spot"

    def _cross_positions(self, trader: ExchangeAccount, pool: str) -> dict[str, OpenPosition]:
        return {
            coin: position
            for coin, position in trader.positions.items()
            if position.margin is None and self.pool(trader, dex_of(coin)) == pool
        }

    def _profit(self, coin: str, position: OpenPosition) -> Decimal:
        return position.size * (self.markets[coin].mark - position.entry)

    def _notional(self, coin: str, position: OpenPosition) -> Decimal:
        return abs(position.size) * self.markets[coin].mark

    def _collateral(self, trader: ExchangeAccount) -> Decimal:
        counted = trader.ether * self.markets["ETH"].mark * (1 + LTV) / 2
        return counted if trader.mode == "portfolioMargin" else ZERO

    def cross(self, trader: ExchangeAccount, pool: str) -> tuple[Decimal, Decimal, Decimal]:
        """Return (equity, maintenance margin, notional) of a cross account."""
        rows = self._cross_positions(trader, pool).items()
        return (
            trader.cash[pool] + self._collateral(trader) + sum(self._profit(*row) for row in rows),
            sum((self._notional(*row) * self.markets[row[0]].rate for row in rows), ZERO),
            sum((self._notional(*row) for row in rows), ZERO),
        )

    def withdrawable(self, trader: ExchangeAccount, pool: str) -> Decimal:
        """Return a cross account's equity less a tenth of its notional, which may be withdrawn."""
        equity, _, notional = self.cross(trader, pool)
        return max(equity - notional / 10, ZERO)

    def _margin(self, trader: ExchangeAccount, coin: str) -> tuple[Decimal, Decimal]:
        """Return (equity, maintenance margin) of the margin account that holds a position."""
        position = trader.positions[coin]
        if position.margin is None:
            return self.cross(trader, self.pool(trader, dex_of(coin)))[:2]
        return position.margin + self._profit(coin, position), self._notional(
            coin, position
        ) * self.markets[coin].rate

    def record(self, delta: dict[str, Any], *users: str) -> None:
        """Add an entry to the ledger updates of some addresses."""
        self._updates += 1
        for user in set(users):
            entry = {"time": self.now_ms, "hash": f"0x{self._updates:064x}", "delta": delta}
            self.traders[user].updates.append(entry)

    def deposit(self, user: str, amount: Decimal | int, dex: str = "") -> None:
        """Credit USDC from outside."""
        trader = self.traders[user]
        trader.cash[self.pool(trader, dex)] += amount
        delta = {"type": "send", "user": "0x" + "20" * 20, "destination": user, "token": "USDC"}
        self.record(delta | {"destinationDex": dex, "amount": format_number(Decimal(amount))}, user)

    def open(self, user: str, coin: str, size: Decimal | int, margin: int | None = None) -> None:
        """Give an address a position at the mark price; with `margin` it is isolated."""
        isolated_margin = None if margin is None else Decimal(margin)
        self.traders[user].positions[coin] = OpenPosition(
            Decimal(size), self.markets[coin].mark, isolated_margin
        )

    def trade(self, user: str, coin: str, size: Decimal, price: Decimal, **fields: object) -> None:
        """Fill a signed size, and list it with `fields`. Isolated margin is released pro rata."""
        self._record_fill(user, coin, size, price, **fields)
        trader = self.traders[user]
        pool = self.pool(trader, dex_of(coin))
        position = trader.positions.setdefault(coin, OpenPosition(ZERO, price))
        trader.cash[pool] -= abs(size) * price * FEE
        trader.volume += abs(size) * price
        if position.size * size < 0:
            closed = min(abs(size), abs(position.size)).copy_sign(position.size)
            trader.cash[pool] += closed * (price - position.entry)
            if position.margin is not None:
                released = position.margin * closed / position.size
                trader.cash[pool] = trader.cash[pool] + released
                position.margin = position.margin - released
            position.size, size = position.size - closed, size + closed
        if size:
            position.entry = (position.entry * position.size + price * size) / (
                position.size + size
            )
            position.size += size
        if not position.size:
            del trader.positions[coin]

    def deleverage(self, user: str, coin: str, size: Decimal | int) -> None:
        """Close part of a position at the mark price, as auto-deleveraging does."""
        signed = -Decimal(size).copy_sign(self.traders[user].positions[coin].size)
        self.trade(user, coin, signed, self.markets[coin].mark, dir="Auto-Deleveraging")

    def stop_out(self, user: str, coin: str, size: Decimal | int) -> None:
        """Close part of a position at the mark price, as a stop order of its owner."""
        trader = self.traders[user]
        signed = -Decimal(size).copy_sign(trader.positions[coin].size)
        self.trade(user, coin, signed, self.markets[coin].mark, oid=(oid := 10**9 + self._updates))
        order = {"orderType": "Stop Market", "isTrigger": False, "triggerCondition": "Triggered"}
        trader.orders[oid] = {"status": "order", "order": {"order": order, "status": "filled"}}

    def delist(self, coin: str) -> None:
        """Settle every position of a market at the mark price."""
        for user, trader in list(self.traders.items()):
            if position := trader.positions.get(coin):
                self.trade(user, coin, -position.size, self.markets[coin].mark, dir="Settlement")

    def rest(self, user: str, coin: str, size: Decimal | int, price: Decimal | int) -> None:
        """Leave a reduce-only order of the owner in the book."""
        trader = self.traders[user]
        trader.resting.append({
            "coin": coin, "side": "A" if trader.positions[coin].size > 0 else "B",
            "sz": format_number(Decimal(size)), "limitPx": format_number(Decimal(price)),
            "oid": 10**6 + len(trader.resting), "reduceOnly": True, "isTrigger": False,
        })  # fmt: skip

    def _record_fill(
        self, user: str, coin: str, size: Decimal, price: Decimal, **fields: object
    ) -> None:
        self._updates += 1
        fill = {
            "coin": coin,
            "sz": format_number(abs(size)),
            "px": format_number(price),
            "side": "B" if size > 0 else "A",
        }
        self.traders[user].fills.append(
            {**fill, "time": self.now_ms, "tid": self._updates, "oid": self._updates, **fields}
        )

    def set_mark(self, coin: str, price: Decimal | int) -> None:
        """Move a mark price, and liquidate every margin account below its maintenance margin."""
        self.markets[coin].mark = Decimal(price)
        for user, trader in list(self.traders.items()):
            if coin not in trader.positions:
                continue
            equity, required = self._margin(trader, coin)
            if equity >= required:
                continue
            isolated = trader.positions[coin].margin is not None
            pool = self.pool(trader, dex_of(coin))
            for name in [coin] if isolated else list(self._cross_positions(trader, pool)):
                facts = {"liquidatedUser": user, "method": "backstop"}
                size, mark = -trader.positions.pop(name).size, self.markets[name].mark
                self._record_fill(user, name, size, mark, liquidation=facts)
            trader.cash[pool] *= isolated
            trader.liquidations += 1

    def _position(self, trader: ExchangeAccount, coin: str) -> dict[str, Any]:
        position, market = trader.positions[coin], self.markets[coin]
        (equity, required), side = self._margin(trader, coin), Decimal(1).copy_sign(position.size)
        price = market.mark - side * (equity - required) / abs(position.size) / (
            1 - side * market.rate
        )
        notional = self._notional(coin, position)
        return {
            "coin": coin,
            "szi": format_number(position.size),
            "entryPx": format_number(position.entry),
            "leverage": {"type": "cross" if position.margin is None else "isolated", "value": 10},
            "positionValue": format_number(notional),
            "unrealizedPnl": format_number(self._profit(coin, position)),
            "returnOnEquity": format_number(self._profit(coin, position) * 10 / notional),
            "marginUsed": format_number(notional / 10 if position.margin is None else equity),
            "liquidationPx": format_number(price) if price > 0 else None,
            "maxLeverage": market.max_leverage,
            "cumFunding": {"sinceOpen": format_number(position.funding_paid)},
        }

    def _isolated(self, trader: ExchangeAccount, coins: list[str]) -> Decimal:
        isolated = (coin for coin in coins if trader.positions[coin].margin is not None)
        return sum((self._margin(trader, coin)[0] for coin in isolated), ZERO)

    def state(self, user: str, dex: str) -> dict[str, Any]:
        """Return the answer to `clearinghouseState`."""
        trader = self.traders.get(user, ExchangeAccount())
        coins = [coin for coin in trader.positions if dex_of(coin) == dex]
        equity, required, notional = self.cross(trader, dex)

        def summary(value: Decimal) -> dict[str, str]:
            figures = value, notional, trader.cash[dex], notional / 10
            names = "accountValue", "totalNtlPos", "totalRawUsd", "totalMarginUsed"
            return dict(zip(names, map(format_number, figures), strict=True))

        return {
            "marginSummary": summary(equity + self._isolated(trader, coins)),
            "crossMarginSummary": summary(equity),
            "crossMaintenanceMarginUsed": format_number(required),
            "withdrawable": format_number(self.withdrawable(trader, dex)),
            "assetPositions": [
                {"type": "oneWay", "position": self._position(trader, coin)} for coin in coins
            ],
            "time": self.now_ms,
        }

    def spot_state(self, user: str) -> dict[str, Any]:
        """Return the answer to `spotClearinghouseState`."""
        trader = self.traders.get(user, ExchangeAccount())
        total, required, _ = self.cross(trader, "spot")
        portfolio: dict[str, Any] = {}
        ether = {"coin": "UETH", "token": 1, "total": format_number(trader.ether), "hold": "0.0"}
        if trader.mode == "portfolioMargin":
            portfolio = {
                "portfolioMarginRatio": format_number(required / total if total else ZERO),
                "tokenToAvailableAfterMaintenance": [[0, format_number(total - required)]],
            }
            total, ether["ltv"] = total - self._collateral(trader), format_number(LTV)
        if self.pool(trader, "") == "spot":
            total += self._isolated(trader, list(trader.positions))
        hold = total - self.withdrawable(trader, "spot")
        row = {
            "coin": "USDC",
            "token": 0,
            "total": format_number(total),
            "hold": format_number(hold),
            "entryNtl": "0.0",
        }
        return {"balances": [row] * bool(total) + [ether] * bool(trader.ether), **portfolio}
