"""Read the trades that an account can no longer withdraw, and that have not changed a position yet.

These are the orders in its venues' queues, this computer's unsent openings, and its locked legs of
flows. A venue shows only the length of a queue, so the orders come from its events. An escrow's
events are not indexed by their payer, so keepers name the locks up to the cut, and the escrow
confirms each one.
"""

import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from keeper.chain.port import Log
from keeper.common.errors import FlowkeeperError, UnreachableError
from keeper.common.legs import LegKind
from keeper.common.units import ppm_ceil, symbol
from keeper.contracts.records.escrow import STAGE_LOCKED, EscrowedLeg, decoded
from keeper.contracts.records.events import signed, unsigned
from keeper.contracts.records.perps import FILLED_TOPIC, ORDERED_TOPIC, POSITION_TOPIC
from keeper.contracts.triggers import ordering_side
from keeper.settings.network import ChainSpec
from keeper.trader.account.logs import AccountLogs
from keeper.trader.account.markets import Market, market_terms
from keeper.trader.account.newest import Newest, pending_orders, read_venue
from keeper.trader.account.sealed import SealedState
from keeper.trader.account.state import PendingTrade
from keeper.trader.account.unsent import UnsentOpening, sent_after, unsent_openings
from keeper.trader.connection.reader import LOG_SPAN
from keeper.trader.connection.session import Connection, hex_of

FLOW_LIMIT = 2**59 - 1
"""The price limit of a flow's order in Perps.vy."""
_ABORTED = 2


@dataclass(frozen=True, slots=True)
class VenuePosition:
    """The signed size in one market at a venue, and the venue's pending orders in all markets."""

    market: str
    filled: int
    orders: tuple[PendingTrade, ...] = ()

    @property
    def expected(self) -> int:
        """The size once the orders are filled."""
        size = self.filled
        for order in self.orders:
            size += order.change_of(size) if order.market == self.market else 0
        return size

    @property
    def largest(self) -> int:
        """The size that a full close must cover, because the venue may cancel a pending close."""
        openings = tuple(order for order in self.orders if not order.closes)
        return replace(self, orders=openings).expected

    @property
    def is_reversing(self) -> bool:
        """Whether an opening on the other side follows a close, which may not be sent yet."""
        openings = (one for one in self.orders if one.market == self.market and not one.closes)
        return any(one.size * self.filled < 0 for one in openings)


def read_position(connection: Connection, market: Market) -> VenuePosition:
    """Read a position from its own chain alone. Orders whose events fail are left out."""
    chain, name = market.chain, symbol(market.name)
    unsent = unsent_openings(connection)
    head = connection.head(chain.id).number
    count = pending_orders(connection, chain)
    ((filled, _, _),) = read_venue(connection, chain, "position", connection.account, name)
    try:
        orders = _own_trades(AccountLogs(connection), chain, count, head, {name: filled}, unsent)
    except FlowkeeperError as error:
        connection.progress(f"warning: the pending orders are unknown: {error}")
        orders = [_unsent_trade(connection, one) for one in unsent if one.chain == chain.id]
    return VenuePosition(market.name, filled, tuple(orders))


def add_pending(
    logs: AccountLogs,
    newest: Newest,
    sources: Sequence[SealedState],
    unsent: Sequence[UnsentOpening],
) -> None:
    """Add the pending trades to `newest`, with the credit that they need."""
    connection, trades = logs.connection, list[PendingTrade]()
    for venue in newest.state.venues:
        chain = connection.chain(venue.chain)
        legs = (leg for leg in newest.legs if (leg.chain, leg.kind) == (chain.id, LegKind.PERP))
        held = {leg.market: leg.size for leg in legs}
        try:
            head = newest.heads[chain.id].number
            trades += _own_trades(logs, chain, venue.pending_orders, head, held, unsent)
            if (held or venue.credit_expiry or venue.pending_orders) and chain.contract("Escrow"):
                trades += _locked_trades(logs, chain, sources)
        except FlowkeeperError as error:
            newest.pending_unknown = str(error)
    newest.state = replace(newest.state, pending=tuple(trades))
    for place, limit in newest.credits.items():
        openings = [one for one in trades if one.chain == place[0] and not one.closes]
        if more := sum(one.margin_uusd + one.fees_uusd for one in openings):
            newest.needed_credits[place] = min(limit, newest.needed_credits.get(place, 0) + more)


def _own_trades(
    logs: AccountLogs,
    chain: ChainSpec,
    count: int,
    head: int,
    held: dict[bytes, int],
    unsent: Sequence[UnsentOpening],
) -> list[PendingTrade]:
    """Return the result of `_orders`, and the openings listed before `head` that it lacks."""
    waiting = [one for one in unsent if one.chain == chain.id]
    listed = sent_after(logs.connection) if waiting else {}
    end = sys.maxsize if count else head + 1  # a later order is not in a queue that was empty
    for one in list(waiting):
        block = listed.get(one)
        if block is not None and _is_ordered(logs, chain, one, range(block + 1, end)):
            waiting.remove(one)
    orders = _orders(logs, chain, count, head, held)
    queued = {(order.market, order.size) for order in orders if not order.closes}
    # A command that has ended since the first reading may have sent its order meanwhile.
    waiting = [one for one in waiting if one in listed or (one.market, one.size) not in queued]
    return [*orders, *(_unsent_trade(logs.connection, one) for one in waiting)]


