"""Read accounts of linear perpetuals on Binance, Bybit and OKX, with the optional package ccxt.

ccxt unifies positions and orders. The equity of a cross-margin account and a key's permissions come
from each exchange's raw answers. ccxt gets API keys only and never a wallet key, because it signs
fee approvals with one by itself. Its synchronous client runs in a thread, one call at a time.
"""

import importlib
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from decimal import Decimal
from functools import partial
from typing import Any
from urllib.parse import urlsplit

import trio

from keeper.common.errors import ConfigError, RemoteFault
from keeper.common.reasons import Reason
from keeper.common.text import printable
from keeper.venues.margin_account import ONE, ZERO, MarginAccount, MarginHolding, decimal_of
from keeper.venues.underlyings import underlying_of

CROSS = "cross"
TIMEOUT_MS = 8_000


@dataclass(frozen=True, slots=True)
class ExchangeKind:
    """ccxt's names at one exchange: its class, the wallet for deposits, and the one for margin.

    `adds_isolated_margin` is whether ccxt can add margin to an isolated position there.
    """

    client: str
    funding: str
    trading: str
    adds_isolated_margin: bool


EXCHANGE_KINDS = {
    "binance": ExchangeKind("binanceusdm", "spot", "linear", True),
    "bybit": ExchangeKind("bybit", "funding", "unified", False),
    "okx": ExchangeKind("okx", "funding", "trading", True),
}


class ExchangeRefusal(RemoteFault):
    """The exchange answered and did not carry out the request."""


class ExchangeClient:
    """One API key at one exchange.

    Args:
        venue: the name that accounts and errors get.
        kind: a key of `EXCHANGE_KINDS`.
        key: `api_key`, `secret`, and for OKX `password`.
        url: replaces scheme and host of all of the exchange's URLs.
        withdraws: whether it will be asked to withdraw.

    Raises:
        ConfigError: ccxt is not installed.
    """

    def __init__(
        self,
        venue: str,
        kind: str,
        key: Mapping[str, str],
        url: str = "",
        *,
        withdraws: bool = False,
    ) -> None:
        try:
            self._ccxt = importlib.import_module("ccxt")
        except ImportError as error:
            remedy = 'pip install "flowkeeper[exchanges]"'
            raise ConfigError(f"{kind} needs the package ccxt", remedy=remedy) from error
        self.venue, self.kind = venue, kind
        options = {"defaultType": "swap", "defaultSubType": "linear"}
        markets = {"types": ["swap" if kind == "okx" else "linear"]}
        self.api = getattr(self._ccxt, EXCHANGE_KINDS[kind].client)(
            {
                "apiKey": key["api_key"],
                "secret": key["secret"],
                "password": key.get("password", ""),
                "timeout": TIMEOUT_MS,
                "options": options | {"fetchMarkets": markets},
            }
        )
        # Only withdrawals need the list of currencies, and a trade-only key may not read it.
        self.api.has["fetchCurrencies"] = withdraws
        if url:
            self.api.urls["api"] = {
                name: url.rstrip("/") + urlsplit(old).path
                for name, old in self.api.urls["api"].items()
            }
        self._one_at_a_time = trio.Lock()

    async def call(self, method: str, *arguments: object) -> Any:
        """Call a method of ccxt.

        Raises:
            ExchangeRefusal: the exchange refused it.
            RemoteFault: there is no usable answer, so it may or may not have taken effect.
        """
        ccxt = self._ccxt
        try:
            async with self._one_at_a_time:
                return await trio.to_thread.run_sync(partial(getattr(self.api, method), *arguments))
        except ccxt.BaseError as error:
            # The text of a network error contains the signed URL.
            refused = isinstance(error, ccxt.ExchangeError)
            detail = printable(str(error).partition("?")[0][:200])
            fault = ExchangeRefusal if refused else RemoteFault
            raise fault(
                self.venue, Reason.ENDPOINT_DOWN, f"{type(error).__name__}: {detail}"
            ) from None

    async def can_withdraw(self) -> bool:
        """Return whether the key has the permission to withdraw."""
        if self.kind == "binance":
            response = await self.call("sapiGetAccountApiRestrictions")
            return str(response["enableWithdrawals"]).lower() != "false"
        if self.kind == "bybit":
            response = await self.call("privateGetV5UserQueryApi")
            return "Withdraw" in response["result"]["permissions"].get("Wallet", ())
        return "withdraw" in (await self.call("privateGetAccountConfig"))["data"][0]["perm"]

    async def funding_wallet(self) -> Mapping[str, Any]:
        """Return by currency the free balance of the wallet that receives deposits."""
        # Without a subtype, ccxt's futures client at Binance returns the futures balance.
        subtype = {"subType": "spot"} if self.kind == "binance" else {}
        balance = await self.call(
            "fetch_balance", {"type": EXCHANGE_KINDS[self.kind].funding, **subtype}
        )
        free: Mapping[str, Any] = balance["free"]
        return free

    async def accounts(self) -> list[MarginAccount]:
        """Return the cross accounts and the isolated positions.

        Raises:
            RemoteFault: the exchange cannot be read.
        """
        try:
            positions = await self.call("fetch_positions")
            if self.kind == "bybit":  # it lists one settlement currency at a time, USDT by default
                positions += await self.call("fetch_positions", None, {"settleCoin": "USDC"})
            balance = await self.call("fetch_balance")
            return accounts_of(self.venue, self.kind, positions, balance["info"], self.api.markets)
        except (LookupError, TypeError, ValueError, ArithmeticError) as error:
            detail = f"an answer has an unknown format ({type(error).__name__}: {str(error)[:80]})"
            raise RemoteFault(self.venue, Reason.MALFORMED, detail) from error


