"""Show what an order would cost, where it would leave the account, and how long it would take."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace

from keeper.common.amounts import dollars
from keeper.common.errors import LocalError
from keeper.common.legs import Leg
from keeper.common.units import ChainId, symbol
from keeper.settings.waits import DECISION_S, wait_text
from keeper.snapshot.queries.outcomes import RequestKind
from keeper.trader.account.discount import discount_on, payment_text
from keeper.trader.account.expected_fill import PriceSource, expected_fill, expected_wait_s
from keeper.trader.account.figure_text import health_text
from keeper.trader.account.keepers.view import KeepersView, first_liquidation_price
from keeper.trader.account.markets import Market
from keeper.trader.account.rates import TradeQuote, quote_order, read_pools
from keeper.trader.account.sealed import Missing, unknown_text
from keeper.trader.account.state import PendingTrade
from keeper.trader.account.statement import Statement, read_statement
from keeper.trader.account.stopped_markets import stop_warning
from keeper.trader.connection.errors import refusal
from keeper.trader.connection.session import Connection
from keeper.trader.connection.waits import order_s, waits_on
from keeper.trader.intents.intent import IntentStep
from keeper.trader.intents.steps import (
    DeliveryStep,
    MonitorStep,
    Step,
    TradeStep,
    WithdrawalStep,
    read_step,
)
from keeper.trader.vault.balances import largest_balance
from keeper.trader.venue import perps
from keeper.trader.venue.order_credit import credit_for
from keeper.trader.venue.trigger_limits import is_left_unfilled


@dataclass(frozen=True, slots=True)
class OrderPreview:
    """An order as if it were filled at its expected price, and final.

    Args:
        size: the signed change of the position.
        price_e8: the latest price of the venue's feed.
        rates: the cost of holding an opening; None for a close.
        health_ppm, liquidation_price_e8: those of `MarginAccountState` afterwards.
        missing_collateral_uusd: if this is positive, the client refuses the order.
        wait_s: the expected time until the fill, including any wait for credit and other orders.
        spread_uusd: what a worse price costs in addition if the feed publishes no new one in time.
            It is 0 while members read exchanges.
        warning: names a conflict with an open request, a slow credit, a close's stopped market, a
            trigger's order that keepers leave unfilled, or an expected charge.
        unknown: that of `MarginAccountState`.
        payment: how losses are paid, if the account holds other tokens than dollars.
        discount_uusd: what paying this order's loss and fees with such tokens costs in addition.
        trigger_notes: the warnings and notes on the account's stop losses and take profits.
        pending: the account's pending trades that these figures count as filled.
        expected_price_e8: the price that the order would get now, with its impact. It is None
            unless the exchanges give it. The other figures then assume `price_e8`.
        impact_uusd: what the impact costs. It grows with the size, and with the same side's
            trades at this venue in the last minute.
        price_source: "exchanges" if a keeper reports that members read enough, "none" while they
            give no quote, or else "feed", whose next round gives the price.
        price_note: why the order may get no quote, or why no keeper confirms the price.
    """

    chain: ChainId
    market: str
    size: int
    price_e8: int
    notional_uusd: int
    fees_uusd: int
    rates: TradeQuote | None
    health_ppm: int | None
    liquidation_price_e8: int | None
    missing_collateral_uusd: int
    wait_s: int
    spread_uusd: int = 0
    warning: str = ""
    unknown: Mapping[str, str] = field(default_factory=dict, hash=False)
    payment: str = ""
    discount_uusd: int = 0
    trigger_notes: tuple[str, ...] = ()
    pending: tuple[PendingTrade, ...] = ()
    expected_price_e8: int | None = None
    impact_uusd: int = 0
    price_source: PriceSource = "feed"
    price_note: str = ""

    def __str__(self) -> str:
        if self.missing_collateral_uusd:
            return f"the order needs about {dollars(self.missing_collateral_uusd)} more collateral"
        parts = [f"the order takes {wait_text(self.wait_s)} and costs {dollars(self.fees_uusd)}"]
        if self.spread_uusd:
            parts[0] += f", or {dollars(self.spread_uusd)} more if the feed publishes no new price"
        parts += [self._price_text(), self.price_note]
        if self.health_ppm is not None:
            parts.append(f"the health is then {health_text(self.health_ppm)}")
        if self.liquidation_price_e8:
            parts.append(f"liquidation begins at {dollars(self.liquidation_price_e8 // 100)}")
        if self.discount_uusd:
            parts.append(f"paying with tokens costs {dollars(self.discount_uusd)} more")
        parts += (f"this counts {trade}" for trade in self.pending)
        parts.append(self.payment)
        return "; ".join(filter(None, [*parts, self.warning, unknown_text(self.unknown)]))

    def with_rates(self) -> str:
        """Return the text with the cost of holding an opening."""
        return f"{self}; {self.rates}" if self.rates else str(self)

    def _price_text(self) -> str:
        if self.expected_price_e8 is None:
            price = "is unknown" if self.price_source == "none" else "is the feed's next one"
            return f"its price {price}, and these figures assume {dollars(self.price_e8 // 100)}"
        return (
            f"its expected price is {dollars(self.expected_price_e8 // 100)}, from the exchanges,"
            f" with an impact of {dollars(self.impact_uusd)}"
        )


def opening_text(
    connection: Connection, market: Market, size: int, read: Callable[[], Statement] | None
) -> str:
    """Return an opening's preview by the statement that `read` gives, or else only its rates."""
    try:
        if read:
            return preview_order(connection, read(), market, size, close=False).with_rates()
        pools = read_pools(connection.spec.id, connection.api)
        return str(quote_order(connection, market, size, pools))
    except LocalError as error:  # the order itself reports a cause that prevents it
        return f"warning: there is no preview: {error.what}"


