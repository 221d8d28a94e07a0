"""Binance's USDⓈ-M futures in single-asset, multi-assets and portfolio margin mode, and spot."""

import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import replace
from decimal import Decimal
from enum import StrEnum
from functools import partial
from typing import Any

import trio

from keeper.common.errors import RemoteFault
from keeper.venues.exchanges import base
from keeper.venues.exchanges.base import (
    ExchangeMarket,
    ExchangeOrder,
    KeyRights,
    LinearPosition,
    OrderTest,
    number,
    plain,
)
from keeper.venues.exchanges.client import (
    TIMEOUT_S,
    Call,
    ExchangeApi,
    ExchangeClient,
    ExchangeRefusal,
    parsing,
)
from keeper.venues.exchanges.trading import BinanceTrading
from keeper.venues.margin_account import ONE, ZERO, MarginAccount, MarginHolding, Tiers, decimal_of
from keeper.venues.underlyings import EARN_PREFIX, balance_asset, is_pegged

NO_SUCH_ORDER, NOT_PERMITTED = "-2013", "-2015"
LIQUIDATION_RATIO = Decimal("1.05")
"""A portfolio margin account is liquidated at this ratio of equity to maintenance margin."""
NO_DELIVERY_MS = 4_133_404_800_000
"""The `deliveryDate` of a perpetual whose delisting is not announced."""
_LINEAR = re.compile(r"(?P<base>.+?)(?P<settle>USDT|USDC|USD1)(_(?P<expiry>\d{6}))?")


class BinanceMode(StrEnum):
    """Which assets are margin for which positions."""

    SINGLE_ASSET = "single-asset"
    MULTI_ASSETS = "multi-assets"
    PORTFOLIO = "portfolio margin"
    PORTFOLIO_PRO = "Portfolio Margin Pro"


def _error_of(answer: Mapping[str, Any]) -> tuple[str, str] | None:
    code = str(answer.get("code", ""))
    return (code, str(answer.get("msg"))) if code.startswith("-") else None


def _with_rules(market: ExchangeMarket, row: Mapping[str, Any]) -> ExchangeMarket:
    filters = {entry["filterType"]: entry for entry in row["filters"]}
    sizes, band = filters["LOT_SIZE"], filters.get("PERCENT_PRICE", {})
    lowest = band.get("multiplierDown") or filters.get("PERCENT_PRICE_BY_SIDE", {}).get(
        "askMultiplierDown"
    )
    return replace(
        market, lot=decimal_of(sizes["stepSize"]),
        tick=decimal_of(filters["PRICE_FILTER"]["tickSize"]),
        smallest=number(sizes.get("minQty")), largest=number(sizes.get("maxQty")),
        band=min(1 - number(lowest), decimal_of(band.get("multiplierUp", 2)) - 1),
        halted="" if row["status"] == "TRADING" else str(row["status"]),
        delisting_s=int(row.get("deliveryDate") or 0) % NO_DELIVERY_MS // 1000,
    )  # fmt: skip


