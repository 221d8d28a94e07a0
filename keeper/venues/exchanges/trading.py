"""Read books, fills, resting orders, closure risks and transfers at Binance, Bybit and OKX.

Sources: the API references of the exchanges, and the sample answers in ccxt 4.5.98.
"""

import re
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from decimal import Decimal
from functools import partial
from typing import Any

from keeper.chain.concurrent import gather
from keeper.common.text import printable
from keeper.venues.exchanges.base import SPOT, Exchange, ExchangeMarket, number
from keeper.venues.exchanges.client import RECEIVE_WINDOW_MS, Call, ExchangeRefusal, parsing
from keeper.venues.margin_account import MarginHolding, decimal_of
from keeper.venues.trading import (
    ClosureRisk,
    Fill,
    FillCause,
    MarketBook,
    RestingOrder,
    TransferOutcome,
    book_of,
)
from keeper.venues.triggered_orders import TriggeredOrders

MAX_PAGES = 10
"""A list that is longer than this is an error, because a part of it would mislead."""
HISTORY_MS = 86_400_000 - 60_000
"""Fills are read for at most a day, which is the longest period that every exchange accepts."""
LISTED_AFTER_MS = 30_000
"""A transfer that its exchange does not list this long after the request was not carried out."""
_GUARDS_ID = re.compile("[0-9a-f]{32}")
"""The form of the client ids of the guard's own orders."""


def _signed(size: object, side: str, market: ExchangeMarket) -> Decimal:
    return decimal_of(size) * market.unit * {"buy": 1, "sell": -1}[side.lower()]


class ExchangeTrading(ABC):
    """The `TradingReader` of one API key. Subclasses know the requests and their answers."""

    def __init__(self, exchange: Exchange) -> None:
        self._exchange, self._client = exchange, exchange.client
        self._triggered = TriggeredOrders()

    @abstractmethod
    async def _levels(self, market: ExchangeMarket) -> tuple[Any, Any]:
        """Return the rows of bids and of asks."""

    @abstractmethod
    async def _fills(self, market: ExchangeMarket, side: str, since_ms: int) -> list[Fill]: ...

    @abstractmethod
    async def _orders(self, market: ExchangeMarket, side: str) -> list[RestingOrder]: ...

    @abstractmethod
    async def _transfer(self, fields: Mapping[str, Any], sent_ms: int) -> TransferOutcome | None:
        """Return None if the exchange does not list the transfer."""

    async def _is_triggered(self, market: ExchangeMarket, fill: Fill) -> bool:
        """Look up whether a price triggered a fill's order, if the fill itself cannot show that."""
        return False

    async def _rank(self, market: ExchangeMarket, side: str) -> Decimal | None:
        return self._exchange.ranks.get((market.symbol, side))

    async def _market(self, holding: MarginHolding) -> ExchangeMarket:
        if holding.kind == SPOT:
            return await self._exchange.spot_market(holding.symbol)
        return await self._exchange.perp_market(holding.symbol)

    async def book(self, holding: MarginHolding) -> MarketBook:
        """Read the order book."""
        with parsing(self._client.venue):
            market = await self._market(holding)
            return book_of(*await self._levels(market), market.unit, market.multiple)

    async def fills(self, holding: MarginHolding, since_ms: int) -> list[Fill]:
        """Read the fills from a time on, the oldest first."""
        since_ms = max(since_ms, self._client.now_ms() - HISTORY_MS)
        with parsing(self._client.venue):
            market = await self._market(holding)
            fills = await self._fills(market, holding.side, since_ms)

        async def is_triggered(fill: Fill) -> bool:
            with parsing(self._client.venue), suppress(ExchangeRefusal):  # it has no such order
                return await self._is_triggered(market, fill)
            return False

        fills.sort(key=lambda fill: fill.time_ms)
        return await self._triggered.mark(f"{holding.kind} {market.id}", fills, is_triggered)

    async def open_orders(self, holding: MarginHolding) -> list[RestingOrder]:
        """Read the resting orders."""
        with parsing(self._client.venue):
            return await self._orders(await self._market(holding), holding.side)

    async def closure_risk(self, holding: MarginHolding) -> ClosureRisk:
        """Read the deleveraging rank and the delisting date. Coins have neither."""
        if holding.kind == SPOT:
            return ClosureRisk()
        with parsing(self._client.venue):
            market = await self._market(holding)
            return ClosureRisk(await self._rank(market, holding.side), market.delisting_s)

    async def transfer_outcome(self, call: Call, sent_ms: int) -> TransferOutcome:
        """Look up a request of `Exchange.transfer`. Any other request has no history."""
        method, fields = call
        if method != self._exchange.transfer("", "", to_margin=True)[0]:
            return TransferOutcome.UNKNOWN
        overdue = self._client.now_ms() >= sent_ms + LISTED_AFTER_MS
        with parsing(self._client.venue):
            outcome = await self._transfer(fields, sent_ms)
        return outcome or (TransferOutcome.NOT_DONE if overdue else TransferOutcome.UNKNOWN)


