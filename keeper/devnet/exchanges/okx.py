"""A stand-in for OKX. `pooled` is its multi-currency margin mode.

| rule                                                    | source                                |
| a limit price within 1 % of the mark                    | `maxPxLmtPct` of BTC-USDT-SWAP        |
| a price outside is refused, unless `pxAmendType` is 1   | error 51006                           |
| a timestamp within 30 s                                 | error 50102                           |
| an order arrives before its `expTime`                   | error 50036                           |
| pooled totals and the coins' values are in dollars      | "Get balance" in the API reference    |
| 10 requests within 2 s for each endpoint                | error 50011                           |
| a liquidation counts a fee of 0.05 % as margin          | `mgnRatio` of recorded positions      |
| an order's precheck needs pooled margin                 | "Order precheck" in the API reference |
| a key can be limited to some coins and markets          | errors 50123 and 50124                |
| those limits also refuse a cancellation                 | inferred from a public client         |
| an account lists no market that its region excludes     | ccxt's pull request 24400; 51155      |
| a fill's cause is its `subType`; the newest is first    | "Get transaction details"             |
| sizes are in contracts                                  | the sample answers in ccxt 4.5.98     |

The formats are those of the same samples, and the brackets are Binance's.
"""

import base64
from collections.abc import Set
from datetime import datetime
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

CONTRACT = Decimal("0.1")
"""The coins in one contract."""
_SUB_TYPES = {
    FillCause.TRADE: 1, FillCause.LIQUIDATION: 106, FillCause.DELEVERAGING: 127,
    FillCause.DELISTING: 112, FillCause.TRIGGER: 1,
}  # fmt: skip
"""The `subType` of a purchase. That of a sale is one more."""


def _unit(instrument: str) -> Decimal:
    return CONTRACT if instrument.endswith("SWAP") else Decimal(1)


