"""Place orders at a venue, which is the contract `Perps`.

earlier orders end ─▶ credit too low? ─▶ request_credit ─▶ keepers grant it ─▶ order ─▶ its fill

A venue takes an order only while the account has no pending one there. It checks an opening once,
when it is placed. queued_orders.py has what older venues need, which queue several orders.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial

from keeper.common.errors import ConfigError
from keeper.common.units import ChainId, symbol, symbol_text
from keeper.contracts import encode_call, topic
from keeper.contracts.records.events import signed, unsigned
from keeper.contracts.triggers import order_call as order_data
from keeper.settings.network import ChainSpec
from keeper.trader.account.expected_fill import expected_wait_s
from keeper.trader.account.markets import Market, market_terms
from keeper.trader.account.newest import pending_orders, read_venue
from keeper.trader.account.order_queue import OwnFills, wait_for_orders
from keeper.trader.account.stopped_markets import stop_warning
from keeper.trader.account.triggers import (
    NO_TRIGGERS,
    TriggerPrices,
    encoded,
    market_index,
    position_triggers,
    refuse_ending,
    refuse_reached,
)
from keeper.trader.connection.errors import (
    ORDER_PENDING,
    RefusedError,
    StillPendingError,
    refusal,
)
from keeper.trader.connection.session import Connection, ContractCall, MinedTransaction
from keeper.trader.venue.feed_checks import close_warning
from keeper.trader.venue.opening_turn import opening_turn
from keeper.trader.venue.order_credit import is_tight, obtain_credit
from keeper.trader.venue.price_limits import refuse_passed_limit, refuse_tight_limit
from keeper.trader.venue.queued_orders import must_wait

MAX_CREDIT_REQUESTS = 3
"""For one order. A request is repeated if the price has moved beyond the spare credit."""
MAX_SENDS = 4
"""For one order. It is sent again if another command's or a trigger's order was mined first."""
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
        renew: also replace a credit that suffices now, but not after a small move of the price.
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

    def send_close() -> MinedTransaction:
        if market.is_quoted:
            wait_for_orders(connection, chain)
        connection.call(chain.id, call.to, call.data)
        return connection.send(chain.id, [call], description)

    def send_opening() -> MinedTransaction:
        if market.is_quoted or triggers.sets_any or must_wait(connection, market, size):
            wait_for_orders(connection, chain)
        unlimited = call_with(worst_e8=0)  # the limit is checked after the waits
        _secure_credit(connection, market, size, unlimited, check=check, renew=renew)
        now = read_market(connection, chain, market.name)  # the price moves during the waits
        refuse_reached(triggers, chain.id, size, now.price_e8)
        if keeps_triggers:
            stored = position_triggers(connection, chain, market.name)[1]
            refuse_ending(stored, market.name, now.price_e8)
        if not limit_at:
            refuse_passed_limit(market, now, worst_e8, buys=size > 0)
        sent = call_with(worst_e8=limit_at(now)) if limit_at else call
        if note_sending:
            note_sending(connection.head(chain.id).number)
        return connection.send(chain.id, [sent], description)

    if close:
        return trade_of(market, _send_in_turn(connection, market, send_close))
    if not limit_at:
        refuse_tight_limit(market, worst_e8, buys=size > 0)  # before any credit is requested
    with opening_turn(connection, chain.id):
        return trade_of(market, _send_in_turn(connection, market, send_opening))


def _send_in_turn(
    connection: Connection, market: Market, send: Callable[[], MinedTransaction]
) -> MinedTransaction:
    """Repeat `send` while the venue refuses its order because another one has come first."""
    for _ in range(MAX_SENDS - 1 if market.is_quoted else 0):
        try:
            return send()
        except RefusedError as error:
            # A transaction that has reverted in its block shows no reason.
            is_overtaken = error.reason == ORDER_PENDING or (
                "reverted" in error.what and pending_orders(connection, market.chain)
            )
            if not is_overtaken:
                raise
    return send()


def size_after_orders(connection: Connection, market: Market, size: int) -> int:
    """Wait for the pending orders, and return how much of a close they have left."""
    position = "position", connection.account, symbol(market.name)
    ((before, _, _),) = read_venue(connection, market.chain, *position)
    wait_for_orders(connection, market.chain)
    ((after, _, _),) = read_venue(connection, market.chain, *position)
    return min(size, abs(int(after))) if before * after >= 0 else 0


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
        try:
            connection.call(chain.id, call.to, call.data)
            if attempt or not (renew and is_tight(connection, market, size)):
                return
        except RefusedError as error:
            if error.reason not in _NO_CREDIT:
                raise
        obtain_credit(connection, read_market(connection, chain, market.name), size, check=check)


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
        data = encode_call("Perps", "reduce" if close else "increase", *arguments, worst_e8)
    elif triggers.sets_any:
        new = encoded(triggers, market_index(connection, market.chain, market.name), size)
        data = order_data(*arguments, close, worst_e8, new)
    else:
        data = encode_call("Perps", "order", *arguments, close, worst_e8)
    return ContractCall(connection.address(market.chain, "Perps"), data)


def trade_of(market: Market, receipt: MinedTransaction) -> Trade:
    """Return the order that a transaction placed."""
    number, state = 0, "traded"
    if market.fill_fee is not None:
        number, state = unsigned(receipt.log(topic("Perps", "Ordered")).data, 0), "to be filled"
    return Trade(market.chain.id, market.name, receipt.transaction, receipt.block, number, state)


def wait_for_fill(connection: Connection, trade: Trade, *, until_stalled: bool = False) -> Trade:
    """Wait until an order is filled.

    Raises:
        RefusedError: the venue cancelled the order.
        StillPendingError: with `until_stalled`, an order waits for its feed's next round.
    """
    if trade.state != "to be filled":
        return trade
    chain = connection.chain(trade.chain)
    logged, own_fills = _watch_fill(connection, trade), OwnFills(connection, chain)

    def poll() -> bytes | None:
        data = logged()
        if data is None and (own_fills.fill_if_quoted() or own_fills.fill_if_skipped()):
            data = logged()
        if data is None and (cause := own_fills.try_if_due()) and until_stalled:
            raise StillPendingError(cause)
        return data

    data = connection.wait(
        "the order's price and its fill",
        poll,
        "the order stays pending; once it has a price, run `keeper trade account fill`",
        cause=lambda: own_fills.stall,
        backoff=0.02,  # a trader whose close is cancelled must learn that within seconds
        expected_s=expected_wait_s(connection, chain, trade.market),
    )
    return _ended(trade, data)


def filled(connection: Connection, trade: Trade) -> Trade | None:
    """Like `wait_for_fill`, but return None at once while the order is pending."""
    if trade.state != "to be filled":
        return trade
    data = _watch_fill(connection, trade)()
    return None if data is None else _ended(trade, data)


def _watch_fill(connection: Connection, trade: Trade) -> Callable[[], bytes | None]:
    """Return a function that gives the data of an order's `Filled` event, once there is one."""
    venue = connection.address(connection.chain(trade.chain), "Perps")
    topics = topic("Perps", "Filled"), connection.account
    fills = connection.watch(trade.chain, venue, topics, trade.block)
    return lambda: next(
        (log.data for log in fills() if unsigned(log.data, 0) == trade.number), None
    )


def _ended(trade: Trade, data: bytes) -> Trade:
    # The words of a `Filled` event are: number, market, size, price, reason for a cancellation.
    if not signed(data, 2):
        cause = refusal(data[128:160].rstrip(b"\0").decode(errors="replace"), trade.chain)
        cause.what = f"the venue cancelled the order: {cause.what}"
        raise cause
    return replace(trade, state="filled", size=signed(data, 2), price_e8=unsigned(data, 3))
