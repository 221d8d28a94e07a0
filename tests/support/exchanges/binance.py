"""A stand-in for Binance. `pooled` is its multi-assets mode.

| rule                                                    | source                                |
| a limit price within 5 % of the mark, lot and tick      | the filters of BTCUSDT                |
| margin = value · rate − deduction, by bracket           | the brackets that Freqtrade lists     |
| a timestamp at most `recvWindow` behind and 1 s ahead   | error -1021                           |
| a weight of 2,400 a minute, at 5 for each request       | error -1003                           |
| hedge mode takes `positionSide`, and no `reduceOnly`    | errors -4061 and -1106                |
| only the client id of its order marks a forced fill     | "User's Force Orders"                 |
| resting orders can leave no size to reduce              | error -2022                           |
| portfolio margin is served only under /papi             | error -2015                           |

The formats are those of the sample answers in ccxt 4.5.98.
"""

from decimal import Decimal
from typing import Any

from keeper.devnet.exchanges.ledger import (
    ZERO,
    StandInAccount,
    StandInRequest,
    StandInTrade,
    require,
    text,
)
from keeper.venues.trading import FillCause

_PUBLIC = ("time", "exchangeInfo", "assetIndex", "premiumIndex", "fundingInfo", "price", "depth")
_FORCED_IDS = {
    FillCause.LIQUIDATION: "autoclose-1", FillCause.DELEVERAGING: "adl_autoclose",
    FillCause.DELISTING: "settlement_autoclose-1",
}  # fmt: skip


def _algo_order(trade: StandInTrade) -> dict[str, str]:
    return {
        "clientAlgoId": trade.client_id,
        "algoStatus": "FINISHED",
        "actualOrderId": str(trade.id),
    }


