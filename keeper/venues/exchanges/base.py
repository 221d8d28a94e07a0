"""Define what the guard needs from an exchange, and build accounts from its positions."""

import math
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence, Sized
from dataclasses import dataclass, replace
from decimal import ROUND_CEILING, ROUND_FLOOR, Decimal
from functools import partial
from typing import Any, ClassVar, cast

import trio

from keeper.chain.concurrent import gather
from keeper.common.errors import RemoteFault
from keeper.common.observed import Observed
from keeper.common.reasons import Reason
from keeper.common.text import printable
from keeper.venues.exchanges.client import (
    Call,
    ExchangeApi,
    ExchangeClient,
    ExchangeRefusal,
    parsing,
)
from keeper.venues.margin_account import (
    ONE,
    TOLERANCE,
    ZERO,
    MarginAccount,
    MarginHolding,
    Tiers,
    decimal_of,
)
from keeper.venues.renewals import WAIT_S, Renewals
from keeper.venues.trading import TransferReader
from keeper.venues.underlyings import balance_asset, traded_asset

CROSS, SPOT = "cross", "spot"
MODE_S, MARKETS_S, DOUBTED_S = 60, 900, 10
"""How long an account's mode and a market's rules are kept, and how long a fact is kept that an
unknown symbol or a refused order has put in doubt."""
FUNDING_TIMEOUT_S = 5
STAGGER_S = 0.25
"""How long independent requests wait for the first answer, which may be a rate limit error."""
BAND_USED = Decimal("0.8")
"""The part of a price band that an order uses. The mark price moves until the order arrives."""
OTHER_PROFIT = "the profit of options or inverse contracts"
HOURS_A_YEAR, ACCRUED_DAYS = 8_760, 7
"""Binance and Bybit list funding payments for seven days at a time, and keep no sum."""
OrderTest = Callable[[], Awaitable[str]]
"""Returns why the exchange would refuse an order, or an empty string. It places no order, and
raises `RemoteFault` if the exchange gives no verdict."""


def number(value: object) -> Decimal:
    """Return a number that an exchange leaves empty where it does not apply."""
    return decimal_of(value or 0)


def plain(value: Decimal) -> str:
    """Format a number without an exponent or trailing zeros."""
    return f"{value.normalize():f}"


def cross_name(currency: str) -> str:
    """Return the name of the cross account that settles in a currency."""
    return CROSS if currency == "USDT" else f"{currency}:{CROSS}"


def settlement_currency(account: MarginAccount) -> str:
    """Return the currency of an account's margin: USDT for ETH/USDT:USDT."""
    symbol = next((holding.symbol for holding in account.holdings if holding.kind == "perp"), "")
    return symbol.partition(":")[2].partition("-")[0] or "USDT"


@dataclass(frozen=True, slots=True)
class ExchangeMarket:
    """A market's order rules. Sizes are in contracts, and `lot` is 0 if the rules are unknown.

    Args:
        id: the exchange's name for it.
        base, settle: the coin that is traded, and the currency of margin or proceeds.
        contract: the coins in one contract.
        lot, tick: the steps of size and price.
        smallest, largest: the limits of an order's size; 0 for none.
        band: the half width of its price band as a fraction; 0 for none.
        expiry: YYMMDD for a dated future.
        spot: it trades the coin itself.
        halted: its state, if it takes no orders.
        delisting_s: when it is settled, in unix seconds; 0 if no date is announced.
        band_used: the part of the band that an order uses.
        unread: why its rules could not be read.
    """

    id: str
    base: str
    settle: str
    contract: Decimal = ONE
    lot: Decimal = ZERO
    tick: Decimal = ZERO
    smallest: Decimal = ZERO
    largest: Decimal = ZERO
    band: Decimal = ZERO
    expiry: str = ""
    spot: bool = False
    halted: str = ""
    delisting_s: int = 0
    band_used: Decimal = BAND_USED
    unread: str = ""

    @property
    def symbol(self) -> str:
        """The symbol of a position in it, as ccxt writes it."""
        return f"{self.base}/{self.settle}:{self.settle}-{self.expiry}".removesuffix("-")

    @property
    def multiple(self) -> int:
        """The units of the underlying in one coin: 1,000 for 1000PEPE."""
        return traded_asset(self.base)[1]

    @property
    def unit(self) -> Decimal:
        """The units of the underlying in one contract."""
        return self.contract * self.multiple

    @property
    def obstacle(self) -> str:
        """Why it takes no order, or an empty string."""
        if not self.lot or not self.tick:
            cause = f" ({self.unread})" if self.unread else ""
            return f"the exchange does not list the order rules of {self.id}{cause}"
        return self.halted and printable(f"the market {self.id} is in the state {self.halted}")

    def within(self, band: Decimal) -> ExchangeMarket:
        """Return the market with its price band narrowed to another one, unless that is 0."""
        if not band or (self.band and self.band * self.band_used <= band * BAND_USED):
            return self
        return replace(self, band=band, band_used=BAND_USED)

    def limit_price(self, mark: Decimal, wanted: Decimal) -> Decimal:
        """Return the valid price that is nearest to a wanted limit, and not worse."""
        if self.band:
            width = mark * self.band * self.band_used
            wanted = min(max(wanted, mark - width), mark + width)
        ticks = (wanted / self.tick).to_integral_value(
            ROUND_FLOOR if wanted > mark else ROUND_CEILING
        )
        return ticks * self.tick