def preview_order(
    connection: Connection,
    inputs: Statement,
    market: Market,
    size: int,
    *,
    close: bool,
    closed: int = 0,
) -> OrderPreview:
    """Return the preview of an order, whose size is that of `perps.place_order`.

    A reversal first closes the signed size `closed`.

    Raises:
        RefusedError: the order does not fit the position.
    """
    chain = market.chain
    name = symbol(market.name)
    elsewhere = (trade for trade in inputs.state.pending if trade.chain != chain.id)
    left = [trade for trade in elsewhere if is_left_unfilled(connection, inputs, trade)]
    # Orders are filled in their turn, and a flow's locked legs only a finality period later.
    before = inputs.after_requests({RequestKind.LEND}).after_pending(
        lambda trade: not (trade.flow or trade in left)
    )
    held, quote, credit = before.position(chain.id, market.name), None, None
    ahead = sum(trade.chain == chain.id and not trade.flow for trade in inputs.state.pending)
    if close:
        if size > abs(inputs.after_openings().position(chain.id, market.name).size):
            raise refusal("perps: size exceeds position", chain.id)
        needs_their_fill = size > abs(inputs.position(chain.id, market.name).size)
        size = min(size, abs(held.size)) * (-1 if held.size > 0 else 1)
    elif not closed and held.size * size < 0:
        raise refusal("perps: reduce first", chain.id)
    else:
        quote = quote_order(
            connection, market, size, read_pools(connection.spec.id, connection.api)
        )
        credit = credit_for(connection, inputs, market, size, abs(closed))
        needs_their_fill = bool(credit)
        closed = held.size if closed else 0
    orders = [order for order in (-closed, size) if order]
    owed = sum(max(0, -leg.quote) for leg in inputs.legs if not leg.size)
    fill = expected_fill(connection, market, sum(orders))
    filled = replace(market, price_e8=fill.price_e8)
    fees = sum(map(filled.fees, orders))
    if 0 < abs(inputs.position(chain.id, market.name).size) < abs(size if close else closed):
        fees += market.fill_fee or 0  # a second order closes the pending addition
    loss = fees - _result(filled, held, -size if close else closed)
    size = sum(orders)
    # Before contract version 7, the orders in a queue wait for their prices at the same time.
    turns = len(orders) + (ahead if market.is_quoted else bool(ahead and needs_their_fill))
    cost = filled.notional(size) * (1 if size > 0 else -1) + fees
    after = before.after_fill(chain.id, market.name, size, cost).after_pending(
        lambda trade: trade not in left
    )
    margin = None if Missing.COINS in after.unknown else after.margin()
    price = _liquidation_price(after, name) if held.size + size else None
    stop = stop_warning(connection, chain, market.name) if close or closed else ""
    warnings = [credit.warning, credit.delay, stop] if credit else [stop]
    warnings += (f"this does not count {trade}, which keepers leave unfilled" for trade in left)
    warnings += (f"{charge}; these figures count it" for charge in inputs.state.charges)
    return OrderPreview(
        chain.id,
        market.name,
        size,
        market.price_e8,
        market.notional(size),
        fees,
        rates=quote,
        health_ppm=margin.health_ppm if margin and margin.requirement else None,
        liquidation_price_e8=price,
        missing_collateral_uusd=credit.missing if credit else 0,
        wait_s=turns * fill.wait_s + (credit.wait_s if credit else 0),
        spread_uusd=fill.spread_uusd,
        warning="; ".join(filter(None, warnings)),
        unknown=inputs.state.unknown,
        payment=payment_text(inputs),
        discount_uusd=discount_on(inputs, owed + loss) - discount_on(inputs, owed),
        pending=tuple(trade for trade in inputs.state.pending if trade not in left),
        expected_price_e8=fill.price_e8 if fill.source == "exchanges" else None,
        impact_uusd=fill.impact_uusd,
        price_source=fill.source,
        price_note=fill.note,
    )