class Binance(base.Exchange):
    """The accounts of one API key at Binance."""

    api = ExchangeApi(
        "binanceusdm", "fapiPublicGetTime", lambda answer: answer["serverTime"], _error_of,
        clock_errors={"-1021", "-5028"}, rate_errors={"-1003", "-1015"},
        uncertain_errors={"-1000", "-1001", "-1006", "-1007"},
        key_errors={"-1022", "-2008", "-2014", "-2015"},
        separate_limits=("fapi", "papi", "sapi"),
    )  # fmt: skip
    deposit_wallet = "spot"

    def __init__(self, client: ExchangeClient) -> None:
        super().__init__(client)
        self._mode = BinanceMode.SINGLE_ASSET
        self.trading = BinanceTrading(self, self._is_portfolio)
        self._listing_lock = trio.Lock()
        self._only_stablecoins: dict[str, bool] = {}
        """By account, whether its last reading needed no prices."""

    async def _restrictions(self) -> Mapping[str, Any]:
        answer = await self.client.call("sapiGetAccountApiRestrictions")
        with parsing(self.venue):
            return {"enableWithdrawals": answer["enableWithdrawals"], **answer}

    async def rights(self) -> KeyRights:
        """Read the key's permissions."""
        answer = await self._restrictions()
        with parsing(self.venue):
            return KeyRights(
                trade=bool(
                    answer.get("enableFutures") or answer.get("enablePortfolioMarginTrading")
                ),
                trade_spot=bool(answer.get("enableSpotAndMarginTrading")),
                transfer=bool(answer.get("permitsUniversalTransfer")),
                withdraw=answer["enableWithdrawals"] is not False,
                expires_s=int(answer.get("tradingAuthorityExpirationTime") or 0) // 1000,
            )

    async def _read_mode(self) -> BinanceMode:
        """Portfolio margin has endpoints of its own, and the usual ones refuse its keys."""
        try:
            config = await self.client.call("fapiPrivateGetAccountConfig")
        except ExchangeRefusal as refusal:
            if refusal.code != NOT_PERMITTED:
                raise
            await self.client.call("papiGetAccount")
            return BinanceMode.PORTFOLIO
        try:
            pro = (await self._restrictions()).get("enablePortfolioMarginTrading")
        except RemoteFault:  # a different service answers this, and its outage must not matter
            pro = self._mode is BinanceMode.PORTFOLIO_PRO
        if pro:
            try:
                await self.client.call("papiGetAccount")
            except ExchangeRefusal as refusal:
                # A rate limit and a firewall give no code. Like a late request, they show no mode.
                if not refusal.code or refusal.code in self.api.clock_errors:
                    raise
                return BinanceMode.PORTFOLIO_PRO
            return BinanceMode.PORTFOLIO
        return BinanceMode.MULTI_ASSETS if config["multiAssetsMargin"] else BinanceMode.SINGLE_ASSET

    async def _is_portfolio(self) -> bool:
        return await self.kept("mode", base.MODE_S, self._read_mode) is BinanceMode.PORTFOLIO

    def _market_id(self, coin: str, currency: str, expiry: str) -> str:
        return f"{coin}{currency}_{expiry}".removesuffix("_")

    async def _listing(self) -> dict[str, Any]:
        answer = await self.client.call("fapiPublicGetExchangeInfo")
        return {row["symbol"]: row for row in answer["symbols"]}

    async def _read_market(self, market: ExchangeMarket) -> ExchangeMarket:
        # One answer lists all markets, so the positions of one reading share it.
        async with self._listing_lock:
            listing = await self.kept("listing", TIMEOUT_S, self._listing, wait=True)
        return _with_rules(market, listing[market.id])

    async def _read_brackets(self, symbol: str) -> Tiers:
        portfolio = self._mode is BinanceMode.PORTFOLIO
        method = "papiGetUmLeverageBracket" if portfolio else "fapiPrivateGetLeverageBracket"
        answer = await self.client.call(method, {"symbol": symbol})
        rows = answer if isinstance(answer, list) else [answer]
        (brackets,) = (row["brackets"] for row in rows if row["symbol"] == symbol)
        return tuple(
            sorted(
                (decimal_of(row["maintMarginRatio"]), decimal_of(row["cum"])) for row in brackets
            )
        )

    async def _brackets(self, symbol: str) -> Tiers:
        try:
            read = partial(self._read_brackets, symbol)
            return await self.kept(f"brackets {symbol}", base.MARKETS_S, read)
        except RemoteFault:  # the position's own margin gives the rate of its present bracket
            return ()

    async def _listed(self, method: str) -> Any:
        try:
            return await self.client.call(method)
        except ExchangeRefusal:
            self.doubt("mode")
            raise

    async def _position(self, row: Mapping[str, Any], name: re.Match[str]) -> LinearPosition:
        unlisted = ExchangeMarket(
            row["symbol"], name["base"], name["settle"], expiry=name["expiry"] or ""
        )
        market, tiers = await self.together(
            partial(self.market, unlisted),
            partial(self._brackets, unlisted.id),
        )
        holding = base.perp_holding(
            market, decimal_of(row["positionAmt"]), decimal_of(row["markPrice"]),
            margin=number(row.get("maintMargin")), liquidation=decimal_of(row["liquidationPrice"]),
            side=row["positionSide"].lower().replace("both", ""), tiers=tiers,
        )  # fmt: skip
        isolated = number(row.get("isolatedWallet")) or number(row.get("isolatedMargin"))
        equity = decimal_of(row["isolatedMargin"]) if isolated else None
        return LinearPosition(market, holding, decimal_of(row["unRealizedProfit"]), equity)

    async def _read(self) -> list[MarginAccount]:
        self._mode = await self.kept("mode", base.MODE_S, self._read_mode)
        if self._mode is BinanceMode.PORTFOLIO_PRO:
            raise self.unsupported(self._mode)
        portfolio, call = self._mode is BinanceMode.PORTFOLIO, self.client.call
        if portfolio:
            listed, totals, *pooled_parts = await self.together(
                partial(self._listed, "papiGetUmPositionRisk"),
                partial(call, "papiV2GetUmAccount"),
                partial(call, "papiGetAccount"),
                partial(self._coins, base.CROSS, self._collateral_sizes),
            )
        else:
            listed, totals, *pooled_parts = await self.together(
                partial(self._listed, "fapiPrivateV3GetPositionRisk"),
                partial(call, "fapiPrivateV3GetAccount"),
            )
        rows = [row for row in listed if decimal_of(row["positionAmt"])]
        held = {row["symbol"] for row in totals["positions"] if decimal_of(row["positionAmt"])}
        if held - {row["symbol"] for row in rows}:
            raise self.contradiction()
        names = [(row, _LINEAR.fullmatch(row["symbol"])) for row in rows]
        positions = [await self._position(row, name) for row, name in names if name]
        others = [row for row, name in names if not name]
        cross = [position for position in positions if position.equity is None]
        if portfolio:
            accounts = [self._portfolio_account(cross, others, *pooled_parts)]
        elif self._mode is BinanceMode.MULTI_ASSETS:
            pooled = await self._multi_assets_account(cross, others, totals)
            accounts = base.checked_against(totals["assets"], [pooled])
        else:
            currencies = dict.fromkeys(("USDT", *(held.market.settle for held in positions)))
            accounts = [self._single_asset_account(name, cross, totals) for name in currencies]
            accounts += [
                MarginAccount(
                    self.venue, row["symbol"], (), ZERO,
                    unsupported=f"{row['symbol']} is not settled in a dollar stablecoin",
                )
                for row in others
            ]  # fmt: skip
        return self.isolated_accounts(positions) + accounts

    def _single_asset_account(
        self, currency: str, cross: Sequence[LinearPosition], totals: Mapping[str, Any]
    ) -> MarginAccount:
        own = [position for position in cross if position.market.settle == currency]
        assets = {row["asset"]: row for row in totals["assets"]}
        row = assets[currency] if own else assets.get(currency, {})
        # The profit comes from the positions, so that equity and mark prices are of one moment.
        equity = number(row.get("crossWalletBalance")) + sum(position.profit for position in own)
        return self.cross_account(
            base.cross_name(currency), [position.holding for position in own], equity, ZERO,
            number(row.get("maxWithdrawAmount")),
        )  # fmt: skip

    async def _multi_assets_account(
        self, cross: Sequence[LinearPosition], others: Sequence[Any], totals: Mapping[str, Any]
    ) -> MarginAccount:
        holdings = [position.holding for position in cross]
        sizes = {row["asset"]: decimal_of(row["walletBalance"]) for row in totals["assets"]}
        if coins := {coin: size for coin, size in sizes.items() if size and balance_asset(coin)[0]}:
            rates = {
                row["symbol"]: row for row in await self.client.call("fapiPublicGetAssetIndex")
            }
            for coin, size in coins.items():
                if f"{coin}USD" not in rates and is_pegged(coin):
                    continue
                index, bid = (decimal_of(rates[f"{coin}USD"][key]) for key in ("index", "bidRate"))
                holdings.append(base.coin_holding(coin, size, index, 1 - bid / index))
        profit = sum(position.profit for position in cross)
        equity = decimal_of(totals["totalCrossWalletBalance"]) + (
            decimal_of(totals["totalCrossUnPnl"]) if others else profit
        )
        return self.cross_account(
            base.CROSS, holdings, equity, decimal_of(totals["totalMaintMargin"]),
            number(totals.get("maxWithdrawAmount")), others=[row["symbol"] for row in others],
        )  # fmt: skip

    async def _collateral_sizes(self) -> dict[str, Decimal]:
        return {
            row["asset"]: decimal_of(row["totalWalletBalance"]) - number(row["crossMarginBorrowed"])
            for row in await self.client.call("papiGetBalance")
        }

    def _portfolio_account(
        self,
        cross: Sequence[LinearPosition],
        others: Sequence[Any],
        totals: Mapping[str, Any],
        balances: MarginAccount,
    ) -> MarginAccount:
        if balances.no_balances and decimal_of(totals["actualEquity"]):
            raise ValueError("equity, but no balances")
        coins = [coin for coin in balances.holdings if coin.underlying]
        # The exchange states the equity with and without haircuts, which gives their average.
        equity, value = decimal_of(totals["accountEquity"]), sum(max(c.value, ZERO) for c in coins)
        haircut = (decimal_of(totals["actualEquity"]) - equity) / value if value else ZERO
        holdings = [position.holding for position in cross]
        holdings += [
            replace(coin, haircut=min(max(haircut, ZERO), ONE) * (coin.size > 0)) for coin in coins
        ]
        maintenance = decimal_of(totals["accountMaintMargin"]) * LIQUIDATION_RATIO
        return self.cross_account(
            base.CROSS, holdings, equity, maintenance,
            number(totals.get("virtualMaxWithdrawAmount")),
            others=[row["symbol"] for row in others], portfolio=True,
        )  # fmt: skip

    async def _tickers(self) -> Any:
        """Return all prices, or the fault, which matters only to an account that needs them."""
        try:
            return await self.client.call("publicGetTickerPrice")
        except RemoteFault as fault:
            return fault

    async def _coins(
        self, account: str, read_sizes: Callable[[], Awaitable[dict[str, Decimal]]]
    ) -> MarginAccount:
        """Read balances with their prices, in one round trip unless their first coin is new."""
        if self._only_stablecoins.get(account):
            sizes, tickers = await read_sizes(), None
        else:
            sizes, tickers = await self.together(read_sizes, self._tickers)
        volatile = {coin for coin, size in sizes.items() if size and balance_asset(coin)[0]}
        self._only_stablecoins[account] = not volatile
        if not volatile:
            tickers = ()
        elif tickers is None:
            tickers = await self._tickers()
        if isinstance(tickers, RemoteFault):
            raise tickers
        prices = {row["symbol"]: row["price"] for row in tickers}
        if volatile and not prices:
            raise ValueError("no prices")

        def price_of(coin: str) -> Decimal:
            market = f"{coin}USDT"
            price = number(prices.get(market) or prices.get(market.removeprefix(EARN_PREFIX)))
            return price or Decimal(is_pegged(coin))

        coins = [
            base.coin_holding(coin, size, price_of(coin) if coin in volatile else ONE)
            for coin, size in sizes.items()
            if size
        ]
        return replace(self.spot_account(coins), no_balances=not sizes)

    async def _balances(self) -> Any:
        return (await self.client.call("privateGetAccount", {"omitZeroBalances": "true"}))[
            "balances"
        ]

    async def _spot_sizes(self) -> dict[str, Decimal]:
        return {
            row["asset"]: decimal_of(row["free"]) + decimal_of(row["locked"])
            for row in await self._balances()
        }

    async def separate_accounts(self) -> list[MarginAccount]:
        """Read the spot wallet."""
        with parsing(self.venue):
            return [await self._coins(base.SPOT, self._spot_sizes)]

    async def deposits(self) -> Mapping[str, Decimal]:
        """Read the spot wallet."""
        with parsing(self.venue):
            return {row["asset"]: decimal_of(row["free"]) for row in await self._balances()}

    async def spot_market(self, coin: str) -> ExchangeMarket:
        """Return the market in which a coin is sold for USDT."""
        market = ExchangeMarket(f"{coin}USDT", coin, "USDT", spot=True)

        async def read() -> ExchangeMarket:
            answer = await self.client.call("publicGetExchangeInfo", {"symbol": market.id})
            return _with_rules(market, answer["symbols"][0])

        return await self.kept(f"market spot {coin}", base.MARKETS_S, read)

    def _order_method(self, http_method: str, *, spot: bool) -> str:
        futures = (
            f"papi{http_method}UmOrder"
            if self._mode is BinanceMode.PORTFOLIO
            else f"fapiPrivate{http_method}Order"
        )
        return f"private{http_method}Order" if spot else futures

    async def filled(self, market: str, client_id: str, *, spot: bool) -> Decimal | None:
        """Return the contracts that an order has filled; None while it is unknown or open."""
        self._mode = await self.kept("mode", base.MODE_S, self._read_mode)
        query = {"symbol": market, "origClientOrderId": client_id}
        try:
            order = await self.client.call(self._order_method("Get", spot=spot), query)
        except ExchangeRefusal as refusal:
            if refusal.code == NO_SUCH_ORDER:
                return None
            raise
        with parsing(self.venue):
            is_open = order["status"] in ("NEW", "PARTIALLY_FILLED")
            return None if is_open else decimal_of(order["executedQty"])

    def _order_fields(self, order: ExchangeOrder) -> dict[str, str]:
        # In hedge mode, naming the position's side makes an order reduce-only.
        closing = {"positionSide": order.side.upper()} if order.side else {"reduceOnly": "true"}
        return {
            "symbol": order.market.id, "side": "BUY" if order.buy else "SELL", "type": "LIMIT",
            "timeInForce": "IOC", "quantity": plain(order.contracts), "price": plain(order.price),
        } | ({} if order.market.spot else closing)  # fmt: skip

    def order(self, order: ExchangeOrder) -> Call:
        """Return the request that places an order."""
        fields = self._order_fields(order) | {"newClientOrderId": order.client_id}
        return self._order_method("Post", spot=order.market.spot), fields

    def order_tests(self, order: ExchangeOrder) -> Mapping[str, OrderTest]:
        """Return a test order, of which every error code counts. Portfolio margin has none."""
        method = self._order_method("Post", spot=order.market.spot)
        if method.startswith("papi"):
            return {}
        call = f"{method}Test", self._order_fields(order)
        return {"order": partial(self.send_test_order, call, bool)}

    def transfer(self, currency: str, amount: str, *, to_margin: bool) -> Call:
        """Return the request that moves funds between the spot and the futures wallet."""
        kind = "MAIN_UMFUTURE" if to_margin else "UMFUTURE_MAIN"
        return "sapiPostAssetTransfer", {"type": kind, "asset": currency, "amount": amount}

    def transfer_obstacle(self) -> str:
        """Return why the account's mode allows no transfers, or an empty string."""
        portfolio = self._mode is BinanceMode.PORTFOLIO
        return "the guard makes no transfers in portfolio margin mode" if portfolio else ""

    def sale_obstacle(self, account: MarginAccount) -> str:
        """Return why an account's coins cannot be sold where they are, or an empty string."""
        return "" if account.name == base.SPOT else "Binance sells coins only from the spot wallet"

    def add_margin(self, holding: MarginHolding, amount: str) -> Call:
        """Return the request that adds margin to an isolated position."""
        return "fapiPrivatePostPositionMargin", {
            "symbol": self.markets[holding.symbol].id, "amount": amount, "type": 1,
            "positionSide": holding.side.upper() or "BOTH",
        }  # fmt: skip

    def withdrawal(self, amount: str, address: str) -> Call:
        """Return the request that sends USDC from the spot wallet over Arbitrum One."""
        fields = {"coin": "USDC", "network": "ARBITRUM", "address": address, "amount": amount}
        return "sapiPostCapitalWithdrawApply", fields

    async def _intervals(self) -> dict[str, Any]:
        """Return the hours between funding payments of the markets with adjusted terms."""
        if not (rows := await self.client.call("fapiPublicGetFundingInfo")):
            raise ValueError("no funding intervals")
        return {row["symbol"]: row["fundingIntervalHours"] for row in rows}

    async def _with_funding(self, holding: MarginHolding, market: ExchangeMarket) -> MarginHolding:
        call, symbol = self.client.call, {"symbol": market.id}
        answer = await call("fapiPublicGetPremiumIndex", symbol)
        rows = answer if isinstance(answer, list) else [answer]
        (rate,) = (row["lastFundingRate"] for row in rows if row["symbol"] == market.id)
        hours = (await self.kept("intervals", base.MARKETS_S, self._intervals)).get(market.id, 8)
        since = self.client.now_ms() - base.ACCRUED_DAYS * 86_400_000
        payments = await call(
            "papiGetUmIncome" if self._mode is BinanceMode.PORTFOLIO else "fapiPrivateGetIncome",
            symbol | {"incomeType": "FUNDING_FEE", "startTime": since, "limit": 1_000},
        )
        amounts = [decimal_of(row["income"]) for row in payments]
        return replace(
            holding, yearly_rate=-decimal_of(rate) * base.HOURS_A_YEAR / decimal_of(hours),
            accrued=sum(amounts, ZERO) if amounts else None,
            accrued_days=base.ACCRUED_DAYS,
        )  # fmt: skip