@dataclass(frozen=True, slots=True)
class ExchangeOrder:
    """An immediate-or-cancel order that shrinks a holding. `side` is set in hedge mode."""

    market: ExchangeMarket
    buy: bool
    contracts: Decimal
    price: Decimal
    client_id: str
    side: str = ""
    isolated: bool = False


@dataclass(frozen=True, slots=True)
class KeyRights:
    """An API key's permissions. `expires_s` is 0 if it does not expire."""

    trade: bool
    trade_spot: bool
    transfer: bool
    withdraw: bool
    expires_s: int = 0


@dataclass(frozen=True, slots=True)
class LinearPosition:
    """A linear position with its unrealised profit. Only an isolated one has its own `equity`."""

    market: ExchangeMarket
    holding: MarginHolding
    profit: Decimal
    equity: Decimal | None = None


def perp_holding(
    market: ExchangeMarket,
    contracts: Decimal,
    mark: Decimal,
    *,
    margin: Decimal,
    liquidation: Decimal | None,
    side: str,
    tiers: Tiers = (),
) -> MarginHolding:
    """Return a position. Without `tiers`, its maintenance `margin` is taken as a constant rate."""
    size, price = contracts * market.unit, mark / market.multiple
    return MarginHolding(
        market.symbol, traded_asset(market.base)[0], size, price,
        tiers=tiers or ((margin / abs(size * price), ZERO),),
        reported=None if liquidation is None else max(liquidation, ZERO) / market.multiple,
        lot=market.lot * market.unit, side=side,
    )  # fmt: skip


def coin_holding(
    coin: str, size: Decimal, price: Decimal, haircut: Decimal = ZERO
) -> MarginHolding:
    """Return a balance. A borrowed coin counts in full."""
    underlying, multiple = balance_asset(coin)
    return MarginHolding(
        printable(coin), underlying, size * multiple, price / multiple, SPOT,
        haircut=min(max(haircut, ZERO), ONE) if size > 0 else ZERO,
    )  # fmt: skip


def usdt_price(coins: Iterable[MarginHolding]) -> Decimal:
    """Return the price of USDT among some balances, or 1. The value of dust is too imprecise."""
    return next(
        (coin.price for coin in coins if coin.symbol == "USDT" and abs(coin.value) > 1), ONE
    )


def with_coin_caveats(account: MarginAccount, clauses: Mapping[str, str]) -> MarginAccount:
    """Add a caveat for each of an account's coins whose balance includes something else."""
    return account.with_caveats(
        *(
            f"its {coin.symbol} includes {clause}, so an order to sell it can fail"
            for coin in account.holdings
            if coin.kind == SPOT and coin.underlying and (clause := clauses.get(coin.symbol))
        )
    )


def checked_against(balances: Sized, accounts: list[MarginAccount]) -> list[MarginAccount]:
    """Return accounts, marked if the list of balances that they were built from is empty.

    Raises:
        ValueError: that list is empty, although a cross account has positions or more than dust.
    """
    if balances:
        return accounts
    if any((each.holdings or each.equity > ONE) and not each.isolated for each in accounts):
        raise ValueError("positions or equity, but no balances")
    return [replace(account, no_balances=True) for account in accounts]


