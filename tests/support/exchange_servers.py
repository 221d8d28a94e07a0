"""Just enough of Binance, Bybit and OKX for real ccxt: one short in ETH at $2,000, with 1 % margin.

The answers have the fields that ccxt's parsers read. Signatures are not verified.
"""

from decimal import Decimal
from typing import Any
from urllib.parse import parse_qsl, urlsplit

MARK = Decimal(2_000)


class CentralExchange:
    def __init__(self, kind: str) -> None:
        self.kind, self.size, self.equity, self.wallet = (
            kind,
            Decimal(-50),
            Decimal(5_000),
            Decimal(0),
        )
        self.can_withdraw = self.loses_answers = False
        self.orders: dict[str, Decimal] = {}
        self.writes: list[dict[str, Any]] = []

    def handle(self, target: str, body: Any) -> tuple[int, Any]:
        parts = urlsplit(target)
        body = body[0] if isinstance(body, list) else body
        query = dict(parse_qsl(parts.query)) | (
            dict(parse_qsl(body)) if isinstance(body, str) else body
        )
        writes = len(self.writes)
        answer = self._withdrawing(parts.path, query) if self.can_withdraw else None
        answer = getattr(self, f"_{self.kind}")(parts.path, query) if answer is None else answer
        if answer is None:
            return 404, {"unknown": parts.path}
        return (504, None) if self.loses_answers and len(self.writes) > writes else (200, answer)

    @property
    def _margin(self) -> str:
        return str(-self.size * MARK / 100)

    @property
    def _liquidation(self) -> str:
        return str((MARK - self.equity / self.size) / Decimal("1.01"))

    def _fill(self, query: dict[str, Any], client_id: str, size: Decimal) -> None:
        assert str(query["reduceOnly"]).lower() == "true"
        self.writes.append(query)
        self.orders[client_id], self.size = size, self.size + size

    def _transfer(self, query: dict[str, Any], amount: str) -> None:
        self.writes.append(query)
        self.wallet, self.equity = self.wallet - Decimal(amount), self.equity + Decimal(amount)

    def _withdrawing(self, path: str, query: dict[str, Any]) -> Any:
        """Answer what only a withdrawal asks for: currencies, a transfer out, and itself."""
        if "withdraw" in path or path.endswith(("/transfer", "/inter-transfer")):
            self.writes.append(query)
            answers = {
                "bybit": {"retCode": 0, "result": {"id": "1"}},
                "okx": {"code": "0", "data": [{}]},
            }
            return answers.get(self.kind, {"id": "1"})
        return {
            "/sapi/v1/capital/config/getall": [
                {"coin": "USDC", "networkList": [{"network": "ARBITRUM"}]}
            ],
            "/sapi/v1/margin/allPairs": [],
            "/v5/asset/coin/query-info": {
                "retCode": 0,
                "result": {"rows": [{"coin": "USDC", "chains": [{"chain": "ARBI"}]}]},
            },
            "/api/v5/asset/currencies": {
                "code": "0",
                "data": [{"ccy": "USDC", "chain": "USDC-Arbitrum One"}],
            },
        }.get(path)

    def _binance(self, path: str, query: dict[str, Any]) -> Any:
        if path == "/fapi/v1/order":
            if "newClientOrderId" in query:
                self._fill(query, query["newClientOrderId"], Decimal(query["quantity"]))
            client_id = query.get("newClientOrderId") or query["origClientOrderId"]
            size = str(self.orders[client_id])
            return {
                "orderId": 1,
                "symbol": "ETHUSDT",
                "status": "FILLED",
                "origQty": size,
                "executedQty": size,
            }
        if path == "/sapi/v1/asset/transfer":
            assert query["type"] == "MAIN_UMFUTURE"
            self._transfer(query, query["amount"])
            return {"tranId": 1}
        filters = [
            {"filterType": "PRICE_FILTER", "tickSize": "0.01"},
            {"filterType": "LOT_SIZE", "stepSize": "0.001"},
        ]
        market = {
            "symbol": "ETHUSDT",
            "contractType": "PERPETUAL",
            "status": "TRADING",
            "baseAsset": "ETH",
            "quoteAsset": "USDT",
            "marginAsset": "USDT",
            "filters": filters,
            "orderTypes": ["LIMIT"],
        }
        position = {
            "symbol": "ETHUSDT",
            "positionSide": "BOTH",
            "positionAmt": str(self.size),
            "entryPrice": "2000",
            "markPrice": "2000",
            "unRealizedProfit": "0",
            "liquidationPrice": self._liquidation,
            "isolatedMargin": "0",
            "isolatedWallet": "0",
            "notional": str(self.size * MARK),
            "marginAsset": "USDT",
            "initialMargin": "4000",
            "maintMargin": self._margin,
            "updateTime": 1,
        }
        bracket = {"notionalFloor": 0, "notionalCap": 10**9, "maintMarginRatio": 0.01, "cum": 0}
        asset = {
            "asset": "USDT",
            "crossWalletBalance": str(self.equity),
            "crossUnPnl": "0",
            "maxWithdrawAmount": "0",
        }
        return {
            "/fapi/v1/exchangeInfo": {"symbols": [market]},
            "/fapi/v1/leverageBracket": [{"symbol": "ETHUSDT", "brackets": [bracket]}],
            "/fapi/v3/positionRisk": [position],
            "/fapi/v3/account": {"assets": [asset], "positions": []},
            "/api/v3/account": {
                "balances": [{"asset": "USDT", "free": str(self.wallet), "locked": "0"}]
            },
            "/sapi/v1/account/apiRestrictions": {"enableWithdrawals": self.can_withdraw},
        }.get(path)

    def _bybit(self, path: str, query: dict[str, Any]) -> Any:
        if path == "/v5/order/create":
            self._fill(query, query["orderLinkId"], Decimal(query["qty"]))
        if path == "/v5/asset/transfer/inter-transfer":
            assert (query["fromAccountType"], query["toAccountType"]) == ("FUND", "UNIFIED")
            self._transfer(query, query["amount"])
        market = {
            "symbol": "ETHUSDT",
            "contractType": "LinearPerpetual",
            "status": "Trading",
            "baseCoin": "ETH",
            "quoteCoin": "USDT",
            "settleCoin": "USDT",
            "lotSizeFilter": {"qtyStep": "0.01"},
            "priceFilter": {"tickSize": "0.01"},
        }
        position = {
            "symbol": "ETHUSDT",
            "positionIdx": 0,
            "side": "Sell",
            "size": str(-self.size),
            "avgPrice": "2000",
            "markPrice": "2000",
            "positionValue": str(-self.size * MARK),
            "liqPrice": "",
            "leverage": "25",
            "positionMM": self._margin,
            "positionIM": "4000",
            "unrealisedPnl": "0",
        }
        totals = {
            "totalMarginBalance": str(self.equity),
            "totalAvailableBalance": "0",
            "coin": [],
            "totalMaintenanceMargin": self._margin,
            "accountType": "UNIFIED",
        }
        orders = [
            {
                "orderId": "1",
                "orderLinkId": name,
                "symbol": "ETHUSDT",
                "orderStatus": "Filled",
                "cumExecQty": str(size),
            }
            for name, size in self.orders.items()
        ]
        wallet = {
            "coin": "USDT",
            "transferBalance": str(self.wallet),
            "walletBalance": str(self.wallet),
        }
        result = {
            "/v5/market/instruments-info": {
                "category": "linear",
                "list": [] if "status" in query else [market],
            },
            "/v5/position/list": {"list": [position] if query.get("settleCoin") == "USDT" else []},
            "/v5/account/wallet-balance": {"list": [totals]},
            "/v5/account/info": {"unifiedMarginStatus": 5},
            "/v5/user/query-api": {
                "uta": 1,
                "permissions": {"Wallet": ["Withdraw"] * self.can_withdraw},
            },
            "/v5/asset/transfer/query-account-coins-balance": {
                "accountType": "FUND",
                "balance": [wallet],
            },
            "/v5/asset/transfer/inter-transfer": {"transferId": "1"},
            "/v5/order/create": {"orderId": "1"},
            "/v5/order/history": {"list": orders},
        }.get(path)
        return result and {"retCode": 0, "result": result}

    def _okx(self, path: str, query: dict[str, Any]) -> Any:
        name, contract = "ETH-USDT-SWAP", Decimal("0.1")
        if "sz" in query:
            self._fill(query, query["clOrdId"], Decimal(query["sz"]) * contract)
            return {"code": "0", "data": [{"ordId": "1", "sCode": "0"}]}
        if path == "/api/v5/asset/transfer":
            assert (query["from"], query["to"]) == ("6", "18")
            self._transfer(query, query["amt"])
        market = {
            "instId": name,
            "instType": "SWAP",
            "uly": "ETH-USDT",
            "settleCcy": "USDT",
            "ctVal": str(contract),
            "ctType": "linear",
            "lotSz": "0.01",
            "tickSz": "0.01",
            "state": "live",
        }
        position = {
            "instId": name,
            "pos": str(self.size / contract),
            "posSide": "net",
            "mgnMode": "cross",
            "markPx": "2000",
            "avgPx": "2000",
            "notionalUsd": str(-self.size * MARK),
            "imr": "4000",
            "mmr": self._margin,
            "upl": "0",
            "lever": "25",
            "liqPx": self._liquidation,
        }
        filled = str(self.orders.get(query.get("clOrdId", ""), 0) / contract)
        data = {
            "/api/v5/public/instruments": market,
            "/api/v5/account/positions": position,
            "/api/v5/account/balance": {
                "adjEq": "",
                "details": [{"ccy": "USDT", "eq": str(self.equity)}],
            },
            "/api/v5/account/config": {"perm": "read_only,trade" + ",withdraw" * self.can_withdraw},
            "/api/v5/asset/balances": {
                "ccy": "USDT",
                "availBal": str(self.wallet),
                "bal": str(self.wallet),
            },
            "/api/v5/asset/transfer": {"transId": "1"},
            "/api/v5/trade/order": {
                "ordId": "1",
                "instId": name,
                "state": "filled",
                "accFillSz": filled,
            },
        }.get(path)
        return data and {"code": "0", "data": [data]}
