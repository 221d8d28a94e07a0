"""Turn the text of the page's forms into planned intents. Every payment goes to the owner."""

import re
from typing import Literal

import msgspec

from keeper.common.amounts import (
    dollars,
    format_units,
    may_have_decimal_comma,
    may_have_thousands_point,
    parse_units,
    without_dollar_sign,
)
from keeper.common.errors import ConfigError, UnreachableError
from keeper.common.units import PPM, PRICE_DECIMALS, QUOTE_DECIMALS, symbol
from keeper.flows.client import Client, RefusedError, TraderIntent, perps
from keeper.flows.client.account import read_venue
from keeper.flows.client.account_plans import AccountPlanner
from keeper.flows.client.preview import OrderPreview

Planned = tuple[TraderIntent, OrderPreview | None]


def read_number(text: str, decimals: int, field: str) -> int:
    """Return a positive number in 10**-decimals.

    Raises:
        ConfigError: it is none, or its point or comma has another meaning in other countries.
    """
    text = text.strip()
    if may_have_thousands_point(text.replace(",", ".")):
        whole, fraction = re.split("[.,]", text)
        small = f"{whole}.{fraction}".rstrip("0").rstrip(".")
        unambiguous = f"{small}0" if may_have_thousands_point(small) else small
        raise ConfigError(
            f"{text} can mean {whole}{fraction} or {small}",
            where=field,
            remedy=f"write {whole}{fraction} or {unambiguous}",
        )
    try:
        pointed = text.replace(",", ".") if may_have_decimal_comma(text) else text
        return parse_units(pointed, decimals, field)
    except ConfigError as error:
        raise ConfigError(f"cannot read {text!r:.40}", where=field, remedy=error.remedy) from None


def _exact(text: str, decimals: int, field: str) -> str | None:
    """Return an optional field as the client reads it."""
    if not text.strip():
        return None
    return format_units(read_number(text, decimals, field), decimals).replace(",", "")


def _percent_ppm(text: str, field: str) -> int:
    part = read_number(text.strip().removesuffix("%"), 4, field)
    if part > PPM:
        raise ConfigError(f"{text.strip()} is above 100%", where=field)
    return part


