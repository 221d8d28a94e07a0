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
from keeper.common.units import PPM, PRICE_DECIMALS, QUOTE_DECIMALS
from keeper.trader import Client, RefusedError, TraderIntent
from keeper.trader.account.arguments import trigger_prices
from keeper.trader.account.closing import close_risk
from keeper.trader.account.markets import Market
from keeper.trader.account.pending import VenuePosition, read_position
from keeper.trader.account.statement import read_statement
from keeper.trader.account.triggers import TriggerPrices
from keeper.trader.page.exit_plan import plan_exit
from keeper.trader.plans.account import AccountPlanner
from keeper.trader.plans.preview import (
    OrderPreview,
    preview_order,
    preview_reversal,
    withdrawal_effect,
)
from keeper.trader.vault import balances as vault
from keeper.trader.vault.cash_out import kept_for_losses
from keeper.trader.venue import perps
from keeper.trader.venue.largest_order import largest_opening, pool_room
from keeper.trader.venue.price_limits import default_slippage_ppm

Planned = tuple[TraderIntent, OrderPreview | None]
_HEDGE_REMEDY = "deposit, or close both sides with `keeper trade intent hold MARKET 0`"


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


def _trigger_price(text: str, field: str) -> str | None:
    """Return an optional price as the client reads it, or "none"."""
    if text.strip().lower() == "none":
        return "none"
    return _exact(without_dollar_sign(text), PRICE_DECIMALS, field)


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
    side: Literal["long", "short", "close", "reverse"]
    size: str
    slippage: str = ""
    stop: str = ""
    take: str = ""
    force: str = ""

    def plan(self, client: Client) -> Planned:
        connection = client.connection
        market = perps.read_market(connection, connection.chain(self.chain), self.market)
        held = read_position(connection, market)
        if not held.largest and self.side in ("close", "reverse"):
            raise RefusedError(f"the account has no position in {market.name} at this venue")
        if held.is_reversing and self.side in ("close", "reverse"):
            raise RefusedError(
                "a running command closes this position, and then opens the other side",
                remedy="end that command, or repeat this once its close is filled",
            )
        plan = {"close": self._close, "reverse": self._reverse}.get(self.side, self._open)
        return plan(client, market, held)

    def _triggers(self) -> TriggerPrices:
        return trigger_prices(
            _exact(without_dollar_sign(self.stop), PRICE_DECIMALS, "Stop loss"),
            _exact(without_dollar_sign(self.take), PRICE_DECIMALS, "Take profit"),
        )

    def _slippage_ppm(self, market: Market, *, close: bool) -> int | None:
        """Return the limit. A close has none by default, because it must succeed in a crash."""
        if not self.slippage.strip():
            return None if close else default_slippage_ppm(market)
        return min(PPM - 1, _percent_ppm(self.slippage, "Slippage"))

    def _open(self, client: Client, market: Market, held: VenuePosition) -> Planned:
        sign, planner = 1 if self.side == "long" else -1, _planner(client)
        if held.expected * sign < 0:
            raise RefusedError(
                "the account has the opposite position", remedy="choose Close or Reverse"
            )
        size = self._opening_size(client, market, sign)
        intent = planner.trade(
            market,
            sign * size,
            self._slippage_ppm(market, close=False),
            close=False,
            triggers=self._triggers(),
            force=bool(self.force),
        )
        order = preview_order(client.connection, market, sign * size, close=False)
        _refuse_uncovered(client, market, order, sign)
        return intent, order

    def _reverse(self, client: Client, market: Market, position: VenuePosition) -> Planned:
        connection, held = client.connection, position.largest
        planner = _planner(client)
        sign = -1 if held > 0 else 1
        closed = abs(held)
        if "%" in self.size:
            size = _amount(self.size, market.decimals, abs(position.expected), "Size")
        else:
            size = self._opening_size(client, market, sign, closed)
        statement = read_statement(connection).after_openings()
        if (risk := close_risk(statement, [(market, closed)])).is_confirmed:
            raise RefusedError(risk.text, remedy=_HEDGE_REMEDY)
        planner.warn(risk.text)
        order = preview_reversal(connection, market, held, sign * size)
        _refuse_uncovered(client, market, order, sign, closed)
        slippages = (
            self._slippage_ppm(market, close=True),
            self._slippage_ppm(market, close=False),
        )
        intent = planner.reverse(
            market, held, size, slippages, triggers=self._triggers(), force=bool(self.force)
        )
        return intent, order

    def _close(self, client: Client, market: Market, position: VenuePosition) -> Planned:
        if self._triggers().sets_any:
            raise ConfigError("a close takes no stop loss or take profit", remedy="use Stops")
        connection, held = client.connection, position.largest
        expected = abs(position.expected or held)
        size = _amount(self.size, market.decimals, expected, "Size")
        if size == expected and "%" in self.size:
            size = abs(held)
        if size > abs(held):
            whole = format_units(abs(held), market.decimals)
            raise RefusedError(f"the position's size is only {whole}")
        try:
            planner = _planner(client)
            risk = close_risk(read_statement(connection).after_openings(), [(market, size)])
            if risk.is_confirmed:
                raise RefusedError(risk.text, remedy=_HEDGE_REMEDY)
            warning = risk.text
            order = preview_order(connection, market, size, close=True)
        except UnreachableError as error:  # another chain's outage must not prevent a close
            others = frozenset(chain.id for chain in connection.chains) - {market.chain.id}
            planner, order = AccountPlanner(replace(connection, skipped=others), check=False), None
            warning = f"THE HEALTH AFTERWARDS IS UNKNOWN, and falls if this is a hedge: {error}"
        planner.warn(warning)
        change = -size if held > 0 else size
        slippage_ppm = self._slippage_ppm(market, close=True)
        return planner.trade(market, change, slippage_ppm, close=True), order

    def _opening_size(self, client: Client, market: Market, side: int, closed: int = 0) -> int:
        """Return the size of `0.5`, of `$1500`, of `2x`, which is twice the equity, or of `max`."""
        text = self.size.strip().lower()
        if text == "max":
            size = _largest(client, market, side, closed)
        elif text.startswith("$"):
            size = market.size_for(read_number(text[1:], QUOTE_DECIMALS, "Size"))
        elif text.endswith(("x", "×")):
            value = (client.show().equity_uusd or 0) * read_number(text[:-1], 6, "Size") // PPM
            size = market.size_for(value)
        else:
            return read_number(text, market.decimals, "Size")
        if market.price_e8 <= 0:
            raise RefusedError(f"{market.name} has no price")
        if size <= 0 and text == "max" and pool_room(client.connection, market, side) == 0:
            raise RefusedError("the venue's liquidity pool cannot cover another position")
        if size <= 0:
            remedy = "deposit first" if text == "max" else "deposit first, or order more"
            raise RefusedError(f"{text} buys nothing", remedy=remedy)
        return _rounded(size)


