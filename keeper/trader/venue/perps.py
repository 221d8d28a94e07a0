"""Place orders at a venue, which is the contract `Perps`.

credit too low? ─▶ earlier orders end ─▶ request_credit ─▶ keepers grant it ─▶ order ─▶ its fill

A venue accepts an opening without counting the orders ahead of it. If the credit is used up by its
turn, it cancels the opening and keeps the fee. The client therefore counts them.
"""

from collections.abc import Callable, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, replace
from functools import partial

from keeper.common.errors import ConfigError
from keeper.common.units import PPM, ChainId, ceil_div, ppm_ceil, symbol, symbol_text
from keeper.contracts import topic
from keeper.contracts.records.events import signed, unsigned
from keeper.contracts.records.perps import MIN_CREDIT_LEFT_S
from keeper.contracts.triggers import order_call as order_data
from keeper.settings.network import ChainSpec
from keeper.snapshot.outcomes import RequestKind
from keeper.trader.account.markets import Market, market_terms
from keeper.trader.account.newest import read_venue
from keeper.trader.account.order_queue import OwnFills, read_queue, stop_warning, wait_for_orders
from keeper.trader.account.pending import read_position
from keeper.trader.account.state import PendingTrade
from keeper.trader.account.statement import Statement, read_statement
from keeper.trader.account.triggers import (
    NO_TRIGGERS,
    TriggerPrices,
    encoded,
    market_index,
    position_triggers,
    refuse_ending,
    refuse_reached,
)
from keeper.trader.connection.call_data import call_data
from keeper.trader.connection.errors import RefusedError, StillPendingError, refusal
from keeper.trader.connection.session import Connection, ContractCall, MinedTransaction
from keeper.trader.connection.waits import fill_s
from keeper.trader.venue import credit
from keeper.trader.venue.feed_checks import close_warning
from keeper.trader.venue.open_withdrawals import conflict_warning
from keeper.trader.venue.opening_turn import opening_turn

OPENING_SLIPPAGE_PPM = 20_000
"""How far beyond the present price an opening may be filled, unless its owner names a limit."""
SLACK_PPM, SPARE_PPM = 2_500, 20_000
"""The moves of the price between a request for credit and the fill that the credit must cover, and
that it also covers if the collateral allows."""
SERIES_CREDITS, SERIES_ORDERS = 2, 3
"""With so many unfinal credits, the next covers so many orders if the collateral allows, because
keepers grant only a few credits in a finality period."""
MAX_CREDIT_REQUESTS = 3
"""For one order. A request is repeated if the price has moved beyond the spare credit."""
CREDIT_LEFT_S = 60
"""A credit must outlast the fill, and an order's price can take 40 s."""
_NO_CREDIT = ("perps: credit expired", "perps: above the credit")


@dataclass(frozen=True, slots=True)
class Trade:
    """An order. `size` and `price_e8` are those of the fill, and 0 while it is pending.

    `state` is "to be filled", "filled", or "traded" at a venue that executes orders at once.
    """

    chain: ChainId
    market: str
    transaction: str
    block: int
    number: int
    state: str
    size: int = 0
    price_e8: int = 0


def read_market(connection: Connection, chain: ChainSpec, name: str) -> Market:
    """Read a market of a chain's venue.

    Raises:
        ConfigError: the chain has no venue, or the venue does not list the market.
    """
    listed = [
        symbol_text(listed_name) for listed_name in read_venue(connection, chain, "markets")[0]
    ]
    market_name = next(
        (listed_name for listed_name in listed if listed_name.lower() == name.strip().lower()), None
    )
    if market_name is None:
        raise ConfigError(
            f"there is no market {name!r} on chain {chain.id}",
            where="MARKET",
            remedy=f"one of {', '.join(listed)}",
        )
    market, feed = market_terms(connection, chain, symbol(market_name))
    return replace(market, price_e8=connection.feed_answer(chain.id, feed))