def _outcome(status: str, done: str, failed: str) -> TransferOutcome:
    outcomes = {done: TransferOutcome.DONE, failed: TransferOutcome.NOT_DONE}
    return outcomes.get(status, TransferOutcome.UNKNOWN)


class BinanceTrading(ExchangeTrading):
    """Binance marks a forced fill only by the client id of its order.

    A stop order for futures is an *algo order*, which names the ordinary order that it has placed.
    """

    _CAUSES = (
        ("autoclose-", FillCause.LIQUIDATION),
        ("adl_autoclose", FillCause.DELEVERAGING),
        ("settlement_autoclose", FillCause.DELISTING),
    )
    _PAGE, _TOP_RANK = 1_000, 4

    def __init__(self, exchange: Exchange, is_portfolio: Callable[[], Awaitable[bool]]) -> None:
        super().__init__(exchange)
        self._is_portfolio = is_portfolio

    async def _own(self, name: str, market: ExchangeMarket, **query: Any) -> Any:
        """Call an endpoint of the account, whose prefix depends on the market and the mode."""
        if market.spot:
            prefix = "privateGet"
        else:
            prefix = "papiGetUm" if await self._is_portfolio() else "fapiPrivateGet"
        return await self._client.call(prefix + name, {"symbol": market.id, **query})

    async def _levels(self, market: ExchangeMarket) -> tuple[Any, Any]:
        method = "publicGetDepth" if market.spot else "fapiPublicGetDepth"
        answer = await self._client.call(method, {"symbol": market.id, "limit": 500})
        return answer["bids"], answer["asks"]

    async def _trades(self, market: ExchangeMarket, since_ms: int) -> list[Any]:
        name, rows, query = "MyTrades" if market.spot else "UserTrades", [], {"startTime": since_ms}
        for _ in range(MAX_PAGES):
            rows += (page := await self._own(name, market, limit=self._PAGE, **query))
            if len(page) < self._PAGE:
                return rows
            query = {"fromId": int(page[-1]["id"]) + 1}
        raise ValueError("the list is too long")

    async def _fills(self, market: ExchangeMarket, side: str, since_ms: int) -> list[Fill]:
        reads: list[Any] = [
            partial(self._trades, market, since_ms),
            partial(self._own, "AllOrders", market, startTime=since_ms, limit=self._PAGE),
        ]
        trades, orders = await gather(reads)
        trades = [row for row in trades if self._is_of(row, side)]
        if not market.spot and {row["orderId"] for row in trades} - {o["orderId"] for o in orders}:
            orders += await self._own("ForceOrders", market, startTime=since_ms, limit=100)
        names = {row["orderId"]: printable(row["clientOrderId"]) for row in orders}
        fills = []
        for row in trades:
            name = names.get(row["orderId"], "")
            causes = (cause for prefix, cause in self._CAUSES if name.startswith(prefix))
            direction = ("buy" if row["isBuyer"] else "sell") if market.spot else row["side"]
            fills.append(
                Fill(
                    printable(str(row["id"])), _signed(row["qty"], direction, market),
                    decimal_of(row["price"]) / market.multiple, int(row["time"]),
                    next(causes, FillCause.TRADE), name, printable(str(row["orderId"])),
                )
            )  # fmt: skip
        return fills

    async def _is_triggered(self, market: ExchangeMarket, fill: Fill) -> bool:
        if market.spot:
            order = await self._own("Order", market, orderId=fill.order)
            return bool(order["type"].startswith(("STOP_LOSS", "TAKE_PROFIT")))
        is_portfolio = await self._is_portfolio()
        rows = await self._own("AlgoAllAlgoOrders" if is_portfolio else "AllAlgoOrders", market)
        if any(str(row.get("actualOrderId")) == fill.order for row in rows):
            return True
        if is_portfolio or not fill.client_id or _GUARDS_ID.fullmatch(fill.client_id):
            return False
        # The list has only the last seven days.
        row = await self._client.call("fapiPrivateGetAlgoOrder", {"clientAlgoId": fill.client_id})
        return str(row.get("actualOrderId")) == fill.order

    @staticmethod
    def _is_of(row: Mapping[str, Any], side: str) -> bool:
        return not side or bool(row["positionSide"].lower() == side)

    async def _orders(self, market: ExchangeMarket, side: str) -> list[RestingOrder]:
        orders = []
        for row in await self._own("OpenOrders", market):
            if self._is_of(row, side) and row["type"] in ("LIMIT", "LIMIT_MAKER"):
                left = decimal_of(row["origQty"]) - decimal_of(row["executedQty"])
                size = _signed(left, row["side"], market)
                orders.append(_resting(row["orderId"], size, row["price"], market, side, row))
        return orders

    async def _rank(self, market: ExchangeMarket, side: str) -> Decimal | None:
        answer = await self._own("AdlQuantile", market)
        for row in answer if isinstance(answer, list) else [answer]:
            if row.get("symbol") == market.id:
                return decimal_of(row["adlQuantile"][side.upper() or "BOTH"]) / self._TOP_RANK
        return None

    async def _transfer(self, fields: Mapping[str, Any], sent_ms: int) -> TransferOutcome | None:
        """A transfer has no client id, so it is found by its amount, while its request was valid.

        The history has whole seconds.
        """
        period = {"startTime": sent_ms - 1_000, "endTime": sent_ms + RECEIVE_WINDOW_MS + 1_000}
        query = {"type": fields["type"], "size": 100, **period}
        answer = await self._client.call("sapiGetAssetTransfer", query)
        outcomes = [
            _outcome(row["status"], "CONFIRMED", "FAILED")
            for row in (answer["rows"] if int(answer["total"]) else ())
            if (row["asset"], decimal_of(row["amount"]))
            == (fields["asset"], decimal_of(fields["amount"]))
        ]
        cautious = TransferOutcome.DONE, TransferOutcome.UNKNOWN, TransferOutcome.NOT_DONE
        return next((outcome for outcome in cautious if outcome in outcomes), None)