def _rounded(size: int) -> int:
    """Round a size down to four significant digits."""
    step: int = 10 ** max(0, len(str(size)) - 4)
    return size - size % step


def _largest(client: Client, market: Market, side: int, closed: int) -> int:
    statement = read_statement(client.connection)
    return _rounded(largest_opening(client.connection, statement, market, side, closed))


def _refuse_uncovered(
    client: Client, market: Market, order: OrderPreview, side: int, closed: int = 0
) -> None:
    if order.missing_collateral_uusd and _planner(client).check:
        largest = _largest(client, market, side, closed)
        less = f", or order {format_units(largest, market.decimals)}" if largest else ""
        raise RefusedError(
            f"this order needs about {dollars(order.missing_collateral_uusd)} more collateral",
            remedy=f"deposit on any chain{less}",
        )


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
        units = _amount(text, token.decimals, whole, "Amount")
        amount = "all" if units == whole else _plain(units, token.decimals)
        plan = client.plan_withdrawal if self.source == "account" else client.plan_delivery
        intent = plan(
            amount, self.token, chain=self.chain, within=self.within, via="best", trust=self.trust
        )
        intent.goal = intent.goal.replace(client.address, "your wallet")
        if self.source == "account":
            intent.notes += withdrawal_effect(connection, intent.steps)
        return intent, None


class _TriggerForm(_Form, tag="stops"):
    market: str
    chain: str
    stop: str = ""
    take: str = ""
    both_sides: str = ""
    force: str = ""

    def plan(self, client: Client) -> Planned:
        intent = client.plan_triggers(
            self.market,
            stop=_trigger_price(self.stop, "Stop loss"),
            take=_trigger_price(self.take, "Take profit"),
            chain=self.chain,
            both_sides=bool(self.both_sides),
            force=bool(self.force),
        )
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
        free = 0
        if "%" in self.amount and not (free := read_statement(client.connection).lendable_uusd):
            raise RefusedError("the account has no free dollars, and lends no other token")
        amount = _amount(without_dollar_sign(self.amount), QUOTE_DECIMALS, free, "Amount")
        return _planner(client).lend(chain, amount), None


class _ExitForm(_Form, tag="exit"):
    step: Literal["next", "cancel"] = "next"

    def plan(self, client: Client) -> Planned:
        return plan_exit(client, cancel=self.step == "cancel"), None


AnyForm = (
    _ExitForm
    | _DepositForm
    | _OrderForm
    | _TriggerForm
    | _TransferForm
    | _ProtectionForm
    | _PoolForm
)
