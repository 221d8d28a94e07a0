"""A stand-in for Bybit's unified trading account.

| rule                                                    | source                                |
| a limit price within 1 % of the mark                    | `priceLimitRatioX` of a large market  |
| the book's premium widens that band, to at most 2 %     | "Set Price Limit Behaviour"           |
| a spot limit within 0.5 % of the price in USDT          | the same field of a large spot market |
| the totals and the coins' values are in dollars         | "Get Wallet Balance" in Bybit's docs  |
| a pre-check takes no spot order                         | "Pre Check Order" in Bybit's docs     |
| a timestamp at most the window behind and 1 s ahead     | error 10002                           |
| 600 requests within 5 s                                 | error 10006                           |
| positions are listed for one settlement currency        | ccxt's `fetch_positions`              |
| a closing order's limit is short of the liquidation     | "Place Order" in Bybit's docs; 110040 |
| the order history lags; the real-time list does not     | "Get Order History" in Bybit's docs   |
| portfolio margin states no margin per position          | the sample answers in ccxt 4.5.98     |

The formats are those of the same samples, and the brackets are Binance's.
"""

import time
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any

from keeper.devnet.exchanges.ledger import (
    API_KEY,
    StandInAccount,
    StandInRequest,
    StandInTrade,
    require,
    text,
)
from keeper.venues.trading import FillCause

_SIDES = ("", "long", "short")
HISTORY_LAG_S, WIDEST_BAND = 10, Decimal("0.02")
_EXECUTIONS = {
    FillCause.TRADE: "Trade", FillCause.LIQUIDATION: "BustTrade",
    FillCause.DELEVERAGING: "AdlTrade", FillCause.DELISTING: "Delivery", FillCause.TRIGGER: "Trade",
}  # fmt: skip