def _amount(text: str, decimals: int, whole: int, field: str) -> int:
    """Return a number, or a percentage of `whole`."""
    if "%" not in text:
        return read_number(text, decimals, field)
    if (part := whole * _percent_ppm(text, field) // PPM) <= 0:
        raise ConfigError(f"{text.strip()} of what is available is nothing", where=field)
    return part


def _planner(client: Client) -> AccountPlanner:
    return AccountPlanner(client.connection, check=not client.connection.spec.has_bitcoin_chain)


class _Form(msgspec.Struct, tag_field="form", forbid_unknown_fields=True):
    """The fields of one form, as the trader typed them."""


class _DepositForm(_Form, tag="deposit"):
    amount: str
    token: str
    chain: str

    def plan(self, client: Client) -> Planned:
        chain = client.connection.chain(self.chain)
        token = client.connection.token(chain, self.token)
        held = client.connection.token_balance(chain.id, token)
        text = without_dollar_sign(self.amount, self.token)
        amount = _amount(text, token.decimals, held, "Amount")
        return _planner(client).deposit(chain, token, amount), None


class _OrderForm(_Form, tag="trade"):
    market: str
    chain: str
    side: Literal["long", "short", "close"]
    size: str
    slippage: str = "2"

    def plan(self, client: Client) -> Planned:
        connection, close = client.connection, self.side == "close"
        market = perps.read_market(connection, connection.chain(self.chain), self.market)
        slippage_ppm = min(PPM - 1, _percent_ppm(self.slippage, "Slippage"))
        change = self._change(client, market)
        intent = _planner(client).trade(market, change, slippage_ppm, close=close)
        size = format_units(abs(change), market.decimals).replace(",", "")
        try:
            order = client.preview(
                market.name, size, chain=self.chain, short=self.side == "short", close=close
            )
        except UnreachableError as error:
            if not close:  # another chain's outage must not prevent a close
                raise
            intent.notes.append(f"the health after this close is unknown: {error}")
            return intent, None
        if order.missing_collateral_uusd and not connection.spec.has_bitcoin_chain:
            raise RefusedError(
                f"this order needs about {dollars(order.missing_collateral_uusd)} more collateral",
                remedy="deposit on any chain, or order less",
            )
        return intent, order

    def _change(self, client: Client, market: perps.Market) -> int:
        """Return the signed change of the position."""
        position = client.connection.account, symbol(market.name)
        ((held, *_),) = read_venue(client.connection, market.chain, "position", *position)
        if self.side == "close":
            if not held:
                raise RefusedError(f"the account has no position in {market.name} at this venue")
            size = _amount(self.size, market.decimals, abs(held), "Size")
            if size > abs(held):
                whole = format_units(abs(held), market.decimals)
                raise RefusedError(f"the position's size is only {whole}")
            return -size if held > 0 else size
        sign = 1 if self.side == "long" else -1
        if held * sign < 0:
            raise RefusedError("the account has the opposite position", remedy="close it first")
        return sign * self._opening_size(client, market)

    def _opening_size(self, client: Client, market: perps.Market) -> int:
        """Return the size of `0.5`, of `$1500`, or of `2x`, which is twice the equity."""
        text = self.size.strip()
        if text.startswith("$"):
            value = read_number(text[1:], QUOTE_DECIMALS, "Size")
        elif text.endswith(("x", "×")):
            value = (client.show().equity_uusd or 0) * read_number(text[:-1], 6, "Size") // PPM
        else:
            return read_number(text, market.decimals, "Size")
        if market.price_e8 <= 0:
            raise RefusedError(f"{market.name} has no price")
        size: int = value * 10 ** (market.decimals + 2) // market.price_e8
        if size <= 0:
            raise RefusedError(f"{text} buys nothing", remedy="deposit first, or order more")
        step: int = 10 ** max(0, len(str(size)) - 4)  # four significant digits
        return size - size % step


class _TransferForm(_Form, tag="withdraw"):
    amount: str
    token: str
    chain: str
    within: str = "1h"
    trust: str = ""
    source: Literal["account", "wallet"] = "account"

    def plan(self, client: Client) -> Planned:
        decimals = client.connection.token(client.connection.chain(self.chain), self.token).decimals
        amount = _exact(without_dollar_sign(self.amount, self.token), decimals, "Amount") or ""
        plan = client.plan_withdrawal if self.source == "account" else client.plan_delivery
        intent = plan(
            amount, self.token, chain=self.chain, within=self.within, via="best", trust=self.trust
        )
        intent.goal = intent.goal.replace(client.address, "your wallet")
        return intent, None


class _ProtectionForm(_Form, tag="protect"):
    market: str = ""
    stop: str = ""
    take: str = ""
    health: str = ""
    budget: str = ""
    reduce: str = ""
    duration: str = "1d"

    def plan(self, client: Client) -> Planned:
        health = _exact(self.health, 6, "Health")
        stop = _exact(without_dollar_sign(self.stop), PRICE_DECIMALS, "Stop loss")
        take = _exact(without_dollar_sign(self.take), PRICE_DECIMALS, "Take profit")
        budget = _exact(without_dollar_sign(self.budget), QUOTE_DECIMALS, "Deposit up to")
        if health and not (budget or self.reduce):
            raise ConfigError("allow deposits, reductions or both, so that the health can be kept")
        if budget and not health:
            raise ConfigError("enter the health below which the deposits begin")
        intent = client.plan_protection(
            health,
            budget=budget or 0,
            reduce=bool(health and self.reduce),
            duration=self.duration,
            stop=stop,
            take=take,
            market=self.market if stop or take else "",
        )
        if client.connection.wallet:
            intent.notes.append("each action waits until you confirm it in your wallet")
        return intent, None


class _PoolForm(_Form, tag="lend"):
    amount: str
    chain: str
    side: Literal["lend", "leave"] = "lend"

    def plan(self, client: Client) -> Planned:
        chain = client.connection.chain(self.chain)
        if self.side == "leave":
            if "%" not in self.amount:
                raise ConfigError("write the part of your share, such as 50%", where="Amount")
            return _planner(client).leave(chain, _percent_ppm(self.amount, "Amount")), None
        free = client.show().free_collateral_uusd if "%" in self.amount else 0
        amount = _amount(without_dollar_sign(self.amount), QUOTE_DECIMALS, free or 0, "Amount")
        return _planner(client).lend(chain, amount), None


AnyForm = _DepositForm | _OrderForm | _TransferForm | _ProtectionForm | _PoolForm