def _resting(
    name: object,
    size: Decimal,
    price: object,
    market: ExchangeMarket,
    side: str,
    row: Mapping[str, Any],
) -> RestingOrder:
    """In hedge mode, an order against its position's side can only reduce it."""
    reduces = (size < 0) == (side == "long") if side else row.get("reduceOnly") in (True, "true")
    return RestingOrder(printable(str(name)), size, number(price) / market.multiple, reduces)


class BybitTrading(ExchangeTrading):
    """`rows` returns all pages of a list."""

    _CAUSES: Mapping[str, FillCause] = {
        "BustTrade": FillCause.LIQUIDATION, "CreateByLiq": FillCause.LIQUIDATION,
        "AdlTrade": FillCause.DELEVERAGING, "Delivery": FillCause.DELISTING,
        "CreateBySettle": FillCause.DELISTING,
    }  # fmt: skip
    """By `execType` or `createType`."""
    _NO_TRADES = "Funding", "Settle"
    """Funding payments and the periodic settlement of profit change no size."""

    def __init__(self, exchange: Exchange, rows: Callable[..., Awaitable[list[Any]]]) -> None:
        super().__init__(exchange)
        self._rows = rows

    @staticmethod
    def _query(market: ExchangeMarket) -> dict[str, Any]:
        return {"category": "spot" if market.spot else "linear", "symbol": market.id}

    async def _levels(self, market: ExchangeMarket) -> tuple[Any, Any]:
        query = self._query(market) | {"limit": 200}
        result = (await self._client.call("publicGetV5MarketOrderbook", query))["result"]
        return result["b"], result["a"]

    async def _fills(self, market: ExchangeMarket, side: str, since_ms: int) -> list[Fill]:
        rows = await self._rows(
            "privateGetV5ExecutionList", **self._query(market), startTime=since_ms, limit=100
        )
        fills = []
        for row in reversed(rows):
            # A fill does not name its position. In hedge mode, a closing sale is the long's.
            of_long = (row["side"] == "Sell") == bool(number(row.get("closedSize")))
            if row["execType"] in self._NO_TRADES or (side and of_long != (side == "long")):
                continue
            cause = self._CAUSES.get(row["execType"]) or self._CAUSES.get(row.get("createType", ""))
            is_triggered = row.get("stopOrderType") not in (None, "", "UNKNOWN")
            cause = cause or (FillCause.TRIGGER if is_triggered else FillCause.TRADE)
            fills.append(
                Fill(
                    printable(row["execId"]), _signed(row["execQty"], row["side"], market),
                    decimal_of(row["execPrice"]) / market.multiple, int(row["execTime"]),
                    cause, printable(row["orderLinkId"]),
                )
            )  # fmt: skip
        return fills

    async def _orders(self, market: ExchangeMarket, side: str) -> list[RestingOrder]:
        rows = await self._rows(
            "privateGetV5OrderRealtime", **self._query(market), orderFilter="Order", limit=50
        )
        return [
            _resting(
                row["orderId"], _signed(row["leavesQty"], row["side"], market), row["price"],
                market, side, row,
            )
            for row in rows
            if not side or int(row["positionIdx"]) == ("long", "short").index(side) + 1
        ]  # fmt: skip

    async def _transfer(self, fields: Mapping[str, Any], sent_ms: int) -> TransferOutcome | None:
        name = fields["transferId"]
        rows = await self._rows("privateGetV5AssetTransferQueryInterTransferList", transferId=name)
        states = (row["status"] for row in rows if row["transferId"] == name)
        return next((_outcome(state, "SUCCESS", "FAILED") for state in states), None)