@dataclass(frozen=True, slots=True)
class CreditUse:
    """The initial margin and the losses that use an account's credit at a venue, in µUSD."""

    initial: int
    losses: int

    def after(self, market: Market, size: int, move_ppm: int) -> int:
        """Return the credit that is used after an opening and a move of the price."""
        initial = self.initial + ppm_ceil(market.notional(size), market.initial_ppm)
        losses = self.losses + market.fees(size)
        return initial + losses + ceil_div(initial * move_ppm, market.initial_ppm)


def read_credit_use(
    connection: Connection, market: Market, closed: int = 0, pending: Sequence[PendingTrade] = ()
) -> CreditUse:
    """Return the use of a venue's credit after its `pending` trades and a close in one market."""
    ((initial, _, unrealised),) = read_venue(
        connection, market.chain, "exposure", connection.account
    )
    freed = market.notional(closed) * market.initial_ppm // PPM
    fees = market.fees(closed) if closed else 0
    for trade in (trade for trade in pending if trade.chain == market.chain.id):
        fees += trade.fees_uusd
        if not trade.closes:
            initial += trade.margin_uusd
        elif not (trade.flow or (closed and trade.market == market.name)):
            freed += trade.margin_uusd
    return CreditUse(max(0, initial - freed), max(0, -unrealised) + fees)


def credit_needed(connection: Connection, market: Market, size: int) -> int:
    """Return the least credit to request for opening a size, in µUSD."""
    needed = read_credit_use(connection, market).after(market, size, SLACK_PPM)
    return needed + credit.unseen_loss(connection, market.chain)


def credit_for(
    connection: Connection, inputs: Statement, market: Market, size: int, closed: int = 0
) -> credit.CreditPlan | None:
    """Return how an opening gets its credit, or None if the present credit suffices.

    `closed` is the size that a reversal closes first.
    """
    if not _credit_is_tight(connection, market, size, closed, inputs.state.pending):
        return None
    return _plan_credit(connection, inputs, market, size, closed)


def _plan_credit(
    connection: Connection, inputs: Statement, market: Market, size: int, closed: int = 0
) -> credit.CreditPlan:
    use = read_credit_use(connection, market, closed, inputs.state.pending)
    needed = use.after(market, size, SLACK_PPM)
    is_series = len(credit.unfinal_credits(inputs, market.chain.id)) >= SERIES_CREDITS
    wanted = use.after(market, size * (SERIES_ORDERS if is_series else 1), SPARE_PPM)
    lost = credit.unseen_loss(connection, market.chain)
    place = market.chain.id, connection.address(market.chain, "Perps")

    def plan_for(counted: Statement) -> credit.CreditPlan:
        plan = credit.plan_credit(connection, counted, market.chain, needed + lost, wanted - needed)
        limits = {**inputs.credits, **plan.lowered, place: plan.limit}
        return replace(plan, warning=conflict_warning(inputs, limits))

    plan = plan_for(inputs)
    if plan.warning:  # spare or unused credit must not take the collateral of another request
        yielding = plan_for(inputs.after_requests({RequestKind.LEND, RequestKind.WITHDRAW}))
        return plan if yielding.missing else yielding
    return plan


def check_collateral(connection: Connection, chain: ChainSpec, limit: int) -> None:
    """Raise `RefusedError` if, by the estimate, an order cannot get this credit."""
    plan = credit.plan_credit(connection, read_statement(connection), chain, limit)
    credit.refuse_uncovered(chain, limit, plan.missing)


def _obtain_credit(connection: Connection, market: Market, size: int, *, check: bool) -> None:
    chain = market.chain
    wait_for_orders(connection, chain)
    if not check:  # without an estimate, spare credit could exceed the collateral
        credit.request_credit(connection, chain, credit_needed(connection, market, size))
        return
    inputs = read_statement(connection)
    sent = tuple(one for one in inputs.state.pending if not one.is_unsent)  # this one has the turn
    inputs = replace(inputs, state=replace(inputs.state, pending=sent))
    plan = _plan_credit(connection, inputs, market, size)
    credit.refuse_uncovered(chain, plan.limit, plan.missing)
    if plan.warning:
        connection.progress(f"warning: {plan.warning}")
    for (other, _), limit in plan.lowered.items():
        connection.progress(f"unused credit on chain {other} blocks the order; lowering it")
        credit.lower_credit(connection, connection.chain(other), limit)
    credit.request_credit(connection, chain, plan.limit, plan.wait_s, check=True, cause=plan.delay)