class StandInBybit(StandInAccount):
    """The account of one API key at Bybit. `mode` overrides the name of its margin mode."""

    kind, band, limit = "bybit", Decimal("0.01"), (600, 5)
    spot_band = Decimal("0.005")
    errors = {  # noqa: RUF012 a constant
        "rate limit": (200, 10006), "timestamp": (200, 10002), "signature": (200, 10004),
        "permission": (200, 10005), "halted": (200, 110074), "size": (200, 10001),
        "tick": (200, 10001), "band": (200, 110003), "balance": (200, 131212),
        "reduce only": (200, 110017), "liquidation": (200, 110040), "category": (200, 10001),
    }  # fmt: skip

    def __init__(self, clock: Callable[[], float] = time.time) -> None:
        super().__init__(clock)
        self.pooled, self.mode = True, ""
        self._placed_at: dict[str, float] = {}

    def _error(self, code: object, rule: str) -> Any:
        return {"retCode": code, "retMsg": f"Refused by the rule: {rule}.", "result": {}}

    def _answer(self, request: StandInRequest) -> Any:
        if not request.path.startswith("/v5/market"):
            sent, window = (
                request.headers[f"x-bapi-{name}"] for name in ("timestamp", "recv-window")
            )
            signed = sent + API_KEY["api_key"] + window + request.query + request.body
            signature = bytes.fromhex(request.headers["x-bapi-sign"])
            self._verify(signed, signature, int(sent), (int(window), 1_000))
        result = self._write(request) if request.method == "POST" else self._read(request)
        result = {"list": result} if isinstance(result, list) else result
        envelope = {"retCode": 0, "retMsg": "OK", "time": int(self.clock() * 1000)}
        return None if result is None else envelope | {"result": result}

    def _write(self, request: StandInRequest) -> Any:
        fields = request.fields
        match request.path:
            case "/v5/order/create":
                spot = fields["category"] == "spot"
                require(spot or fields["reduceOnly"], "reduce only")
                key = fields["symbol"][:-4], "" if spot else _SIDES[fields["positionIdx"]]
                if not spot and key in self.positions and not self.portfolio:
                    bound, size = self.liquidation_price(key), self.positions[key].size
                    require(
                        not bound or (Decimal(fields["price"]) - bound) * size > 0, "liquidation"
                    )
                self._placed_at[fields["orderLinkId"]] = self.clock()
                self._order(
                    fields["orderLinkId"], fields["symbol"][:-4], Decimal(fields["qty"]),
                    Decimal(fields["price"]), None if spot else _SIDES[fields["positionIdx"]],
                    buy=fields["side"] == "Buy",
                )  # fmt: skip
            case "/v5/order/pre-check":
                require(fields["category"] != "spot", "category")
                order = fields["symbol"][:-4], Decimal(fields["qty"]), Decimal(fields["price"])
                self._check_order(*order, buy=fields["side"] == "Buy", spot=False)
            case "/v5/asset/transfer/inter-transfer":
                sign = {"UNIFIED": 1, "FUND": -1}[fields["toAccountType"]]
                self._transfer(fields["coin"], sign * Decimal(fields["amount"]), fields)
                return {"transferId": fields["transferId"], "status": "SUCCESS"}
            case "/v5/asset/withdraw/create":
                destination = f"{fields['coin']} {fields['chain']} {fields['address']}"
                self._withdraw(destination, Decimal(fields["amount"]))
            case _:
                return None
        return {"id": str(len(self.log))}

    def _band(self, *, buy: bool, spot: bool) -> Decimal:
        band = super()._band(buy=buy, spot=spot)
        premium = max(self.premium if buy else -self.premium, Decimal(0))
        return max(band, min(band + premium, WIDEST_BAND))

    def _page(self, trades: list[StandInTrade], fields: Mapping[str, Any]) -> dict[str, Any]:
        """Return fills or orders, the newest first."""
        trades = self._of_market(
            trades, fields["symbol"][:-4], spot=fields["category"] == "spot",
            since_ms=fields.get("startTime", 0),
        )  # fmt: skip
        first = int(fields.get("cursor", 0))
        end = first + int(fields["limit"])
        rows = [
            {
                "execId": str(trade.id), "orderId": str(trade.id), "orderLinkId": trade.client_id,
                "side": trade.direction.title(), "positionIdx": _SIDES.index(trade.side or ""),
                "execType": _EXECUTIONS[trade.cause], "execTime": str(trade.time_ms),
                "stopOrderType": "StopLoss" if trade.cause is FillCause.TRIGGER else "UNKNOWN",
                "reduceOnly": True, **dict.fromkeys(("execPrice", "price"), text(trade.price)),
                **dict.fromkeys(("execQty", "closedSize", "leavesQty"), text(abs(trade.size))),
            }
            for trade in trades[::-1][first:end]
        ]  # fmt: skip
        return {"list": rows, "nextPageCursor": str(end) * (end < len(trades))}

    def _symbol(self, coin: str) -> str:
        return coin + ("USDT" if self.currency == "USDT" else "PERP")

    def _shown(self, number: Decimal) -> str:
        return "" if self.portfolio or not number else text(number)

    def _read(self, request: StandInRequest) -> Any:
        fields = request.fields
        symbol = fields.get("symbol", "")
        listing = self.listings.get(symbol[:-4])
        band = self.spot_band if fields.get("category") == "spot" else self.band
        match request.path.removeprefix("/v5/"):
            case "market/price-limit" if listing is not None:
                spot = fields["category"] == "spot"
                low = listing.mark * (1 - self._band(buy=False, spot=spot))
                high = listing.mark * (1 + self._band(buy=True, spot=spot))
                return {"symbol": symbol, "buyLmt": text(high), "sellLmt": text(low)}
            case "market/orderbook":
                return dict(zip("ba", self._book(symbol[:-4]), strict=True))
            case "execution/list":
                return self._page(self.fills, fields)
            case "order/realtime" if "orderLinkId" not in fields:
                return self._page(self.resting, fields)
            case "asset/transfer/query-inter-transfer-list":
                return [
                    {"transferId": sent["transferId"], "status": "SUCCESS"}
                    for _, sent in self.transfers
                    if sent["transferId"] == fields["transferId"]
                ]
            case "market/time":
                return {}
            case "market/instruments-info" | "market/tickers":
                step = "basePrecision" if fields["category"] == "spot" else "qtyStep"
                return [] if listing is None else [{
                    "symbol": symbol, "status": "Closed" if listing.halted else "Trading",
                    "lotSizeFilter": {
                        step: text(listing.lot),
                        "minOrderQty": text(listing.lot), "maxOrderQty": text(listing.largest),
                    },
                    "priceFilter": {"tickSize": text(listing.tick)},
                    "riskParameters": {"priceLimitRatioX": text(band)},
                    "deliveryTime": str(listing.delisting_s * 1000),
                    "fundingInterval": 480, "fundingRate": text(listing.funding),
                }]  # fmt: skip
            case "account/info":
                mode = "PORTFOLIO_MARGIN" if self.portfolio else "REGULAR_MARGIN"
                return {"unifiedMarginStatus": 5, "marginMode": self.mode or mode}
            case "user/query-api":
                names = {"trade": "Order", "spot": "SpotTrade", "transfer": "AccountTransfer"}
                return {
                    "readOnly": int(not self.rights),
                    "permissions": {"All": [names.get(right, "Withdraw") for right in self.rights]},
                    "expiredAt": f"{datetime.fromtimestamp(self.key_expires_s, UTC):%FT%TZ}",
                }
            case "position/list":
                return [
                    {
                        "symbol": self._symbol(key[0]), "positionIdx": _SIDES.index(key[1]),
                        "side": "Buy" if held.size > 0 else "Sell", "size": text(abs(held.size)),
                        "markPrice": text(self.price(key[0])),
                        "liqPrice": self._shown(
                            self.liquidation_price(key) or self.listings[key[0]].tick
                        ),
                        "positionMM": self._shown(self.maintenance(key)),
                        "adlRankIndicator": round(held.rank * 5),
                        "unrealisedPnl": text(self.profit(key)),
                    }
                    for key, held in self.positions.items()
                    if fields.get("settleCoin") == self.currency
                ]  # fmt: skip
            case "account/wallet-balance":
                return [self._balance()]
            case "asset/transfer/query-account-coins-balance":
                rows = self.wallet.items()
                return {"balance": [{"coin": c, "transferBalance": text(n)} for c, n in rows]}
            case "order/history" | "order/realtime" as path:
                name = fields["orderLinkId"]
                row = {"orderLinkId": name, "orderStatus": "Filled"}
                lag_s = HISTORY_LAG_S if path == "order/history" else 0
                listed = name in self.orders and self.clock() >= self._placed_at[name] + lag_s
                return [row | {"cumExecQty": text(self.orders[name])}] if listed else []
            case "account/transaction-log":
                held = self.positions.items()
                return [
                    {"symbol": self._symbol(key[0]), "funding": text(row.funding)}
                    for key, row in held
                ]
            case _:
                return None

    def _balance(self) -> dict[str, Any]:
        profit, margin = self.cross(self.profit), self.cross(self.maintenance)
        return {
            "totalMarginBalance": self.dollars(self.equity), "totalPerpUPL": self.dollars(profit),
            "totalMaintenanceMargin": self.dollars(margin),
            "totalAvailableBalance": self.dollars(self.free),
            "coin": [
                {
                    "coin": coin, "equity": text(size),
                    "usdValue": self.dollars(size * self.price(coin)),
                    "totalPositionMM": self._shown(margin * (coin == self.currency)),
                    "marginCollateral": True,
                    "collateralSwitch": self.pooled or coin == self.currency,
                }
                for coin, size in {self.currency: self.cash + profit, **self.coins}.items()
            ],
        }  # fmt: skip