def settlement_currency(account: MarginAccount) -> str:
    """Return the currency of an account's margin: USDT for ETH/USDT:USDT."""
    return _currency_of(account.holdings[0].symbol if account.holdings else "")


def _currency_of(symbol: str) -> str:
    return symbol.partition(":")[2].partition("-")[0] or "USDT"


def _holding(position: Mapping[str, Any], market: Mapping[str, Any]) -> MarginHolding:
    underlying, multiple = underlying_of(market["base"])  # 1000PEPE is (PEPE, 1000)
    unit = decimal_of(market["contractSize"] or 1) * multiple
    size = decimal_of(position["contracts"]) * unit * (ONE if position["side"] == "long" else -ONE)
    price = decimal_of(position["markPrice"]) / multiple
    # The exchange's maintenance margin includes its tier's deduction, which the rate leaves out.
    margin, notional = decimal_of(position["maintenanceMargin"] or 0), abs(size) * price
    rate = max(decimal_of(position["maintenanceMarginPercentage"] or 0), margin / notional)
    liquidation_price = position["liquidationPrice"]
    # A tier is (rate, deduction), `reported` is the exchange's liquidation price, and `lot` is the
    # step of an order's size.
    return MarginHolding(
        position["symbol"], underlying, size, price, tiers=((rate, notional * rate - margin),),
        reported=decimal_of(liquidation_price) / multiple if liquidation_price else None,
        lot=decimal_of(market["precision"]["amount"]) * unit,
    )  # fmt: skip


def _cross_account(kind: str, info: Any, currency: str) -> tuple[str, Decimal, Decimal]:
    """Return (name, equity, withdrawable) of the cross account that settles in a currency."""
    name = CROSS if currency == "USDT" else f"{currency}:{CROSS}"
    row: Mapping[str, Any]
    if kind == "bybit":
        row = info["result"]["list"][0]
        equity, free = row["totalMarginBalance"] or 0, row["totalAvailableBalance"] or 0
        return CROSS, decimal_of(equity), decimal_of(free)
    if kind == "okx":
        total = info["data"][0]
        row = next((entry for entry in total["details"] if entry["ccy"] == currency), {})
        free = decimal_of(row.get("availBal") or 0)
        if total.get("adjEq"):  # only the multi-currency modes have it
            return CROSS, decimal_of(total["adjEq"]), free
        return name, decimal_of(row.get("eq") or 0) - decimal_of(row.get("isoEq") or 0), free
    row = next((entry for entry in info["assets"] if entry["asset"] == currency), {})
    equity = decimal_of(row.get("crossWalletBalance", 0)) + decimal_of(row.get("crossUnPnl", 0))
    return name, equity, decimal_of(row.get("maxWithdrawAmount", 0))


def accounts_of(
    venue: str,
    kind: str,
    positions: Sequence[Mapping[str, Any]],
    info: Any,
    markets: Mapping[str, Any],
) -> list[MarginAccount]:
    """Build the accounts from ccxt's positions and the raw answer about the balance.

    A position that is not a linear contract becomes an empty, unsupported account.
    """
    accounts, unsupported = [], ""
    unmodelled: dict[str, str] = {}  # by cross account, why its margin cannot be computed
    cross_holdings: dict[tuple[str, Decimal, Decimal], list[MarginHolding]] = defaultdict(list)
    cross_holdings[_cross_account(kind, info, "USDT")] = []
    for position in positions:
        if not position["contracts"]:
            continue
        symbol = position["symbol"]
        market = markets.get(symbol)  # only linear markets are loaded
        if not market or not market["linear"] or not (market["swap"] or market["future"]):
            reason = f"{symbol} is not a linear contract; close it or move it to a sub-account"
            accounts.append(MarginAccount(venue, symbol, (), ZERO, unsupported=reason))
            if position["marginMode"] != "isolated":
                unmodelled[_cross_account(kind, info, _currency_of(symbol))[0]] = reason
            continue
        if position.get("hedged"):
            unsupported = "the account is in hedge mode; the guard needs one-way mode"
        holding = _holding(position, market)
        if position["marginMode"] != "isolated":
            cross_holdings[_cross_account(kind, info, market["settle"])].append(holding)
            continue
        equity = decimal_of(position["collateral"])
        accounts.append(
            MarginAccount(
                venue, market["id"], (holding,), equity, unsupported=unsupported, isolated=True
            )
        )
    for (name, equity, free), holdings in cross_holdings.items():
        other_margin = ZERO  # maintenance margin beyond that of the holdings
        if kind == "bybit" and holdings:
            total = info["result"]["list"][0]["totalMaintenanceMargin"]
            if not total:
                raise ValueError("Bybit's isolated margin mode is not supported")
            other_margin = max(
                decimal_of(total) - sum(holding.margin()[0] for holding in holdings), ZERO
            )
        reason = unmodelled.get(name, unsupported)
        accounts.append(
            MarginAccount(
                venue, name, tuple(holdings), equity, other_margin, free, unsupported=reason
            )
        )
    # Where our liquidation price differs from the exchange's, `reconciled` follows the exchange.
    return [account.reconciled() for account in accounts]
