"""OKX's trading account in spot, futures, multi-currency and portfolio margin mode."""

import re
import uuid
from collections.abc import Mapping, Sequence
from dataclasses import replace
from decimal import Decimal
from functools import partial
from operator import itemgetter
from typing import Any

from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.common.text import printable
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
    Call,
    ExchangeApi,
    ExchangeClient,
    ExchangeRefusal,
    parsing,
)
from keeper.venues.exchanges.trading import OkxTrading
from keeper.venues.margin_account import ONE, ZERO, MarginAccount, MarginHolding, decimal_of
from keeper.venues.underlyings import is_pegged

SPOT_MODE, FUTURES_MODE, MULTI_CURRENCY_MODE, PORTFOLIO_MODE = "1", "2", "3", "4"
"""The values of `acctLv`. In the first two, each currency is a margin account of its own."""
LIQUIDATION_FEE = Decimal("0.0005")
"""OKX's margin ratio adds this fraction of a position's value to its `mmr`. It is the taker fee of
the lowest fee tier."""
NO_SUCH_MARKET, NOTHING_TO_CANCEL, NO_SUCH_ORDER = "51001", "51400", "51603"
_CANCEL, _PRECHECK = "privatePostTradeCancelOrder", "privatePostTradeOrderPrecheck"
_OWN_MARKETS = "privateGetAccountInstruments"
_UNUSED_ID = "flowkeeperPermissionTest"
"""The client order id of no order. The guard's own ids are hexadecimal."""
_PERMISSION_REFUSALS = "50120", "50123", "50124", "51024", "51155"
"""The key may not trade, or not this coin, or not in this market; the account is blocked; or its
region excludes the market."""
_REDUCE_ONLY_REFUSALS = "51000", "51010", "51205"
"""A wrong parameter, a request that the account's mode lacks, and reduce-only being unavailable."""
TOP_RANK = 5
_BOTS = "coins of trading bots or copy trading"
_FUNDING_WALLET, _TRADING_WALLET = "6", "18"
_SIZE = itemgetter("instId", "posSide", "pos")
_ANY_DOLLAR = "USD_UM"
"""Marks a linear contract that settles in the dollar stablecoin that the account has chosen."""
_LINEAR = re.compile(r"(?P<base>[^-]+)-(?P<settle>USDT|USDC|USD_UM)-(SWAP|(?P<expiry>\d{6}))")


def _error_of(answer: Mapping[str, Any]) -> tuple[str, str] | None:
    """The code of a refused order is in its own row."""
    if (code := str(answer.get("code", ""))) == "0":
        return None
    row = (answer.get("data") or [{}])[0]
    return str(row.get("sCode") or code), str(row.get("sMsg") or answer.get("msg"))


def _liquidation_fees(positions: Sequence[LinearPosition]) -> Decimal:
    return sum((abs(position.holding.value) for position in positions), ZERO) * LIQUIDATION_FEE


def _profit_change(
    balance: Mapping[str, Any], cross: Sequence[LinearPosition], others: Sequence[Any]
) -> Decimal:
    """Return what a currency's equity gains if its profit is taken at the positions' mark prices.

    The balance is of a later moment. `others` are positions whose profit is not known here.
    """
    if not balance.get("upl") or any(other.get("ccy") == balance["ccy"] for other in others):
        return ZERO
    profit = sum((held.profit for held in cross if held.market.settle == balance["ccy"]), ZERO)
    return profit - decimal_of(balance["upl"]) + number(balance.get("isoUpl"))


def _in_bots(balance: Mapping[str, Any]) -> Decimal:
    """Return the part of a currency's `eq` that trading bots and copy trading hold.

    OKX's API reference does not say whether `eq` includes the funds of copy trading. With such
    funds, only the cash balance and the cross positions' profit count as the account's own.
    """
    in_bots = number(balance.get("stgyEq"))
    if not any(number(balance.get(key)) for key in ("smtSyncEq", "spotCopyTradingEq")):
        return in_bots
    profit = number(balance.get("upl")) - number(balance.get("isoUpl"))
    own = decimal_of(balance["cashBal"]) + profit
    return max(in_bots, number(balance["eq"]) - number(balance.get("isoEq")) - own)