def _result(market: Market, held: Leg, closed: int) -> int:
    """Return the µUSD that closing a signed part of a position realises."""
    value = market.notional(held.size) * (1 if held.size > 0 else -1)
    return (value + held.quote) * closed // held.size if held.size else 0


def _liquidation_price(after: Statement, market: bytes) -> int | None:
    """Return the price at which keepers liquidate once a statement's legs are final."""
    if Missing.COINS in after.unknown:
        return None
    return first_liquidation_price(KeepersView(after.engine, after.legs), after.legs, market)


def withdrawal_effect(connection: Connection, steps: Sequence[IntentStep]) -> list[str]:
    """Return notes on the liquidation prices after the withdrawals among some steps."""
    after = read_statement(connection).after_requests({RequestKind.LEND}).after_openings()
    for step in map(read_step, steps):
        if isinstance(step, WithdrawalStep):
            chain = connection.chain(step.record.chain)
            token = connection.token(chain, step.terms.token)
            address = largest_balance(connection, chain, token)[1]
            after = after.without(chain.id, address, token.asset, int(step.terms.amount))
    return [
        f"afterwards, the liquidation of {market} begins at {dollars(price // 100)}"
        for market in dict.fromkeys(position.market for position in after.state.positions)
        if (price := _liquidation_price(after, symbol(market)))
    ]


def step_duration_s(connection: Connection, step: Step, *, check: bool) -> int:
    """Return how long a step usually takes. With `check`, the account's collateral is read."""
    if isinstance(step, MonitorStep):
        return step.terms.duration_s
    chain = connection.chain(step.record.chain)
    waits = waits_on(connection, chain.id)
    if isinstance(step, TradeStep):
        fill_s = expected_wait_s(connection, chain, step.terms.market)
        if step.terms.close or not check:
            return fill_s + (0 if step.terms.close else waits.credit_s)
        market = perps.read_market(connection, chain, step.terms.market)
        credit = credit_for(connection, read_statement(connection), market, int(step.terms.size))
        return fill_s + (credit.wait_s if credit else 0)
    if isinstance(step, DeliveryStep):
        return order_s(waits, step.terms.within_s)
    return waits.decision_s if isinstance(step, WithdrawalStep) else DECISION_S