def place_order(
    connection: Connection,
    market: Market,
    size: int,
    *,
    close: bool,
    worst_e8: int = 0,
    check: bool = True,
    renew: bool = True,
    triggers: TriggerPrices = NO_TRIGGERS,
    keeps_triggers: bool = False,
    limit_at: Callable[[Market], int] | None = None,
    note_sending: Callable[[int], None] | None = None,
) -> Trade:
    """Place an order, after requesting credit if the order needs it.

    Args:
        connection: the account.
        market: the market and its venue.
        size: the signed size to open, or the positive size to close.
        close: whether the order reduces a position.
        worst_e8: the worst acceptable price; 0 for any.
        check: estimate first whether the collateral covers the credit, and compare a close's feed.
        renew: also replace a credit that suffices now but might not at the fill.
        triggers: those that an opening sets for the whole position.
        keeps_triggers: the opening is sent only while the position's present triggers cover it.
        limit_at: returns the limit that replaces `worst_e8`, from the price after all waits.
        note_sending: that of an opening which is `announced`.
    """
    chain, is_unlimited = market.chain, close and check and not worst_e8
    if is_unlimited and (warning := close_warning(connection, chain, market.name, market.price_e8)):
        remedy = "wait, or accept that price with `keeper trade account order --close --worst`"
        raise RefusedError(warning, remedy=remedy)
    if close and (warning := stop_warning(connection, chain, market.name)):
        connection.progress(f"warning: {warning}")
    call_with = partial(order_call, connection, market, size, close=close, triggers=triggers)
    call = call_with(worst_e8=worst_e8)
    description = market.describe(size, close) + (f", with {triggers}" if triggers.sets_any else "")
    with nullcontext() if close else opening_turn(connection, chain.id):
        if close:
            connection.call(chain.id, call.to, call.data)
        else:
            if triggers.sets_any or _must_wait(connection, market, size):
                wait_for_orders(connection, chain)
            _secure_credit(connection, market, size, call, check=check, renew=renew)
            now = read_market(connection, chain, market.name)  # the price moves during the waits
            refuse_reached(triggers, chain.id, size, now.price_e8)
            if keeps_triggers:
                stored = position_triggers(connection, chain, market.name)[1]
                refuse_ending(stored, market.name, now.price_e8)
            if limit_at:
                call = call_with(worst_e8=limit_at(now))
            elif (
                worst_e8
                and (now.price_e8 - worst_e8) * size > 0 >= (market.price_e8 - worst_e8) * size
            ):
                cause = refusal("perps: beyond the price limit", chain.id)
                cause.what = f"the order was not sent: after its wait, {cause.what}"
                raise cause
            if note_sending:
                note_sending(connection.head(chain.id).number)
        return trade_of(market, connection.send(chain.id, [call], description))


def _must_wait(connection: Connection, market: Market, size: int) -> bool:
    """Return whether pending orders may leave an opening too little credit."""
    queue = read_queue(connection, market.chain)
    if not queue.count or queue.stalled:  # the venue refuses an opening behind a stalled order
        return False
    orders = [one for one in read_position(connection, market).orders if not one.is_unsent]
    if not orders or any(order.closes or order.placed_by != "owner" for order in orders):
        return True
    return _credit_is_tight(connection, market, size, pending=orders)