class OkxTrading(ExchangeTrading):
    """OKX gives the cause of a fill as its `subType`, and an order's trigger as its `source`."""

    _CAUSES: Sequence[tuple[range, FillCause]] = (
        (range(100, 108), FillCause.LIQUIDATION),
        (range(112, 114), FillCause.DELISTING),
        (range(125, 129), FillCause.DELEVERAGING),
    )
    _PAGE, _NO_SUCH_TRANSFER = 100, "58129"
    _TRIGGERS = "6", "7", "25"
    """A trigger order, a stop loss or take profit, and a trailing stop."""

    async def _pages(
        self, method: str, key: str, market: ExchangeMarket, side: str, **query: Any
    ) -> list[Any]:
        """Return the rows of one side of a market. `key` is the field by which pages follow."""
        rows: list[Any] = []
        query |= {"instId": market.id, "limit": self._PAGE}
        for _ in range(MAX_PAGES):
            rows += (page := (await self._client.call(method, query))["data"])
            if len(page) < self._PAGE:
                return [row for row in rows if not side or row["posSide"] == side]
            query["after"] = page[-1][key]
        raise ValueError("the list is too long")

    async def _levels(self, market: ExchangeMarket) -> tuple[Any, Any]:
        query = {"instId": market.id, "sz": 400}
        (row,) = (await self._client.call("publicGetMarketBooks", query))["data"]
        return row["bids"], row["asks"]

    async def _fills(self, market: ExchangeMarket, side: str, since_ms: int) -> list[Fill]:
        rows = await self._pages("privateGetTradeFills", "billId", market, side, begin=since_ms)
        return [
            Fill(
                printable(row["billId"]), _signed(row["fillSz"], row["side"], market),
                decimal_of(row["fillPx"]) / market.multiple, int(row["ts"]),
                next(
                    (cause for kinds, cause in self._CAUSES if int(row["subType"]) in kinds),
                    FillCause.TRADE,
                ),
                printable(row["clOrdId"]), printable(row["ordId"]),
            )
            for row in reversed(rows)
        ]  # fmt: skip

    async def _is_triggered(self, market: ExchangeMarket, fill: Fill) -> bool:
        """Look-ups share the rate limit of the guard's own orders, so those are not looked up.

        An owner's id for a stop order is in another field, `algoClOrdId`.
        """
        if _GUARDS_ID.fullmatch(fill.client_id):
            return False
        query = {"instId": market.id, "ordId": fill.order}
        rows = (await self._client.call("privateGetTradeOrder", query))["data"]
        return any(row.get("source") in self._TRIGGERS for row in rows)

    async def _orders(self, market: ExchangeMarket, side: str) -> list[RestingOrder]:
        return [
            _resting(
                row["ordId"],
                _signed(decimal_of(row["sz"]) - number(row["accFillSz"]), row["side"], market),
                row["px"], market, side, row,
            )
            for row in await self._pages("privateGetTradeOrdersPending", "ordId", market, side)
        ]  # fmt: skip

    async def _transfer(self, fields: Mapping[str, Any], sent_ms: int) -> TransferOutcome | None:
        if "clientId" not in fields:  # an earlier release stored this request
            return TransferOutcome.UNKNOWN
        try:
            query = {"clientId": fields["clientId"]}
            rows = (await self._client.call("privateGetAssetTransferState", query))["data"]
        except ExchangeRefusal as refusal:
            if refusal.code != self._NO_SUCH_TRANSFER:
                raise
            return None
        return next((_outcome(row["state"], "success", "failed") for row in rows), None)