async def is_price_move(
    change: Decimal,
    positions: Sequence[LinearPosition],
    rows: Sequence[Any],
    list_rows: Callable[[], Awaitable[Sequence[Any]]],
    size_of: Callable[[Any], object],
) -> bool:
    """Return whether only prices explain that the positions' profit differs from the balance's.

    A fill between the two requests realises a loss, which would then be counted twice. For a large
    `change`, the positions are therefore listed again, and compared with the earlier `rows`.
    """
    if abs(change) <= TOLERANCE * sum(abs(held.holding.value) for held in positions):
        return True
    try:
        return set(map(size_of, await list_rows())) == set(map(size_of, rows))
    except RemoteFault:
        return False


class Exchange(ABC):
    """The accounts of one API key. The async methods raise `RemoteFault`.

    `markets` has the rules of the positions that were read, by the symbol of their holding. `ranks`
    has their deleveraging ranks by symbol and side, where the list of positions reports them.
    """

    api: ClassVar[ExchangeApi]
    deposit_wallet: ClassVar[str]
    spot_id: ClassVar[str] = "{}USDT"
    trading: TransferReader
    limits_by_liquidation: ClassVar[bool] = False
    """Whether an order is refused if its limit lies beyond the position's liquidation price."""

    def __init__(self, client: ExchangeClient) -> None:
        self.client, self.venue = client, client.venue
        self.markets: dict[str, ExchangeMarket] = {}
        self.ranks: dict[tuple[str, str], Decimal] = {}
        self._usdt_price = ONE
        """The price of USDT in the currency in which the last reading valued coins."""
        self._facts: dict[str, Observed[Any]] = {}
        self._doubted: set[str] = set()
        self.renewals = Renewals()
        self._failing = False
        """The last reading failed."""

    @abstractmethod
    async def rights(self) -> KeyRights:
        """Read the key's permissions."""

    @abstractmethod
    async def deposits(self) -> Mapping[str, Decimal]:
        """Read the free balances of the deposit wallet, by currency."""

    @abstractmethod
    async def filled(self, market: str, client_id: str, *, spot: bool) -> Decimal | None:
        """Return the contracts that an order has filled; None while it is unknown or open."""

    @abstractmethod
    def order(self, order: ExchangeOrder) -> Call:
        """Return the request that places an order."""

    @abstractmethod
    def transfer(self, currency: str, amount: str, *, to_margin: bool) -> Call:
        """Return the request that moves funds between the deposit wallet and the margin."""

    @abstractmethod
    def withdrawal(self, amount: str, address: str) -> Call:
        """Return the request that sends USDC from the deposit wallet over Arbitrum One."""

    @abstractmethod
    async def _read(self) -> list[MarginAccount]: ...

    @abstractmethod
    async def _read_market(self, market: ExchangeMarket) -> ExchangeMarket:
        """Return a market with its rules."""

    @abstractmethod
    def _market_id(self, coin: str, currency: str, expiry: str) -> str: ...

    @abstractmethod
    async def _with_funding(
        self, holding: MarginHolding, market: ExchangeMarket
    ) -> MarginHolding: ...

    def add_margin(self, holding: MarginHolding, amount: str) -> Call:
        """Return the request that adds margin to an isolated position.

        Raises:
            ValueError: the exchange has no such positions.
        """
        raise ValueError(f"{self.venue} has no isolated positions")

    async def sale_quote(
        self, market: ExchangeMarket, price: Decimal
    ) -> tuple[ExchangeMarket, Decimal]:
        """Return a market with its present band, and that band's centre for a reading's `price`."""
        return market, price / self._usdt_price if market.spot else price

    def order_tests(self, order: ExchangeOrder) -> Mapping[str, OrderTest]:
        """Return by name the tests that the exchange offers for an order."""
        return {}

    async def send_test_order(self, call: Call, applies: Callable[[str], bool]) -> str:
        """Return a test order's refusal, if its error code `applies` to the real order too."""
        try:
            await self.client.call(*call)
        except ExchangeRefusal as refusal:
            if not applies(refusal.code):
                raise
            return f"a test order was refused: {refusal.detail}"
        return ""

    def transfer_obstacle(self) -> str:
        """Return why the account's mode allows no transfers, or an empty string."""
        return ""

    def sale_obstacle(self, account: MarginAccount) -> str:
        """Return why an account's coins cannot be sold where they are, or an empty string."""
        return ""

    async def accounts(self, *, spot: bool = False) -> list[MarginAccount]:
        """Return the cross accounts and the isolated positions, and if asked the other coins."""
        try:
            with parsing(self.venue):
                accounts = [account.reconciled() for account in await self._read()]
        except RemoteFault:
            self._failing = True
            raise
        self._failing = False
        if any(account.mismatch for account in accounts):  # the mode or a bracket may be outdated
            self.doubt("mode", "brackets")
        return accounts + (await self.separate_accounts() if spot else [])

    async def separate_accounts(self) -> list[MarginAccount]:
        """Return the coins that a different service lists, which can fail on its own."""
        return []

    async def with_funding(self, holding: MarginHolding) -> MarginHolding:
        """Return a holding with its funding rate and the funding that it has earned."""
        if holding.kind != "perp":
            return holding
        if (market := self.markets[holding.symbol]).expiry:
            return replace(holding, yearly_rate=ZERO, accrued=ZERO)
        with parsing(self.venue):
            return await self._with_funding(holding, market)

    async def rated(self, accounts: Sequence[MarginAccount]) -> list[MarginAccount]:
        """Add the funding to the positions of accounts. A caveat says why any of it is unknown."""
        deadline = trio.current_time() + FUNDING_TIMEOUT_S

        async def read(holding: MarginHolding) -> tuple[MarginHolding, str]:
            if holding.kind != "perp":
                return holding, ""
            cause = f"no answer within {FUNDING_TIMEOUT_S} s"
            with trio.move_on_at(deadline):
                try:
                    holding = await self.with_funding(holding)
                except RemoteFault as fault:
                    cause = fault.detail
                else:
                    unlisted = f"no funding payment of {holding.underlying} is listed"
                    return holding, unlisted if holding.accrued is None else ""
            return holding, f"funding rates are unknown: {cause}"

        result = []
        for account in accounts:
            rows = [await read(holding) for holding in account.holdings]
            account = replace(account, holdings=tuple(holding for holding, _ in rows))
            result.append(account.with_caveats(*(caveat for _, caveat in rows)))
        return result

    async def together(self, *reads: Callable[[], Awaitable[Any]]) -> list[Any]:
        """Make independent reads concurrently, unless the first fails within `STAGGER_S`.

        After a failed reading, the first must succeed before the others start. A failure cancels
        no other read, whose answer may carry a `Retry-After`.
        """
        answered, faults = trio.Event(), list[RemoteFault]()

        async def attempt(index: int) -> Any:
            if index:
                with trio.move_on_after(math.inf if self._failing else STAGGER_S):
                    await answered.wait()
            try:
                with parsing(self.venue):
                    return None if faults else await reads[index]()
            except RemoteFault as fault:
                faults.append(fault)
                return None
            finally:
                answered.set()

        results = await gather([partial(attempt, index) for index in range(len(reads))])
        if faults:
            raise faults[0]
        return results

    async def kept[T](
        self, name: str, max_age_s: float, read: Callable[[], Awaitable[T]], *, wait: bool = False
    ) -> T:
        """Return a fact that rarely changes.

        The old value is used if renewing it fails, and without `wait` also while that is slow.
        """
        if (fact := self._fact(name, read)).value is None:
            return await fact.read()
        return cast(T, await self._renewed(name, max_age_s, math.inf if wait else WAIT_S))

    def _fact[T](self, name: str, read: Callable[[], Awaitable[T]]) -> Observed[T]:
        async def parsed() -> T:
            self._doubted.discard(name)
            with parsing(self.venue):
                return await read()

        if name not in self._facts:
            self._facts[name] = Observed(parsed)
        return self._facts[name]

    async def _renewed(self, name: str, max_age_s: float, wait_s: float = WAIT_S) -> Any:
        every_s = DOUBTED_S if name in self._doubted else max_age_s
        return await self.renewals.refresh(self._facts[name], every_s, wait_s=wait_s)

    def doubt(self, *prefixes: str) -> None:
        """Have the facts whose names start with a prefix read again soon."""
        self._doubted.update(name for name in self._facts if name.startswith(prefixes))

    async def spot_market(self, coin: str) -> ExchangeMarket:
        """Return the market in which a coin is sold for USDT."""
        market = ExchangeMarket(self.spot_id.format(coin), coin, "USDT", spot=True)
        return await self.kept(f"market spot {coin}", MARKETS_S, partial(self._read_market, market))

    async def perp_market(self, symbol: str) -> ExchangeMarket:
        """Return the market of a position, also of one that was closed before the first reading.

        A group's leg names only its coin, which stands for that coin's USDT perpetual.
        """
        symbol = symbol if ":" in symbol else f"{symbol}/USDT:USDT"
        if symbol in self.markets:
            return self.markets[symbol]
        coin, (currency, _, expiry) = symbol.split("/")[0], symbol.split(":")[1].partition("-")
        name = self._market_id(coin, currency, expiry)
        read = partial(self._read_market, ExchangeMarket(name, coin, currency, expiry=expiry))
        return await self.kept(f"market closed {name}", MARKETS_S, read)

    async def market(self, fallback: ExchangeMarket) -> ExchangeMarket:
        """Return a position's market. Without its rules, the position still counts."""
        rules = self._fact(name := f"market {fallback.id}", partial(self._read_market, fallback))
        market: ExchangeMarket = await self._renewed(name, MARKETS_S) or fallback
        if market.obstacle:
            self.doubt(name)
        market = market if market.lot else replace(fallback, unread=rules.schedule.failure)
        self.markets[market.symbol] = market
        return market

    def unsupported(self, mode: object) -> RemoteFault:
        """Return the error for an account mode whose margin cannot be computed."""
        self.doubt("mode")
        text = f"the account mode {str(mode)[:40]} is not supported; use a cross margin mode"
        return RemoteFault(self.venue, Reason.MALFORMED, printable(text))

    def contradiction(self) -> RemoteFault:
        """Return the error for a list of positions that the balance shows to be incomplete."""
        text = "the balance shows a position that the list of positions lacks"
        return RemoteFault(self.venue, Reason.MALFORMED, text)

    def isolated_accounts(self, positions: Iterable[LinearPosition]) -> list[MarginAccount]:
        """Return an account for each isolated position."""
        return [
            MarginAccount(
                self.venue, f"{position.market.id}:{position.holding.side}".removesuffix(":"),
                (position.holding,), position.equity, isolated=True,
            )
            for position in positions
            if position.equity is not None
        ]  # fmt: skip

    def cross_account(
        self,
        name: str,
        holdings: Sequence[MarginHolding],
        equity: Decimal,
        maintenance: Decimal,
        free: Decimal,
        *,
        others: Sequence[str] = (),
        portfolio: bool = False,
    ) -> MarginAccount:
        """Return a cross account from the exchange's own totals.

        The totals include what is not among the holdings. `others` are the symbols of positions
        that are not linear contracts. With `portfolio`, the exchange computes one margin for all
        positions; it is divided among them by value, and their liquidation prices are not used.
        """
        value = sum((abs(held.value) for held in holdings if held.kind == "perp"), ZERO)
        if portfolio and value:
            holdings = [
                replace(held, tiers=((maintenance / value, ZERO),), reported=None)
                if held.kind == "perp"
                else held
                for held in holdings
            ]
        other_margin = max(maintenance - sum(held.margin()[0] for held in holdings), ZERO)
        caveat = f"price moves of {', '.join(others[:5])} are not modelled, only their margin"
        return MarginAccount(
            self.venue, name, tuple(holdings), equity, other_margin, max(free, ZERO),
            caveat=printable(caveat) if others else "",
            margin_ratio=maintenance / equity if portfolio and equity > 0 else None,
        )  # fmt: skip

    def spot_account(self, coins: Sequence[MarginHolding]) -> MarginAccount:
        """Return the coins that are no margin."""
        equity = sum((coin.value for coin in coins), ZERO)
        return MarginAccount(self.venue, SPOT, tuple(coins), equity, can_be_liquidated=False)