def _without_bots(coin: MarginHolding, balance: Mapping[str, Any]) -> MarginHolding:
    """Return collateral with the part that trading bots hold in its haircut.

    That part offsets no loss of a short. It stays in the size, because it still hedges the short.
    """
    if coin.size <= 0 or not (in_bots := _in_bots(balance)):
        return coin
    own = max(1 - in_bots / (number(balance["eq"]) - number(balance.get("isoEq"))), ZERO)
    return replace(coin, haircut=1 - (1 - coin.haircut) * own)


class Okx(base.Exchange):
    """The accounts of one API key at OKX."""

    api = ExchangeApi(
        "okx", "publicGetPublicTime", lambda answer: answer["data"][0]["ts"], _error_of,
        clock_errors={"50036", "50037", "50102", "50112"}, rate_errors={"50011", "50040", "50061"},
        uncertain_errors={"50001", "50004", "50013", "50026", "51054", "51149"},
        key_errors={"50100", "50101", "50105", "50110", "50111", "50113", "50119"},
        separate_limits=(_CANCEL, _PRECHECK, _OWN_MARKETS), deadline_header="expTime",
    )  # fmt: skip
    deposit_wallet = "funding"
    spot_id = "{}-USDT"

    def __init__(self, client: ExchangeClient) -> None:
        super().__init__(client)
        self.trading = OkxTrading(self)
        self._pooled = False
        """All currencies are margin for all positions."""
        self._portfolio = False

    async def _rows(self, method: str, **query: Any) -> list[Any]:
        return list((await self.client.call(method, query))["data"])

    async def rights(self) -> KeyRights:
        """Read the key's permissions. The permission to trade also covers transfers."""
        with parsing(self.venue):
            granted = (await self._rows("privateGetAccountConfig"))[0]["perm"].split(",")
        trades = "trade" in granted
        return KeyRights(trades, trades, trades, withdraw="withdraw" in granted)

    async def _read_mode(self) -> str:
        return str((await self._rows("privateGetAccountConfig"))[0]["acctLv"])

    async def _read_market(self, market: ExchangeMarket) -> ExchangeMarket:
        kind = "SPOT" if market.spot else "FUTURES" if market.expiry else "SWAP"
        rows = await self._rows("publicGetPublicInstruments", instType=kind, instId=market.id)
        (row,) = (row for row in rows if row["instId"] == market.id)
        # The band changes with the premium, so an order asks OKX to move its price into the band.
        return replace(
            market, contract=ONE if market.spot else decimal_of(row["ctVal"]),
            lot=decimal_of(row["lotSz"]), tick=decimal_of(row["tickSz"]),
            smallest=number(row.get("minSz")), largest=number(row.get("maxLmtSz")),
            halted="" if row["state"] == "live" else str(row["state"]),
            delisting_s=int(row.get("expTime") or 0) // 1000,
        )  # fmt: skip

    def _market_id(self, coin: str, currency: str, expiry: str) -> str:
        return f"{coin}-{currency}-{expiry or 'SWAP'}"

    async def _position(self, row: Mapping[str, Any], name: re.Match[str]) -> LinearPosition:
        side, mark = row["posSide"].replace("net", ""), decimal_of(row["markPx"])
        contracts = -abs(decimal_of(row["pos"])) if side == "short" else decimal_of(row["pos"])
        # A contract is a round number of coins, which the position's value shows.
        contract = Decimal(f"{abs(decimal_of(row['notionalUsd']) / mark / contracts):.1g}")
        settle = row["ccy"] if name["settle"] == _ANY_DOLLAR else name["settle"]
        unlisted = ExchangeMarket(
            row["instId"], name["base"], settle, contract, expiry=name["expiry"] or ""
        )
        market = await self.market(unlisted)
        fee = abs(contracts) * market.contract * mark * LIQUIDATION_FEE
        holding = base.perp_holding(
            market, contracts, mark, margin=number(row["mmr"]) + fee,
            liquidation=number(row["liqPx"]) or None, side=side,
        )  # fmt: skip
        if row.get("fundingFee"):
            holding = replace(holding, accrued=decimal_of(row["fundingFee"]))
        self.ranks[market.symbol, side] = number(row.get("adl")) / TOP_RANK
        profit = number(row["upl"])
        equity = decimal_of(row["margin"]) + profit if row["mgnMode"] == "isolated" else None
        return LinearPosition(market, holding, profit, equity)

    async def _listed(self) -> list[Any]:
        return [row for row in await self._rows("privateGetAccountPositions") if number(row["pos"])]

    async def _read(self) -> list[MarginAccount]:
        mode = await self.kept("mode", base.MODE_S, self._read_mode)
        if mode not in (SPOT_MODE, FUTURES_MODE, MULTI_CURRENCY_MODE, PORTFOLIO_MODE):
            raise self.unsupported(f"acctLv {mode}")
        rows = await self._listed()
        (totals,) = await self._rows("privateGetAccountBalance")
        self._pooled = bool(totals.get("adjEq")) and mode != SPOT_MODE
        self._portfolio = mode == PORTFOLIO_MODE
        self._check_complete(rows, totals)
        balances = {row["ccy"]: row for row in totals["details"]}
        names = [(row, self._linear_name(row, balances)) for row in rows]
        positions = [await self._position(row, name) for row, name in names if name]
        others = [row for row, name in names if not name]
        cross = [position for position in positions if position.equity is None]
        accounts, coins = self.isolated_accounts(positions), self._coins(balances, mode)
        self._usdt_price = base.usdt_price(coins)
        unmodelled = [row for row in others if row["mgnMode"] != "isolated"]
        changes = {name: _profit_change(row, cross, unmodelled) for name, row in balances.items()}
        change = sum(map(abs, changes.values()), ZERO)
        if not await base.is_price_move(change, cross, rows, self._listed, _SIZE):
            changes = {}
        if self._pooled:
            collateral = [coin for coin in coins if coin.haircut < 1]
            equity = decimal_of(totals["adjEq"]) + sum(
                changes.get(coin.symbol, ZERO) * coin.price for coin in collateral
            )
            holdings = [held.holding for held in cross] + [
                _without_bots(coin, balances.get(coin.symbol, {}))
                for coin in collateral
                if coin.underlying
            ]
            accounts.append(
                self.cross_account(
                    base.CROSS, holdings, equity, number(totals["mmr"]) + _liquidation_fees(cross),
                    number(balances.get("USDT", {}).get("availBal")),
                    others=[row["instId"] for row in unmodelled], portfolio=self._portfolio,
                )
            )  # fmt: skip
            coins = [replace(coin, haircut=ZERO) for coin in coins if coin.haircut == 1]
        else:
            currencies = dict.fromkeys(("USDT", *(held.market.settle for held in positions)))
            accounts += [
                self._currency_account(name, cross, unmodelled, balances, changes.get(name, ZERO))
                for name in currencies
            ]
            coins = [coin for coin in coins if coin.symbol not in currencies]
        accounts += [
            MarginAccount(
                self.venue, name, (), ZERO, unsupported=f"{name} is not a linear contract"
            )
            for name in dict.fromkeys(printable(row["instId"]) for row in others)
        ]
        clauses = {
            name: base.OTHER_PROFIT for name, row in balances.items() if number(row.get("upl"))
        }
        clauses |= {name: _BOTS for name, row in balances.items() if _in_bots(row)}
        accounts.append(self.spot_account(coins))
        accounts = [base.with_coin_caveats(account, clauses) for account in accounts]
        return base.checked_against(balances, accounts)

    def _linear_name(
        self, row: Mapping[str, Any], balances: Mapping[str, Any]
    ) -> re.Match[str] | None:
        """Parse the name of a linear position, if the balance that is its margin is known."""
        name, currency = _LINEAR.fullmatch(row["instId"]), row.get("ccy")
        known = currency and (self._pooled or currency in balances)
        return name if name and (known or name["settle"] != _ANY_DOLLAR) else None

    def _check_complete(self, rows: Sequence[Any], totals: Any) -> None:
        """Refuse a list of positions that cannot explain the balance's margin or profit."""
        details, modes = totals["details"], {row["mgnMode"] for row in rows}
        if not rows and any(number(row.get("upl")) for row in details):
            raise self.contradiction()
        if any(
            number(row.get(key))
            for row in (totals, *details)
            for key in ("liab", "ordFroz", "ordFrozen")
        ):
            return  # loans and open orders have margin too, but no profit
        for mode, key in (("cross", "mmr"), ("isolated", "isoEq")):
            if mode not in modes and any(number(row.get(key)) for row in (totals, *details)):
                raise self.contradiction()

    def _coins(self, balances: Mapping[str, Any], mode: str) -> list[MarginHolding]:
        coins = []
        for name, row in balances.items():
            total = number(row["eq"])
            if size := total - number(row.get("isoEq")):
                value = number(row.get("eqUsd")) or (total if is_pegged(name) else ZERO)
                disabled = mode == MULTI_CURRENCY_MODE and row.get("collateralEnabled") is False
                counted = ZERO if disabled else number(row.get("disEq", value))
                haircut = 1 - counted / value if value else ONE
                price = value / total if total else ZERO
                coins.append(base.coin_holding(name, size, price, haircut * self._pooled))
        return coins

    def _currency_account(
        self,
        currency: str,
        cross: Sequence[LinearPosition],
        others: Sequence[Any],
        balances: Mapping[str, Any],
        profit_change: Decimal,
    ) -> MarginAccount:
        own = [position for position in cross if position.market.settle == currency]
        row = balances[currency] if own else balances.get(currency, {})
        names = [other["instId"] for other in others if other.get("ccy") == currency]
        # `eq` includes the funds of isolated positions and of trading bots, which are no margin.
        separate = number(row.get("isoEq")) + _in_bots(row)
        equity = number(row.get("eq")) - separate + profit_change
        return self.cross_account(
            base.cross_name(currency), [position.holding for position in own], equity,
            number(row.get("mmr")) + _liquidation_fees(own), number(row.get("availBal")),
            others=names,
        )  # fmt: skip

    async def deposits(self) -> Mapping[str, Decimal]:
        """Read the funding wallet."""
        with parsing(self.venue):
            rows = await self._rows("privateGetAssetBalances")
            return {row["ccy"]: number(row["availBal"]) for row in rows}

    async def filled(self, market: str, client_id: str, *, spot: bool) -> Decimal | None:
        """Return the contracts that an order has filled; None while it is unknown or open."""
        try:
            with parsing(self.venue):
                (row,) = await self._rows("privateGetTradeOrder", instId=market, clOrdId=client_id)
                is_open = row["state"] in ("live", "partially_filled")
                return None if is_open else number(row["accFillSz"])
        except ExchangeRefusal as refusal:
            if refusal.code == NO_SUCH_ORDER:
                return None
            raise

    def order(self, order: ExchangeOrder) -> Call:
        """Return the request that places an order."""
        kind: dict[str, Any] = {"tdMode": "cross" if self._pooled else "cash"}
        if not order.market.spot:
            # In hedge mode, naming the position's side makes an order reduce-only.
            kind = {"posSide": order.side} if order.side else {"reduceOnly": True}
            kind["tdMode"] = "isolated" if order.isolated else "cross"
        return "privatePostTradeOrder", kind | {
            "instId": order.market.id, "side": "buy" if order.buy else "sell", "ordType": "ioc",
            "sz": plain(order.contracts), "px": plain(order.price), "pxAmendType": "1",
            "clOrdId": order.client_id,
        }  # fmt: skip

    def order_tests(self, order: ExchangeOrder) -> Mapping[str, OrderTest]:
        """Return the test of the key, and of a spot market's region or the reduce-only flag."""
        tests = {"key": partial(self._test_key, order.market.id)}
        if order.market.spot:  # a position shows that the account could trade its market
            tests["region"] = partial(self._test_region, order.market.id)
        elif self._portfolio:
            tests["reduce-only"] = partial(self._test_reduce_only, order)
        return tests

    async def _test_key(self, market: str) -> str:
        """Cancel an order that does not exist, because no answer lists a key's coins or markets."""
        try:
            await self.client.call(_CANCEL, {"instId": market, "clOrdId": _UNUSED_ID})
        except ExchangeRefusal as refusal:
            if refusal.code in _PERMISSION_REFUSALS:
                return f"the API key may not trade {market}: {refusal.detail}"
            if refusal.code == NOTHING_TO_CANCEL:
                return ""
            raise
        raise RemoteFault(self.venue, Reason.MALFORMED, "a missing order was cancelled")

    async def _test_region(self, market: str) -> str:
        """Look for a spot market in the account's own list, which lacks restricted ones."""
        try:
            with parsing(self.venue):
                rows = await self._rows(_OWN_MARKETS, instType="SPOT", instId=market)
                if any(row["instId"] == market for row in rows):
                    return ""
        except ExchangeRefusal as refusal:
            if refusal.code != NO_SUCH_MARKET:
                raise
        return f"OKX does not offer {market} to this account; its region may exclude that market"

    async def _test_reduce_only(self, order: ExchangeOrder) -> str:
        """Send a precheck, because OKX documents no reduce-only order under portfolio margin.

        A precheck cannot move its price into the band, so it is a market order of the least size.
        An account that is short of margin may refuse that, but take an IOC order that lowers its
        risk (errors 51008 and 51037).
        """
        unused = "px", "pxAmendType", "clOrdId"
        fields = {key: value for key, value in self.order(order)[1].items() if key not in unused}
        size = plain(max(order.market.smallest, order.market.lot))
        call = _PRECHECK, fields | {"ordType": "market", "sz": size}
        return await self.send_test_order(call, lambda code: code in _REDUCE_ONLY_REFUSALS)

    def transfer(self, currency: str, amount: str, *, to_margin: bool) -> Call:
        """Return the request that moves funds between the funding and the trading wallet."""
        wallets = _FUNDING_WALLET, _TRADING_WALLET
        origin, destination = wallets if to_margin else reversed(wallets)
        fields = {"ccy": currency, "amt": amount, "from": origin, "to": destination, "type": "0"}
        return "privatePostAssetTransfer", fields | {"clientId": uuid.uuid4().hex}

    def add_margin(self, holding: MarginHolding, amount: str) -> Call:
        """Return the request that adds margin to an isolated position."""
        return "privatePostAccountPositionMarginBalance", {
            "instId": self.markets[holding.symbol].id, "posSide": holding.side or "net",
            "type": "add", "amt": amount,
        }  # fmt: skip

    def withdrawal(self, amount: str, address: str) -> Call:
        """Return the request that sends USDC from the funding wallet over Arbitrum One."""
        return "privatePostAssetWithdrawal", {
            "ccy": "USDC", "chain": "USDC-Arbitrum One", "toAddr": address, "amt": amount,
            "dest": "4",
        }  # fmt: skip

    async def _with_funding(self, holding: MarginHolding, market: ExchangeMarket) -> MarginHolding:
        (row,) = await self._rows("publicGetPublicFundingRate", instId=market.id)
        hours = Decimal(int(row["nextFundingTime"]) - int(row["fundingTime"])) / 3_600_000
        rate = decimal_of(row["fundingRate"]) * base.HOURS_A_YEAR / hours
        return replace(holding, yearly_rate=-rate)
