"""Turn the text of the page's forms into planned intents. Every payment goes to the owner."""

import re
from dataclasses import replace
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
from keeper.flows.client import Client, RefusedError, TraderIntent, perps, vault
from keeper.flows.client.account import read_venue
from keeper.flows.client.account_plans import AccountPlanner
from keeper.flows.client.cash_out import kept_for_losses
from keeper.flows.client.closing import liquidation_warning
from keeper.flows.client.preview import OrderPreview, preview_order, withdrawal_effect
from keeper.flows.client.statement import read_statement

Planned = tuple[TraderIntent, OrderPreview | None]
OPENING_SLIPPAGE_PPM = 20_000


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


def _plain(amount: int, decimals: int) -> str:
    return format_units(amount, decimals).replace(",", "")


def _exact(text: str, decimals: int, field: str) -> str | None:
    """Return an optional field as the client reads it."""
    return _plain(read_number(text, decimals, field), decimals) if text.strip() else None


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
    return AccountPlanner(client.connection, check=True)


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
    slippage: str = ""

    def plan(self, client: Client) -> Planned:
        connection = client.connection
        market = perps.read_market(connection, connection.chain(self.chain), self.market)
        position = connection.account, symbol(market.name)
        ((held, *_),) = read_venue(connection, market.chain, "position", *position)
        plan = self._close if self.side == "close" else self._open
        return plan(client, market, held)

    def _slippage_ppm(self, *, close: bool) -> int | None:
        """Return the limit. A close has none by default, because it must succeed in a crash."""
        if not self.slippage.strip():
            return None if close else OPENING_SLIPPAGE_PPM
        return min(PPM - 1, _percent_ppm(self.slippage, "Slippage"))

    def _open(self, client: Client, market: perps.Market, held: int) -> Planned:
        sign, planner = 1 if self.side == "long" else -1, _planner(client)
        if held * sign < 0:
            raise RefusedError("the account has the opposite position", remedy="close it first")
        size = self._opening_size(client, market)
        intent = planner.trade(market, sign * size, self._slippage_ppm(close=False), close=False)
        text = _plain(size, market.decimals)
        order = client.preview(market.name, text, chain=self.chain, short=sign < 0)
        if order.missing_collateral_uusd and planner.check:
            raise RefusedError(
                f"this order needs about {dollars(order.missing_collateral_uusd)} more collateral",
                remedy="deposit on any chain, or order less",
            )
        return intent, order

    def _close(self, client: Client, market: perps.Market, held: int) -> Planned:
        if not held:
            raise RefusedError(f"the account has no position in {market.name} at this venue")
        connection, size = client.connection, _amount(self.size, market.decimals, abs(held), "Size")
        if size > abs(held):
            whole = format_units(abs(held), market.decimals)
            raise RefusedError(f"the position's size is only {whole}")
        try:
            planner = _planner(client)
            warning = liquidation_warning(
                connection, read_statement(connection, with_requests=False), [(market, size)]
            )
            order = preview_order(connection, market, size, close=True)
        except UnreachableError as error:  # another chain's outage must not prevent a close
            others = frozenset(chain.id for chain in connection.chains) - {market.chain.id}
            planner, order = AccountPlanner(replace(connection, skipped=others), check=False), None
            warning = f"THE HEALTH AFTERWARDS IS UNKNOWN, and falls if this is a hedge: {error}"
        if warning and planner.check:
            raise RefusedError(warning, remedy="deposit, or close each side in turn in small parts")
        planner.warn(warning)
        change = -size if held > 0 else size
        return planner.trade(market, change, self._slippage_ppm(close=True), close=True), order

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
        connection, whole = client.connection, 0
        token = connection.token(chain := connection.chain(self.chain), self.token)
        if "%" in self.amount:
            balance = vault.largest_balance(connection, chain, token)[0]
            if self.source == "wallet" or not balance:
                raise ConfigError("a transfer between chains needs an amount, not a percentage")
            whole = balance - kept_for_losses(connection, chain, token, balance)
        text = without_dollar_sign(self.amount, self.token)
        amount = _plain(_amount(text, token.decimals, whole, "Amount"), token.decimals)
        plan = client.plan_withdrawal if self.source == "account" else client.plan_delivery
        intent = plan(
            amount, self.token, chain=self.chain, within=self.within, via="best", trust=self.trust
        )
        intent.goal = intent.goal.replace(client.address, "your wallet")
        if self.source == "account":
            intent.notes += withdrawal_effect(connection, intent.steps)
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
            intent.warn(
                "NOT AUTOMATIC: you must confirm each action in your wallet, with this page open"
            )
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
