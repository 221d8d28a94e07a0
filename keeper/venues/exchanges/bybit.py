"""Bybit's unified trading account in cross and portfolio margin mode."""

import re
import uuid
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from decimal import Decimal
from functools import partial
from operator import itemgetter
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
from keeper.venues.exchanges.client import Call, ExchangeApi, ExchangeClient, parsing
from keeper.venues.exchanges.trading import MAX_PAGES, BybitTrading
from keeper.venues.margin_account import ONE, ZERO, MarginAccount, MarginHolding, decimal_of
from keeper.venues.underlyings import balance_asset, is_pegged

CROSS_MODE, PORTFOLIO_MODE = "REGULAR_MARGIN", "PORTFOLIO_MARGIN"
QUOTE_S = 1.5
"""How long an order waits for its market's price limits."""
QUOTE_MARGIN = Decimal("0.0007")
"""How far an order stays inside limits that were just read, as a fraction of the price."""
TOP_RANK = 5
LOAN_HORIZON = Decimal("0.3")
"""The price move up to which a loan of the settlement currency is foreseen."""
_PRE_CHECK = "privatePostV5OrderPreCheck"
_PERMISSION_REFUSALS = "10005", "10008", "10024", "10027", "10029"
"""The key may not trade; the account is banned, barred for compliance, or may not trade; or the
market is not on its list."""
_SIDES = ("", "long", "short")
"""By `positionIdx`."""
_BASE = re.compile(r"(.+?)(USDT|PERP)?(?:-(\d\d[A-Z]{3}\d\d))?")
_SIZE = itemgetter("symbol", "side", "size")
_OPEN_STATES = ("Created", "New", "PartiallyFilled")


def _error_of(answer: Mapping[str, Any]) -> tuple[str, str] | None:
    code = str(answer.get("retCode", ""))
    if code != "0":
        return code, str(answer.get("retMsg", "no usable answer"))
    # A transfer that failed or has not ended also has the code 0.
    result = answer.get("result") or {}
    status = result.get("status") if "transferId" in result else None
    return (status, "is the transfer's status") if status not in (None, "SUCCESS") else None


def _price_of(balance: Mapping[str, Any]) -> Decimal:
    """Return a coin's price in dollars, in which the account's totals are stated."""
    size, value = number(balance["equity"]), number(balance.get("usdValue"))
    return value / size if size and value else Decimal(is_pegged(balance["coin"]))


def _loan_caveat(account: MarginAccount, totals: Any) -> str:
    """Say if coins must back a loss. Bybit then lends dollars, and that loan needs margin too."""
    coins = [held for held in account.holdings if held.kind == base.SPOT and held.size > 0]
    if not coins or len(coins) == len(account.holdings):
        return ""
    moves = account.adverse_moves(min(account.distance or ZERO, LOAN_HORIZON))
    perps = (held for held in account.holdings if held.kind != base.SPOT)
    loss = -sum(held.value * moves[held.underlying] for held in perps)
    dollars = sum(number(r["equity"]) for r in totals["coin"] if not balance_asset(r["coin"])[0])
    if loss <= dollars:
        return ""
    return (
        "its USDT and USDC may not cover a loss; Bybit's loan for the rest needs margin, so"
        " liquidation is nearer than shown"
    )