class StandInBinance(StandInAccount):
    """The account of one API key at Binance. Stop orders older than a week are not listed."""

    has_old_stops = False

    kind, band, limit = "binance", Decimal("0.05"), (480, 60)
    errors = {  # noqa: RUF012 a constant
        "rate limit": (429, -1003), "timestamp": (400, -1021), "signature": (400, -1022),
        "permission": (401, -2015), "halted": (400, -4140), "size": (400, -1111),
        "tick": (400, -4014), "band": (400, -4016), "balance": (400, -5013),
        "reduce only": (400, -2022), "position side": (400, -4061), "no order": (400, -2013),
    }  # fmt: skip

    def trade_coins(self, coin: str, size: Decimal, cause: FillCause = FillCause.TRADE) -> None:
        """Buy or sell coins of the spot wallet at the mark price, as an order of its owner."""
        self.wallet[coin] += size
        self._record(coin, None, size, self.price(coin), cause)

    def _error(self, code: object, rule: str) -> Any:
        return {"code": code, "msg": f"Refused by the rule: {rule}."}

    def _answer(self, request: StandInRequest) -> Any:
        path, fields = request.path, request.fields
        if not path.endswith(_PUBLIC):
            signed, _, signature = (request.query + request.body).partition("&signature=")
            window = int(fields.get("recvWindow", 5_000)), 1_000
            self._verify(signed, bytes.fromhex(signature), int(fields["timestamp"]), window)
            require(not path.startswith("/fapi" if self.portfolio else "/papi"), "permission")
        if path.endswith(("/order", "/order/test")):
            return self._order_answer(request)
        if request.method != "POST":
            if (answer := self._trading_data(request)) is not None:
                return answer
            return self._market_data(request) or self._account_data(request)
        amount = Decimal(fields["amount"])
        if path == "/sapi/v1/asset/transfer":
            sign = {"MAIN_UMFUTURE": 1, "UMFUTURE_MAIN": -1}[fields["type"]]
            self._transfer(fields["asset"], sign * amount, fields)
        elif path == "/fapi/v1/positionMargin":
            side = fields["positionSide"].lower().replace("both", "")
            self._add_margin((fields["symbol"][:-4], side), amount)
        elif path == "/sapi/v1/capital/withdraw/apply":
            self._withdraw(f"{fields['coin']} {fields['network']} {fields['address']}", amount)
        else:
            return None
        return {"tranId": len(self.log)}

    def _order_answer(self, request: StandInRequest) -> Any:
        fields, spot = request.fields, request.path.startswith("/api")
        if "orderId" in fields:
            is_stop = self.fills[int(fields["orderId"]) - 1].cause is FillCause.TRIGGER
            return {"type": "STOP_LOSS" if is_stop and spot else "MARKET"}
        name = fields.get("newClientOrderId") or fields.get("origClientOrderId", "")
        if request.method == "POST":
            order = fields["symbol"][:-4], Decimal(fields["quantity"]), Decimal(fields["price"])
            side, buy = fields.get("positionSide", "").lower(), fields["side"] == "BUY"
            hedged = any(key[1] for key in self.positions)
            require(spot or hedged == bool(side) != ("reduceOnly" in fields), "position side")
            if request.path.endswith("test"):
                self._check_order(*order, buy=buy, spot=spot)
                return {}
            if not spot and (held := self.positions.get(key := (order[0], side))):
                resting = sum(abs(one.size) for one in self.resting if (one.coin, one.side) == key)
                require(not resting or order[1] + resting <= abs(held.size), "reduce only")
            self._order(name, *order, None if spot else side, buy=buy)
        require(name in self.orders, "no order")
        status = "FILLED" if self.orders[name] else "EXPIRED"
        return {"clientOrderId": name, "status": status, "executedQty": text(self.orders[name])}

    def _trading_data(self, request: StandInRequest) -> Any:
        fields, name = request.fields, request.path.rpartition("/")[2]
        coin, spot = fields.get("symbol", "")[:-4], request.path.startswith("/api")
        match name:
            case "depth":
                return dict(zip(("bids", "asks"), self._book(coin), strict=True))
            case "adlQuantile":
                ranks = {
                    side.upper() or "BOTH": round(held.rank * 4)
                    for (held_coin, side), held in self.positions.items()
                    if held_coin == coin
                }
                return [{"symbol": fields["symbol"], "adlQuantile": ranks}] * bool(ranks)
            case "transfer":
                rows = [
                    {"asset": sent["asset"], "amount": sent["amount"], "status": "CONFIRMED"}
                    for time_ms, sent in self.transfers
                    if sent["type"] == fields["type"]
                    and int(fields["startTime"]) <= time_ms <= int(fields["endTime"])
                ]
                return {"total": len(rows)} | ({"rows": rows} if rows else {})
            case "allAlgoOrders":
                stops = self._of_market(self.fills, coin, spot=False) * (not self.has_old_stops)
                return [_algo_order(one) for one in stops if one.cause is FillCause.TRIGGER]
            case "algoOrder":
                stops = [one for one in self.fills if one.cause is FillCause.TRIGGER]
                named = [one for one in stops if one.client_id == fields["clientAlgoId"]]
                require(bool(named), "no order")
                return _algo_order(named[0])
            case "userTrades" | "myTrades" | "allOrders" | "forceOrders" | "openOrders":
                trades = self._of_market(
                    self.resting if name == "openOrders" else self.fills, coin, spot=spot,
                    since_ms=fields.get("startTime", 0),
                )  # fmt: skip
                return [
                    {
                        "id": trade.id, "orderId": trade.id, "time": trade.time_ms, "type": "LIMIT",
                        "side": trade.direction.upper(), "isBuyer": trade.size > 0,
                        "positionSide": (trade.side or "both").upper(), "price": text(trade.price),
                        "qty": text(abs(trade.size)), "origQty": text(abs(trade.size)),
                        "executedQty": "0", "reduceOnly": True,
                    }
                    | ({} if name.endswith("Trades") else
                       {"clientOrderId": _FORCED_IDS.get(trade.cause, trade.client_id)})
                    for trade in trades
                    if trade.id >= int(fields.get("fromId", 0))
                    and (name != "forceOrders" or trade.cause in _FORCED_IDS)
                ][: int(fields.get("limit", 500))]  # fmt: skip
            case _:
                return None

    def _market_data(self, request: StandInRequest) -> Any:
        symbol = request.fields.get("symbol")
        listed = {
            coin + self.currency: listing
            for coin, listing in self.listings.items()
            if symbol in (None, coin + self.currency)
        }
        match request.path.rpartition("/")[2]:
            case "time":
                return {"serverTime": int(self.clock() * 1000)}
            case "exchangeInfo":
                band = {"multiplierUp": text(1 + self.band), "multiplierDown": text(1 - self.band)}
                return {"symbols": [
                    {"symbol": name, "status": "BREAK" if row.halted else "TRADING",
                     "deliveryDate": row.delisting_s * 1000 or 4_133_404_800_000, "filters": [
                        {"filterType": "PRICE_FILTER", "tickSize": text(row.tick)},
                        {"filterType": "LOT_SIZE", "stepSize": text(row.lot),
                         "minQty": text(row.lot), "maxQty": text(row.largest)},
                        {"filterType": "PERCENT_PRICE", **band},
                    ]}
                    for name, row in listed.items()
                ]}  # fmt: skip
            case "leverageBracket":
                return [
                    {"symbol": name, "brackets": [
                        {"notionalFloor": floor, "maintMarginRatio": float(rate), "cum": cum}
                        for floor, rate, cum in row.brackets
                    ]}
                    for name, row in listed.items()
                ]  # fmt: skip
            case "assetIndex":
                return [
                    {"symbol": name[:-1], "index": text(row.mark),
                     "bidRate": text(row.mark * (1 - self.haircut))}
                    for name, row in listed.items()
                ]  # fmt: skip
            case "price":
                return [{"symbol": name, "price": text(row.mark)} for name, row in listed.items()]
            case "premiumIndex":
                return {"symbol": symbol, "lastFundingRate": text(listed[str(symbol)].funding)}
            case "fundingInfo":
                return [{"symbol": "HYPEUSDT", "fundingIntervalHours": 4}]
            case _:
                return None

    def _position_rows(self) -> list[dict[str, str]]:
        return [
            {
                "symbol": key[0] + self.currency, "positionSide": key[1].upper() or "BOTH",
                "positionAmt": text(held.size), "markPrice": text(self.price(key[0])),
                "unRealizedProfit": text(self.profit(key)),
                "liquidationPrice": text(self.liquidation_price(key)),
                "maintMargin": text(self.maintenance(key)),
                "isolatedWallet": text(held.margin or 0),
                "isolatedMargin": text(held.margin + self.profit(key) if held.margin else 0),
            }
            for key, held in self.positions.items()
        ]  # fmt: skip

    def _account_data(self, request: StandInRequest) -> Any:
        profit, margin = self.cross(self.profit), self.cross(self.maintenance)
        balances = {self.currency: self.cash, **self.coins}
        match request.path:
            case "/sapi/v1/account/apiRestrictions":
                trades = "enablePortfolioMarginTrading" if self.portfolio else "enableFutures"
                return {
                    trades: "trade" in self.rights,
                    "enableSpotAndMarginTrading": "spot" in self.rights,
                    "permitsUniversalTransfer": "transfer" in self.rights,
                    "enableWithdrawals": "withdraw" in self.rights,
                    "tradingAuthorityExpirationTime": self.key_expires_s * 1000,
                }
            case "/fapi/v1/accountConfig":
                return {"multiAssetsMargin": self.pooled}
            case "/fapi/v3/positionRisk" | "/papi/v1/um/positionRisk":
                return self._position_rows()
            case "/fapi/v3/account" | "/papi/v2/um/account":
                return {
                    "totalCrossWalletBalance": text(self.equity - profit),
                    "totalCrossUnPnl": text(profit), "totalMaintMargin": text(margin),
                    "maxWithdrawAmount": text(self.free), "positions": self._position_rows(),
                    "assets": [
                        {"asset": coin, "walletBalance": text(size),
                         "crossWalletBalance": text(size),
                         "maxWithdrawAmount": text(self.free if coin == self.currency else size)}
                        for coin, size in balances.items()
                    ],
                }  # fmt: skip
            case "/papi/v1/account":
                actual = sum((size * self.price(coin) for coin, size in balances.items()), profit)
                return {
                    "accountEquity": text(self.equity), "actualEquity": text(actual),
                    "accountMaintMargin": text(margin), "virtualMaxWithdrawAmount": text(self.free),
                }  # fmt: skip
            case "/papi/v1/balance":
                return [
                    {"asset": coin, "totalWalletBalance": text(size), "crossMarginBorrowed": "0"}
                    for coin, size in balances.items()
                ]
            case "/api/v3/account":
                rows = self.wallet.items()
                return {"balances": [{"asset": c, "free": text(n), "locked": "0"} for c, n in rows]}
            case "/fapi/v1/income" | "/papi/v1/um/income":
                held = self.positions.get((request.fields["symbol"][:-4], ""))
                return [{"income": text(held.funding if held else ZERO)}]
            case _:
                return None