def _secure_credit(
    connection: Connection,
    market: Market,
    size: int,
    call: ContractCall,
    *,
    check: bool,
    renew: bool,
) -> None:
    """Request credit until the venue would accept an opening's call."""
    chain = market.chain
    for attempt in range(MAX_CREDIT_REQUESTS):
        market = read_market(connection, chain, market.name)
        try:
            connection.call(chain.id, call.to, call.data)
            if attempt or not (renew and _credit_is_tight(connection, market, size)):
                return
        except RefusedError as error:
            if error.reason not in _NO_CREDIT:
                raise
        _obtain_credit(connection, market, size, check=check)


def order_call(
    connection: Connection,
    market: Market,
    size: int,
    *,
    close: bool,
    worst_e8: int,
    triggers: TriggerPrices = NO_TRIGGERS,
) -> ContractCall:
    """Return the call that places an order. The arguments are those of `place_order`."""
    arguments = (connection.index, symbol(market.name), size)
    if market.fill_fee is None:  # a venue of the first release
        data = call_data("Perps", "reduce" if close else "increase", *arguments, worst_e8)
    elif triggers.sets_any:
        new = encoded(triggers, market_index(connection, market.chain, market.name), size)
        data = order_data(*arguments, close, worst_e8, new)
    else:
        data = call_data("Perps", "order", *arguments, close, worst_e8)
    return ContractCall(connection.address(market.chain, "Perps"), data)


def trade_of(market: Market, receipt: MinedTransaction) -> Trade:
    """Return the order that a transaction placed."""
    number, state = 0, "traded"
    if market.fill_fee is not None:
        number, state = unsigned(receipt.log(topic("Perps", "Ordered")).data, 0), "to be filled"
    return Trade(market.chain.id, market.name, receipt.transaction, receipt.block, number, state)


def _credit_is_tight(
    connection: Connection,
    market: Market,
    size: int,
    closed: int = 0,
    pending: Sequence[PendingTrade] = (),
) -> bool:
    ((limit, _, expiry, _),) = read_venue(connection, market.chain, "credit", connection.account)
    # The credit suffices while at least half of its slack is left.
    needed = read_credit_use(connection, market, closed, pending).after(
        market, size, SLACK_PPM // 2
    )
    needed += credit.unseen_loss(connection, market.chain, is_granted=True)
    if connection.spec.contracts_on(market.chain.id).delays_orders:
        expiry -= MIN_CREDIT_LEFT_S - CREDIT_LEFT_S // 2  # the rest allows for the order's mining
    return bool(limit < needed or expiry < connection.clock(market.chain.id) + CREDIT_LEFT_S)


def wait_for_fill(connection: Connection, trade: Trade, *, until_stalled: bool = False) -> Trade:
    """Wait until an order is filled.

    Raises:
        RefusedError: the venue cancelled the order.
        StillPendingError: with `until_stalled`, an order waits for its feed's next round.
    """
    if trade.state != "to be filled":
        return trade
    chain = connection.chain(trade.chain)
    venue, account = connection.address(chain, "Perps"), connection.account
    fills = connection.watch(chain.id, venue, (topic("Perps", "Filled"), account), trade.block)
    own_fills = OwnFills(connection, chain)

    def logged() -> bytes | None:
        return next((log.data for log in fills() if unsigned(log.data, 0) == trade.number), None)

    def filled() -> bytes | None:
        data = logged()
        if data is None and own_fills.fill_if_skipped():
            data = logged()
        if data is None and (cause := own_fills.try_if_due()) and until_stalled:
            raise StillPendingError(cause)
        return data

    data = connection.wait(
        "the next price and the fill",
        filled,
        "the order stays pending; once it has a price, run `keeper trade account fill`",
        cause=lambda: own_fills.stall,
        backoff=0.02,  # a trader whose close is cancelled must learn that within seconds
        expected_s=fill_s(connection, chain),
    )
    # The words of a `Filled` event are: number, market, size, price, reason for a cancellation.
    if not signed(data, 2):
        cause = refusal(data[128:160].rstrip(b"\0").decode(errors="replace"), chain.id)
        cause.what = f"the venue cancelled the order: {cause.what}"
        raise cause
    return replace(trade, state="filled", size=signed(data, 2), price_e8=unsigned(data, 3))