class StandInOkx(StandInAccount):
    """The account of one API key at OKX. `mode` overrides its `acctLv`.

    `key_lacks` are the coins and markets that the key may not trade, and `region_lacks` the
    markets that the account may not.
    """

    kind, band, limit, mode = "okx", Decimal("0.01"), (10, 2), ""
    liquidation_fee = Decimal("0.0005")
    key_lacks: Set[str] = frozenset()
    region_lacks: Set[str] = frozenset()
    errors = {  # noqa: RUF012 a constant
        "rate limit": (429, "50011"), "timestamp": (401, "50102"), "signature": (401, "50113"),
        "permission": (401, "50120"), "halted": (200, "51022"), "size": (200, "51121"),
        "tick": (200, "51000"), "band": (200, "51006"), "balance": (200, "51008"),
        "reduce only": (200, "51169"), "no order": (200, "51603"), "region": (200, "51155"),
        "key's coins": (401, "50123"), "key's markets": (401, "50124"), "deadline": (200, "50036"),
        "no transfer": (200, "58129"),
    }  # fmt: skip

    def _error(self, code: object, rule: str) -> Any:
        message = f"Refused by the rule: {rule}."
        if rule in ("halted", "size", "band", "reduce only", "region", "deadline"):
            return {"code": "1", "msg": "", "data": [{"sCode": code, "sMsg": message}]}
        return {"code": code, "msg": message, "data": []}

    def _answer(self, request: StandInRequest) -> Any:
        if not request.path.startswith(("/api/v5/public/", "/api/v5/market/")):
            sent = request.headers["ok-access-timestamp"]
            target = request.path + f"?{request.query}" * bool(request.query)
            self._verify(
                sent + request.method + target + request.body,
                base64.b64decode(request.headers["ok-access-sign"]),
                int(datetime.fromisoformat(sent).timestamp() * 1000), (30_000, 30_000),
            )  # fmt: skip
        if request.path.startswith("/api/v5/trade/") and request.method == "POST":
            instrument = request.fields["instId"]
            require("trade" in self.rights, "permission")
            require(instrument.partition("-")[0] not in self.key_lacks, "key's coins")
            require(instrument not in self.key_lacks, "key's markets")
            if request.path.endswith("cancel-order"):  # an IOC order is never open
                row = {"sCode": "51400", "sMsg": "The order does not exist."}
                return {"code": "1", "msg": "", "data": [row]}
            require(instrument not in self.region_lacks, "region")
        rows = self._write(request) if request.method == "POST" else self._read(request)
        return None if rows is None else {"code": "0", "msg": "", "data": rows}

    def _write(self, request: StandInRequest) -> Any:
        fields = request.fields
        instrument, side = fields.get("instId", ""), fields.get("posSide", "").replace("net", "")
        coin = instrument.partition("-")[0]
        match request.path.removeprefix("/api/v5/"):
            case "trade/order":
                deadline_ms = float(request.headers.get("exptime", "inf"))
                require(self.clock() * 1000 <= deadline_ms, "deadline")
                listing = self.listings[coin]
                limit = Decimal(fields["px"])
                spot = _unit(instrument) == 1
                require(spot or bool(side) or fields["reduceOnly"], "reduce only")
                if fields.get("pxAmendType") == "1":
                    width = listing.mark * self.band - listing.tick
                    edge = min(max(limit, listing.mark - width), listing.mark + width)
                    limit = limit if edge == limit else edge.quantize(listing.tick)
                self._order(
                    fields["clOrdId"], coin, Decimal(fields["sz"]) * _unit(instrument), limit,
                    None if spot else side, buy=fields["side"] == "buy",
                )  # fmt: skip
            case "trade/order-precheck":
                require(self.pooled, "permission")
            case "asset/transfer":
                sign = {"18": 1, "6": -1}[fields["to"]]
                self._transfer(fields["ccy"], sign * Decimal(fields["amt"]), fields)
            case "account/position/margin-balance":
                self._add_margin((coin, side), Decimal(fields["amt"]))
            case "asset/withdrawal":
                self._withdraw(f"{fields['chain']} {fields['toAddr']}", Decimal(fields["amt"]))
            case _:
                return None
        return [{"sCode": "0"}]

    def _read(self, request: StandInRequest) -> Any:
        instrument = request.fields.get("instId", "")
        coin, unit = instrument.partition("-")[0], _unit(instrument)
        listing = self.listings.get(coin)
        match request.path.removeprefix("/api/v5/"):
            case "market/books":
                return [dict(zip(("bids", "asks"), self._book(coin, unit), strict=True))]
            case "trade/fills" | "trade/orders-pending" as path:
                trades = self._of_market(
                    self.fills if path == "trade/fills" else self.resting, coin, spot=unit == 1,
                    since_ms=request.fields.get("begin", 0),
                )  # fmt: skip
                after = int(request.fields.get("after", 10**9))
                rows = [self._trade(trade, unit) for trade in trades[::-1] if trade.id < after]
                return rows[: int(request.fields["limit"])]
            case "asset/transfer-state":
                names = [fields.get("clientId") for _, fields in self.transfers]
                require(request.fields["clientId"] in names, "no transfer")
                return [{"state": "success"}]
            case "public/time":
                return [{"ts": str(int(self.clock() * 1000))}]
            case "account/instruments" if instrument in self.region_lacks:
                return []
            case "public/instruments" | "account/instruments" | "public/funding-rate":
                return [] if listing is None else [{
                    "instId": instrument, "ctVal": text(CONTRACT),
                    "lotSz": text(listing.lot / unit),
                    "minSz": text(listing.lot / unit), "maxLmtSz": text(listing.largest / unit),
                    "tickSz": text(listing.tick), "state": "suspend" if listing.halted else "live",
                    "fundingRate": text(listing.funding), "fundingTime": "0",
                    "expTime": str(listing.delisting_s * 1000 or ""),
                    "nextFundingTime": str(8 * 3_600_000),
                }]  # fmt: skip
            case "account/config":
                level = "4" if self.portfolio else "3" if self.pooled else "2"
                granted = ["read_only", *sorted(self.rights & {"trade", "withdraw"})]
                return [{"acctLv": self.mode or level, "perm": ",".join(granted)}]
            case "account/positions":
                return [self._position(key) for key in self.positions]
            case "account/balance":
                return [self._balance()]
            case "asset/balances":
                return [{"ccy": coin, "availBal": text(size)} for coin, size in self.wallet.items()]
            case "trade/order" if "ordId" in request.fields:
                is_stop = self.fills[int(request.fields["ordId"]) - 1].cause is FillCause.TRIGGER
                return [{"state": "filled", "source": "7" * is_stop}]
            case "trade/order":
                require((name := request.fields["clOrdId"]) in self.orders, "no order")
                return [{"state": "filled", "accFillSz": text(self.orders[name] / unit)}]
            case _:
                return None

    def _trade(self, trade: StandInTrade, unit: Decimal) -> dict[str, str]:
        """Return the fields of a fill and those of an order."""
        size, price = text(abs(trade.size) / unit), text(trade.price)
        return {
            "billId": str(trade.id), "ordId": str(trade.id), "clOrdId": trade.client_id,
            "side": trade.direction, "posSide": trade.side or "net", "ts": str(trade.time_ms),
            "subType": str(_SUB_TYPES[trade.cause] + (trade.size < 0)), "reduceOnly": "true",
            "fillSz": size, "fillPx": price, "sz": size, "px": price, "accFillSz": "0",
        }  # fmt: skip

    def _position(self, key: tuple[str, str]) -> dict[str, str]:
        held, mark, price = self.positions[key], self.price(key[0]), self.liquidation_price(key)
        return {
            "instId": f"{key[0]}-{self.currency}-SWAP", "posSide": key[1] or "net",
            "ccy": self.currency,
            "pos": text((abs(held.size) if key[1] else held.size) / CONTRACT),
            "mgnMode": "cross" if held.margin is None else "isolated", "markPx": text(mark),
            "margin": "" if held.margin is None else text(held.margin),
            "notionalUsd": text(abs(held.size) * mark), "upl": text(self.profit(key)),
            "mmr": "" if self.portfolio else text(self.maintenance(key)),
            "liqPx": text(price) if price and not self.portfolio else "",
            "fundingFee": text(held.funding), "adl": str(round(held.rank * 5)),
        }  # fmt: skip

    def _balance(self) -> dict[str, Any]:
        profit, margin = self.cross(self.profit), self.cross(self.maintenance)
        all_profit = sum(map(self.profit, self.positions), ZERO)
        isolated = sum(held.margin or 0 for held in self.positions.values()) + all_profit - profit
        total = self.cash + profit + isolated
        cash = {
            "ccy": self.currency, "eq": text(total),
            "eqUsd": self.dollars(total), "disEq": self.dollars(total),
            "isoEq": text(isolated), "upl": text(all_profit), "isoUpl": text(all_profit - profit),
            "availBal": text(self.free), "mmr": "" if self.pooled else text(margin),
        }  # fmt: skip
        coins = [
            {"ccy": coin, "eq": text(size), "eqUsd": self.dollars(size * self.price(coin)),
             "disEq": self.dollars(self.counted(coin)), "availBal": text(size)}
            for coin, size in list(self.coins.items())
        ]  # fmt: skip
        totals = (
            {"adjEq": self.dollars(self.equity), "mmr": self.dollars(margin)} if self.pooled else {}
        )
        return {"adjEq": "", "mmr": "", **totals, "details": [cash, *coins]}
