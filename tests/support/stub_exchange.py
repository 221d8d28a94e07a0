"""Positions in the unified format of ccxt, and a client that serves them without ccxt."""

from types import SimpleNamespace
from typing import Any

from keeper.venues.exchanges import accounts_of
from keeper.venues.margin_account import MarginAccount

ETH, PEPE = "ETH/USDT:USDT", "1000PEPE/USDC:USDC"
_LINEAR = {"linear": True, "swap": True, "future": False, "contractSize": 1}
MARKETS: dict[str, Any] = {
    ETH: _LINEAR
    | {"id": "ETHUSDT", "base": "ETH", "settle": "USDT", "precision": {"amount": 0.01}},
    PEPE: _LINEAR | {"id": "P", "base": "1000PEPE", "settle": "USDC", "precision": {"amount": 1}},
}
BALANCE = {
    "assets": [
        {"asset": "USDT", "crossWalletBalance": 2_500, "crossUnPnl": -500, "maxWithdrawAmount": 900}
    ]
}
"""The raw answer of Binance: an equity of $2,000."""


def position(**changes: Any) -> dict[str, Any]:
    """Return a cross short of 10 ETH at $2,000 with a maintenance rate of 1 %."""
    return {
        "symbol": ETH, "contracts": 10, "side": "short", "markPrice": 2_000, "marginMode": "cross",
        "maintenanceMargin": 200, "maintenanceMarginPercentage": 0.01, "liquidationPrice": None,
        "collateral": 700,
    } | changes  # fmt: skip


class StubClient:
    """An `ExchangeClient` of Binance that records the calls of actions."""

    def __init__(self) -> None:
        self.api = SimpleNamespace(markets=MARKETS)
        self.positions = [position()]
        self.wallet: dict[str, Any] = {"USDT": 1_234.5, "USDC": None}
        self.permission: bool | Exception = False
        self.calls: list[tuple[object, ...]] = []

    async def can_withdraw(self) -> bool:
        """Return the key's permission, or raise it."""
        if isinstance(self.permission, Exception):
            raise self.permission
        return self.permission

    async def funding_wallet(self) -> dict[str, Any]:
        """Return the free balances."""
        return self.wallet

    async def accounts(self) -> list[MarginAccount]:
        """Return the accounts of the positions."""
        return accounts_of("binance", "binance", self.positions, BALANCE, MARKETS)

    async def call(self, method: str, *arguments: object) -> None:
        """Record a call."""
        self.calls.append((method, *arguments))