def _orders(
    logs: AccountLogs, chain: ChainSpec, count: int, head: int, held: dict[bytes, int]
) -> list[PendingTrade]:
    """Return the orders of a queue whose length, and then the sizes `held`, were read after `head`.

    Raises:
        UnreachableError: the endpoint's events lack some of them.
    """
    if not count:
        return []
    for first in (max(chain.start_block, head - LOG_SPAN // 2), None):
        *_, events = logs.read(chain, first).runs or [()]  # an older run can lack a fill
        ends = {unsigned(log.data, 0): log for log in events if log.topics[0] == FILLED_TOPIC}
        last = max((number for number, log in ends.items() if log.block.number <= head), default=0)
        # The words of an `Ordered` event are: number, market, size, whether it closes, price limit.
        queued = [
            log for log in events if log.topics[0] == ORDERED_TOPIC and unsigned(log.data, 0) > last
        ]
        if len(queued) >= count:
            return [
                _ordered(logs.connection, chain, log.data)
                for log in queued
                if not _has_ended(ends.get(unsigned(log.data, 0)), events, held)
            ]
    raise UnreachableError("the endpoint's events lack a pending order", where=f"chain {chain.id}")


def _is_ordered(logs: AccountLogs, chain: ChainSpec, opening: UnsentOpening, blocks: range) -> bool:
    """Return whether one of some blocks has an order with an opening's terms."""
    terms = symbol(opening.market), opening.size, 0
    return any(
        (log.data[32:64], signed(log.data, 2), unsigned(log.data, 3)) == terms
        for log in logs.read(chain, blocks.start).since(blocks.start)
        if log.topics[0] == ORDERED_TOPIC and log.block.number in blocks
    )


def _unsent_trade(connection: Connection, opening: UnsentOpening) -> PendingTrade:
    chain, name = connection.chain(opening.chain), symbol(opening.market)
    return replace(_trade(connection, chain, name, opening.size, closes=False), is_unsent=True)


def _has_ended(end: Log | None, events: Sequence[Log], held: dict[bytes, int]) -> bool:
    """Return whether an order was cancelled, or filled before the sizes `held` were read."""
    if end is None or not signed(end.data, 2):
        return end is not None
    market = end.data[32:64]
    return any(
        (log.topics[0], log.topics[-1]) == (POSITION_TOPIC, market)
        and log.block.number >= end.block.number
        and signed(log.data, 0) == held.get(market, 0)
        for log in events
    )


def _ordered(connection: Connection, chain: ChainSpec, data: bytes) -> PendingTrade:
    trade = _trade(connection, chain, data[32:64], signed(data, 2), closes=bool(unsigned(data, 3)))
    if unsigned(data, 4) == FLOW_LIMIT:
        return replace(trade, placed_by="flow")
    return trade if ordering_side(data) is None else replace(trade, placed_by="trigger")


def _locked_trades(
    logs: AccountLogs, chain: ChainSpec, sources: Sequence[SealedState]
) -> Iterator[PendingTrade]:
    """Yield the locked legs on one chain, and then raise if its newest events are not all read."""
    connection, escrow = logs.connection, logs.connection.address(chain, "Escrow")
    cuts = [source.cut[chain.id] for source in sources if chain.id in source.cut]
    cut = min(cuts) if cuts else connection.final_head(chain.id).number
    is_listed = any(source.flow_legs is not None for source in sources)
    first = max(chain.start_block, cut + 1 - (0 if is_listed else LOG_SPAN))
    events = logs.flow_locks.read(chain, first)
    locks = [lock for source in sources for lock in source.flow_legs or ()]
    locks += (decoded(chain.id, escrow, *log.topics[1:], log.data) for log in events.since(first))
    for lock in dict.fromkeys(locks):
        if lock.leg.chain == chain.id and _is_locked_trade(connection, chain, lock):
            leg = lock.leg
            size = leg.amount * (leg.opens or 1)
            trade = _trade(connection, chain, leg.market, size, closes=not leg.opens)
            yield replace(trade, placed_by="flow", flow=hex_of(lock.flow))
    if (events.unread or 0) > cut:
        raise UnreachableError(f"the newest flows of chain {chain.id} are not all read")


def _is_locked_trade(connection: Connection, chain: ChainSpec, lock: EscrowedLeg) -> bool:
    """Return whether a leg can still change the account's position at a chain's venue."""
    leg = lock.leg
    own = connection.owner, connection.index, chain.contract("Perps"), STAGE_LOCKED
    if not leg.trades or (leg.payer, leg.account, leg.vault, lock.stage) != own:
        return False
    escrow = chain.id, leg.escrow, "Escrow"
    if connection.read(*escrow, "stage", lock.flow, leg.hash)[0] != STAGE_LOCKED:
        return False
    return bool(connection.read(*escrow, "outcome", lock.flow)[0] != _ABORTED)


def _trade(
    connection: Connection, chain: ChainSpec, name: bytes, size: int, *, closes: bool
) -> PendingTrade:
    market, feed = market_terms(connection, chain, name)
    market = replace(market, price_e8=connection.feed_answer(chain.id, feed))
    return PendingTrade(
        chain.id,
        market.name,
        market.decimals,
        size=abs(size) if closes else size,
        closes=closes,
        notional_uusd=market.notional(size),
        margin_uusd=ppm_ceil(market.notional(size), market.initial_ppm),
        fees_uusd=market.fees(size),
    )
