"""Turn the text of the page's forms into planned intents. Every payment goes to the owner."""

import re
from dataclasses import replace
from typing import Literal

import msgspec

from keeper.common.amounts import (
    dollars,
    dollars_down,
    format_units,
    may_have_decimal_comma,
    may_have_thousands_point,
    parse_units,
    without_dollar_sign,
)
from keeper.common.errors import ConfigError, UnreachableError
from keeper.common.units import PPM, PRICE_DECIMALS, QUOTE_DECIMALS, ChainId, ceil_div, ppm_ceil
from keeper.trader import Client, RefusedError, TraderIntent
from keeper.trader.account.arguments import percent_ppm, trigger_prices
from keeper.trader.account.closing import close_risk
from keeper.trader.account.figure_text import offer_text
from keeper.trader.account.figures import RESERVE_MOVE_PPM
from keeper.trader.account.markets import Market
from keeper.trader.account.pending import VenuePosition, read_position
from keeper.trader.account.triggers import TriggerPrices
from keeper.trader.page.exit_plan import plan_exit
from keeper.trader.plans.account import AccountPlanner
from keeper.trader.plans.planner import Planner
from keeper.trader.plans.positions import worst_of
from keeper.trader.plans.preview import (
    OrderPreview,
    preview_order,
    withdrawal_effect,
)
from keeper.trader.venue import perps
from keeper.trader.venue.largest_order import largest_opening, pool_room, rounded_size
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
        thousandths = int(whole + fraction)
        raise ConfigError(
            f"{text} can mean {thousandths} or {format_units(thousandths, 3)}",
            where=field,
            remedy=f"write {thousandths} or {offer_text(thousandths, 3)}",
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
    return percent_ppm(
        _plain(read_number(text.strip().removesuffix("%"), 4, field), 4) + "%", field
    )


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
        size = sign * self._opening_size(planner, market, sign)
        worst_e8 = worst_of(market, self._slippage_ppm(market, close=False), buys=sign > 0)
        intent = planner.trade(
            market, size, worst_e8, close=False, triggers=self._triggers(), force=bool(self.force)
        )
        order = preview_order(client.connection, planner.statement, market, size, close=False)
        _refuse_uncovered(planner, market, order, sign)
        return intent, order

    def _reverse(self, client: Client, market: Market, position: VenuePosition) -> Planned:
        connection, held = client.connection, position.largest
        planner = _planner(client)
        sign = -1 if held > 0 else 1
        closed = abs(held)
        if "%" in self.size:
            size = _amount(self.size, market.decimals, abs(position.expected), "Size")
        else:
            size = self._opening_size(planner, market, sign, closed)
        statement = planner.statement.after_openings()
        if (risk := close_risk(statement, [(market, closed)])).is_confirmed:
            raise RefusedError(risk.text, remedy=_HEDGE_REMEDY)
        planner.warn(risk.text)
        order = preview_order(
            connection, planner.statement, market, sign * size, close=False, closed=held
        )
        _refuse_uncovered(planner, market, order, sign, closed)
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
            whole = offer_text(abs(held), market.decimals)
            raise RefusedError(f"the position's size is only {whole}")
        try:
            planner = _planner(client)
            risk = close_risk(planner.statement.after_openings(), [(market, size)])
            if risk.is_confirmed:
                raise RefusedError(risk.text, remedy=_HEDGE_REMEDY)
            order = preview_order(connection, planner.statement, market, size, close=True)
        except UnreachableError as error:  # another chain's outage must not prevent a close
            others = frozenset(chain.id for chain in connection.chains) - {market.chain.id}
            planner, order = AccountPlanner(replace(connection, skipped=others), check=False), None
            planner.warn(f"THE HEALTH AFTERWARDS IS UNKNOWN, and falls if this is a hedge: {error}")
        worst_e8 = worst_of(market, self._slippage_ppm(market, close=True), buys=held < 0)
        return planner.trade(market, size, worst_e8, close=True), order

    def _opening_size(self, planner: Planner, market: Market, side: int, closed: int = 0) -> int:
        """Return the size of `0.5`, of `$1500`, of `2x`, which is twice the equity, or of `max`."""
        text = self.size.strip().lower()
        if text == "max":
            size = largest_opening(planner.connection, planner.statement, market, side, closed)
        elif text.startswith("$"):
            size = market.size_for(read_number(text[1:], QUOTE_DECIMALS, "Size"))
        elif text.endswith(("x", "×")):
            equity = planner.statement.state.equity_uusd or 0
            value = equity * read_number(text[:-1], 6, "Size") // PPM
            size = market.size_for(value)
        else:
            return read_number(text, market.decimals, "Size")
        if market.price_e8 <= 0:
            raise RefusedError(f"{market.name} has no price")
        if size <= 0 and text == "max" and pool_room(planner.connection, market, side) == 0:
            raise RefusedError("the venue's liquidity pool cannot cover another position")
        if size <= 0:
            remedy = "deposit first" if text == "max" else "deposit first, or order more"
            raise RefusedError(f"{text} buys nothing", remedy=remedy)
        return rounded_size(size)


def _refuse_uncovered(
    planner: Planner, market: Market, order: OrderPreview, side: int, closed: int = 0
) -> None:
    if order.missing_collateral_uusd:
        most = largest_opening(planner.connection, planner.statement, market, side, closed)
        less = f", or order at most {offer_text(most, market.decimals)}" if most else ""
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
        connection, text = client.connection, self.amount.strip().lower()
        token = connection.token(connection.chain(self.chain), self.token)
        if "%" not in text and text not in ("all", "max"):
            units = read_number(without_dollar_sign(text, self.token), token.decimals, "Amount")
            amount = _plain(units, token.decimals)
        elif self.source == "wallet":
            raise ConfigError("a transfer from the wallet needs a number", where="Amount")
        else:
            amount = f"{_plain(_percent_ppm(text, 'Amount'), 4)}%" if "%" in text else text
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
        planner, text = _planner(client), without_dollar_sign(self.amount)
        if self.side == "leave":
            return planner.leave(chain, _part_of_share(planner, chain.id, text)), None
        free = 0
        if "%" in text and not (free := planner.statement.lendable_uusd):
            raise RefusedError("the account has no free dollars, and lends no other token")
        return planner.lend(chain, _amount(text, QUOTE_DECIMALS, free, "Amount")), None


def _part_of_share(planner: Planner, chain: ChainId, text: str) -> int:
    """Return a percentage, or dollars as a part of the account's share of a pool, in ppm."""
    if "%" in text:
        return _percent_ppm(text, "Amount")
    amount, loan = read_number(text, QUOTE_DECIMALS, "Amount"), planner.statement.loans.get(chain)
    if not (loan and loan.yours_uusd):
        raise RefusedError(
            "keepers report no share of this pool", remedy="write a part, such as 50%"
        )
    if amount > ppm_ceil(loan.yours_uusd, PPM + RESERVE_MOVE_PPM):  # its value moves
        remedy = f"take at most {dollars_down(loan.yours_uusd)}"
        raise RefusedError("your share is worth less", remedy=remedy)
    return min(PPM, ceil_div(amount * PPM, loan.yours_uusd))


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