class Bybit(base.Exchange):
    """The accounts of one API key at Bybit."""

    api = ExchangeApi(
        "bybit", "publicGetV5MarketTime", lambda answer: answer["time"], _error_of,
        clock_errors={"10002"}, rate_errors={"429", "10006", "10018", "10429", "170005", "170222"},
        key_errors={"10003", "10004", "10010", "33004"},
        uncertain_errors={
            "10000", "10016", "131003", "131201", "170001", "170007", "170146", "3400214",
            "PENDING", "STATUS_UNKNOWN",
        },
        separate_limits=(_PRE_CHECK,),
    )  # fmt: skip
    deposit_wallet = "funding"
    limits_by_liquidation = True

    def __init__(self, client: ExchangeClient) -> None:
        super().__init__(client)
        self.trading = BybitTrading(self, self._rows)

    async def _rows(self, method: str, **query: Any) -> list[Any]:
        rows: list[Any] = []
        for _ in range(MAX_PAGES):
            result = (await self.client.call(method, query))["result"]
            rows += result["list"]
            if len(result["list"]) != query.get("limit") or not result.get("nextPageCursor"):
                return rows
            query["cursor"] = result["nextPageCursor"]
        raise ValueError("the list is too long")

    async def rights(self) -> KeyRights:
        """Read the key's permissions."""
        with parsing(self.venue):
            key = (await self.client.call("privateGetV5UserQueryApi"))["result"]
            granted = {name for names in key["permissions"].values() for name in names or ()}
            writes, end = not int(key["readOnly"]), key.get("expiredAt")
            return KeyRights(
                trade=writes and bool({"Order", "DerivativesTrade"} & granted),
                trade_spot=writes and "SpotTrade" in granted,
                transfer=writes and "AccountTransfer" in granted,
                withdraw="Withdraw" in granted,
                expires_s=max(int(datetime.fromisoformat(end).timestamp()), 0) if end else 0,
            )

    async def _read_mode(self) -> str:
        info = (await self.client.call("privateGetV5AccountInfo"))["result"]
        return "classic" if int(info["unifiedMarginStatus"]) == 1 else str(info["marginMode"])

    async def _instrument(self, symbol: str, category: str) -> Any:
        rows = await self._rows(
            "publicGetV5MarketInstrumentsInfo", category=category, symbol=symbol
        )
        (row,) = (row for row in rows if row["symbol"] == symbol)
        return row

    async def _read_market(self, market: ExchangeMarket) -> ExchangeMarket:
        row = await self._instrument(market.id, "spot" if market.spot else "linear")
        sizes = row["lotSizeFilter"]
        return replace(
            market, lot=decimal_of(sizes["basePrecision" if market.spot else "qtyStep"]),
            tick=decimal_of(row["priceFilter"]["tickSize"]),
            smallest=number(sizes.get("minOrderQty")), largest=number(sizes.get("maxOrderQty")),
            band=number((row.get("riskParameters") or {}).get("priceLimitRatioX")),
            halted="" if row["status"] == "Trading" else str(row["status"]),
            delisting_s=int(row.get("deliveryTime") or 0) // 1000,
        )  # fmt: skip

    def _market_id(self, coin: str, currency: str, expiry: str) -> str:
        if not expiry:
            return coin + ("USDT" if currency == "USDT" else "PERP")
        day = f"{datetime.strptime(expiry + 'Z', '%y%m%d%z'):%d%b%y}".upper()
        return f"{coin}USDT-{day}" if currency == "USDT" else f"{coin}-{day}"

    async def _position(self, row: Mapping[str, Any]) -> LinearPosition:
        name = _BASE.fullmatch(row["symbol"])
        assert name is not None
        expiry = f"{datetime.strptime(name[3] + 'Z', '%d%b%y%z'):%y%m%d}" if name[3] else ""
        unlisted = ExchangeMarket(row["symbol"], name[1], row["settleCoin"], expiry=expiry)
        market = await self.market(unlisted)
        # Bybit liquidates by the account's totals. Its `liqPrice` is only an estimate, and is
        # not used.
        holding = base.perp_holding(
            market, decimal_of(row["size"]) * {"Buy": 1, "Sell": -1}[row["side"]],
            decimal_of(row["markPrice"]), margin=number(row["positionMM"]),
            liquidation=None, side=_SIDES[int(row["positionIdx"])],
        )  # fmt: skip
        self.ranks[market.symbol, holding.side] = number(row.get("adlRankIndicator")) / TOP_RANK
        return LinearPosition(market, holding, number(row["unrealisedPnl"]))

    async def _listed(self) -> list[Any]:
        currencies = "USDT", "USDC"
        read = partial(self._rows, "privateGetV5PositionList", category="linear", limit=200)
        lists = await self.together(*(partial(read, settleCoin=name) for name in currencies))
        return [
            row | {"settleCoin": currency}
            for currency, rows in zip(currencies, lists, strict=True)
            for row in rows
            if number(row["size"])
        ]

    async def _read(self) -> list[MarginAccount]:
        mode = await self.kept("mode", base.MODE_S, self._read_mode)
        if mode not in (CROSS_MODE, PORTFOLIO_MODE):
            raise self.unsupported(mode)
        rows = await self._listed()
        (totals,) = await self._rows("privateGetV5AccountWalletBalance", accountType="UNIFIED")
        if not totals["totalMarginBalance"]:  # the totals are empty in the isolated mode
            self.doubt("mode")
        positions = [await self._position(row) for row in rows]
        await self._check_complete(positions, totals)
        collateral, others = self._coins(totals)
        equity = decimal_of(totals["totalMarginBalance"])
        prices = {row["coin"]: _price_of(row) for row in totals["coin"]}
        self._usdt_price = base.usdt_price(
            base.coin_holding(row["coin"], number(row["equity"]), _price_of(row))
            for row in totals["coin"]
        )
        profit = sum(
            (held.profit * prices.get(held.market.settle, ONE) for held in positions), ZERO
        )
        # Replacing the balance's profit by that of the positions makes equity and mark prices of
        # one moment. That holds only if no contract is settled in another coin.
        if totals.get("totalPerpUPL") and not any(
            number(row.get("unrealisedPnl"))
            for row in totals["coin"]
            if balance_asset(row["coin"])[0]
        ):
            change = profit - decimal_of(totals["totalPerpUPL"])
            if await base.is_price_move(change, positions, rows, self._listed, _SIZE):
                equity += change
        cross = self.cross_account(
            base.CROSS, [position.holding for position in positions] + collateral, equity,
            decimal_of(totals["totalMaintenanceMargin"]), number(totals["totalAvailableBalance"]),
            portfolio=mode == PORTFOLIO_MODE,
        )  # fmt: skip
        accounts = cross.with_caveats(_loan_caveat(cross, totals)), self.spot_account(others)
        clauses = {
            row["coin"]: base.OTHER_PROFIT
            for row in totals["coin"]
            if number(row.get("unrealisedPnl"))
        }
        marked = [base.with_coin_caveats(account, clauses) for account in accounts]
        return base.checked_against(totals["coin"], marked)

    async def _check_complete(self, positions: Sequence[LinearPosition], totals: Any) -> None:
        """Refuse a list of positions that cannot explain the margin of the balance."""
        settled = {position.market.settle for position in positions}
        margins = {row["coin"]: row.get("totalPositionMM") for row in totals["coin"]}
        lacking = any(number(margins.get(coin)) for coin in {"USDT", "USDC"} - settled)
        categories = ["option"]  # an inverse contract has no margin in a stablecoin
        if not positions and not any(margins.values()):  # portfolio margin has only the totals
            borrowed = any(number(row.get("borrowAmount")) for row in totals["coin"])
            # A loan has margin too, but no profit.
            total = totals.get("totalPerpUPL") if borrowed else totals["totalMaintenanceMargin"]
            lacking, categories = bool(number(total)), ["option", "inverse"]
        if lacking:
            for category in categories:
                rows = await self._rows("privateGetV5PositionList", category=category)
                if any(number(row["size"]) for row in rows):
                    return
            raise self.contradiction()

    def _coins(self, totals: Any) -> tuple[list[MarginHolding], list[MarginHolding]]:
        """Return the coins that are collateral, without dollars, and those that are not."""
        collateral, others, undiscounted = [], [], ZERO
        for row in totals["coin"]:
            if not (size := number(row["equity"])):
                continue
            coin = base.coin_holding(row["coin"], size, _price_of(row))
            if size > 0 and not (row.get("marginCollateral", 1) and row.get("collateralSwitch", 1)):
                others.append(coin)
                continue
            undiscounted += coin.value
            collateral += [coin] if coin.underlying else []
        # The answer has no haircut per coin, but the margin balance gives their average.
        value = sum((max(coin.value, ZERO) for coin in collateral), ZERO)
        haircut = (
            (undiscounted - decimal_of(totals["totalMarginBalance"])) / value if value else ZERO
        )
        haircut = min(max(haircut, ZERO), ONE)
        return [replace(coin, haircut=haircut * (coin.size > 0)) for coin in collateral], others

    async def deposits(self) -> Mapping[str, Decimal]:
        """Read the funding wallet."""
        answer = await self.client.call(
            "privateGetV5AssetTransferQueryAccountCoinsBalance", {"accountType": "FUND"}
        )
        with parsing(self.venue):
            rows = answer["result"]["balance"]
            return {row["coin"]: number(row["transferBalance"]) for row in rows}

    async def sale_quote(
        self, market: ExchangeMarket, price: Decimal
    ) -> tuple[ExchangeMarket, Decimal]:
        """Read a market's price limits. Bybit widens its narrow band with the book's premium."""
        query = {"category": "spot" if market.spot else "linear", "symbol": market.id}
        with trio.move_on_after(QUOTE_S), suppress(RemoteFault), parsing(self.venue):
            limits = (await self.client.call("publicGetV5MarketPriceLimit", query))["result"]
            low, high = decimal_of(limits["sellLmt"]), decimal_of(limits["buyLmt"])
            if 0 < low < high:
                band = (high - low) / (high + low)
                used = max(1 - QUOTE_MARGIN / band, base.BAND_USED)
                return replace(market, band=band, band_used=used), (high + low) / 2
        return await super().sale_quote(market, price)

    async def filled(self, market: str, client_id: str, *, spot: bool) -> Decimal | None:
        """Return the contracts that an order has filled; None while it is unknown or open."""
        # The history lags, and the real-time list loses ended orders when Bybit restarts.
        for method in ("privateGetV5OrderRealtime", "privateGetV5OrderHistory"):
            with parsing(self.venue):
                rows = await self._rows(
                    method, category="spot" if spot else "linear", symbol=market,
                    orderLinkId=client_id,
                )  # fmt: skip
                for row in rows:
                    if row["orderLinkId"] == client_id and row["orderStatus"] not in _OPEN_STATES:
                        return number(row["cumExecQty"])
        return None

    def order(self, order: ExchangeOrder) -> Call:
        """Return the request that places an order. A sale of coins never borrows."""
        kind: dict[str, Any] = (
            {"category": "spot", "isLeverage": 0}
            if order.market.spot
            else {"category": "linear", "reduceOnly": True, "positionIdx": _SIDES.index(order.side)}
        )
        return "privatePostV5OrderCreate", kind | {
            "symbol": order.market.id, "side": "Buy" if order.buy else "Sell", "orderType": "Limit",
            "timeInForce": "IOC", "qty": plain(order.contracts), "price": plain(order.price),
            "orderLinkId": order.client_id,
        }  # fmt: skip

    def order_tests(self, order: ExchangeOrder) -> Mapping[str, OrderTest]:
        """Return the pre-check of a future's order. Bybit offers none for coins."""
        if order.market.spot:
            return {}
        fields = {key: value for key, value in self.order(order)[1].items() if key != "orderLinkId"}
        call = _PRE_CHECK, fields
        return {"order": partial(self.send_test_order, call, _PERMISSION_REFUSALS.__contains__)}

    def transfer(self, currency: str, amount: str, *, to_margin: bool) -> Call:
        """Return the request that moves funds between the funding and the unified wallet."""
        origin, destination = ("FUND", "UNIFIED") if to_margin else ("UNIFIED", "FUND")
        return "privatePostV5AssetTransferInterTransfer", {
            "transferId": str(uuid.uuid4()), "coin": currency, "amount": amount,
            "fromAccountType": origin, "toAccountType": destination,
        }  # fmt: skip

    def withdrawal(self, amount: str, address: str) -> Call:
        """Return the request that sends USDC from the funding wallet over Arbitrum One."""
        return "privatePostV5AssetWithdrawCreate", {
            "coin": "USDC", "chain": "ARBI", "address": address, "amount": amount,
            "accountType": "FUND", "timestamp": self.client.now_ms(),
        }  # fmt: skip

    async def _with_funding(self, holding: MarginHolding, market: ExchangeMarket) -> MarginHolding:
        (ticker,) = await self._rows(
            "publicGetV5MarketTickers", category="linear", symbol=market.id
        )
        minutes = decimal_of((await self._instrument(market.id, "linear"))["fundingInterval"])
        now_ms = self.client.now_ms()
        payments = await self._rows(
            "privateGetV5AccountTransactionLog", category="linear", type="SETTLEMENT",
            baseCoin=market.base, startTime=now_ms - base.ACCRUED_DAYS * 86_400_000, endTime=now_ms,
            limit=50,
        )  # fmt: skip
        own = [number(row["funding"]) for row in payments if row["symbol"] == market.id]
        rate = decimal_of(ticker["fundingRate"]) * base.HOURS_A_YEAR * 60 / minutes
        return replace(
            holding, yearly_rate=-rate,
            accrued=sum(own, ZERO) if own else None, accrued_days=base.ACCRUED_DAYS,
        )  # fmt: skip
