"""Find the side of a hedge that stays open after a close that the owner did not order.

Each venue has its own feed, so triggers at one price can fire apart, and a wind-down closes only
the side at a stopped feed. A liquidation has the same events as that. Only the venues' events are
used, so every machine finds the same. The *unhedged* size is what such closes added to the net
position. It shrinks with each change in the other direction. It ends when the owner adds to the
open side or changes one of its triggers, which shows that the owner means to keep it.
"""

import heapq
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import islice

from keeper.chain.port import BlockRef, Log
from keeper.common.amounts import format_units
from keeper.common.errors import FlowkeeperError, UnreachableError
from keeper.common.units import ChainId, symbol
from keeper.contracts.records.events import signed, unsigned
from keeper.contracts.records.perps import (
    FILLED_TOPIC,
    ORDERED_TOPIC,
    POSITION_TOPIC,
    REALISED_TOPIC,
    TRIGGER_SET_TOPIC,
    logged_trigger,
)
from keeper.contracts.triggers import DUST_UUSD
from keeper.trader.account.logs import AccountLogs, ChainLogs
from keeper.trader.account.newest import read_venue
from keeper.trader.account.state import PerpPosition
from keeper.trader.account.statement import Statement
from keeper.trader.account.triggers import trigger_text
from keeper.trader.connection.session import Connection
from keeper.trader.history.triggers import TriggerEvents

MAX_EVENTS = 64
"""The newest events of a market that are replayed. Each costs one request for its time."""
UNKNOWN = "it is unknown whether one side of a hedge has been closed"
CONFIRM_S = 30
"""How long a protection must find a side open before it closes it. Meanwhile its own feed usually
reaches its trigger too, and a short reorg or one wrong answer has passed."""
_FORCED = "a liquidation or a wind-down"


@dataclass(frozen=True, slots=True)
class _MarketEvent:
    """A signed `change` of a position, an order that `opens` a size, or a changed trigger.

    `cause` names what made a close that the owner did not order.
    """

    block: BlockRef
    change: int = 0
    cause: str = ""
    opens: int = 0
    changes_trigger: bool = False


@dataclass(frozen=True, slots=True)
class UnhedgedSide:
    """The unhedged `size` of some `positions`, since a `cause` closed the other side."""

    positions: tuple[PerpPosition, ...]
    size: int
    cause: str
    closed_in: BlockRef

    @property
    def is_fired(self) -> bool:
        """Whether a trigger of the open side has fired too."""
        return any(one.is_fired for held in self.positions for one in held.triggers)

    def text(self, *, closes: bool) -> str:
        """Return the warning, for a command that `closes` this size or for any other."""
        held = self.positions[0]
        side, other = ("long", "short") if held.size > 0 else ("short", "long")
        chains = " and ".join(str(position.chain) for position in self.positions)
        advice = "close it, hedge it again, or change one of its triggers to keep it"
        if closes:
            advice = f"this command closes that size in {CONFIRM_S} s; stop the command to keep it"
        return (
            f"UNHEDGED: {self.cause} closed the {held.market} {other} on chain"
            f" {self.closed_in.chain}, and {format_units(self.size, held.decimals)} of the {side}"
            f" on chain {chains} is still open; "
        ) + ("its own trigger has fired" if self.is_fired else advice)


class _BlockTimes(dict[BlockRef, int]):
    """The times that a connection has requested."""


def unhedged_sides(
    logs: AccountLogs, statement: Statement, since: Mapping[ChainId, int] | None = None
) -> list[UnhedgedSide]:
    """Return the open sides, as far back as the events are read.

    Raises:
        FlowkeeperError: the events cannot be read, lag, or do not reach back to the blocks `since`.
    """
    connection, positions = logs.connection, statement.state.positions
    venues = [chain for chain in connection.venues if chain.id in statement.traded]
    # Without orders, a venue's events do not tell the owner's trades from others.
    has_orders = any(connection.spec.contracts_on(at.id).delays_orders for at in venues)
    if not positions or len(venues) < 2 or not has_orders:
        return []
    read = {chain.id: logs.read(chain) for chain in venues}
    for chain, block in (since or {}).items():
        if chain in read and (read[chain].unread or 0) > block:
            raise UnreachableError(f"the events of chain {chain} are not all read")
    markets = dict.fromkeys(held.market for held in positions)
    by_market = ([held for held in positions if held.market == name] for name in markets)
    return [side for held in by_market if (side := _in_market(connection, statement, read, held))]


def unhedged_warnings(
    logs: AccountLogs, statement: Statement, *, closes: bool = False
) -> list[str]:
    """Return a warning for each open side, or the cause for which they are unknown."""
    try:
        return [side.text(closes=closes) for side in unhedged_sides(logs, statement)]
    except FlowkeeperError as error:
        return [f"{UNKNOWN}: {error}"]


def _in_market(
    connection: Connection,
    statement: Statement,
    read: Mapping[ChainId, ChainLogs],
    held: Sequence[PerpPosition],
) -> UnhedgedSide | None:
    sizes = dict.fromkeys(read, 0) | {position.chain: position.size for position in held}
    market = symbol(held[0].market)
    for chain, logs in read.items():
        may_be_hedge = any(position.chain != chain for position in held)
        has_orders = connection.spec.contracts_on(chain).delays_orders
        if may_be_hedge and has_orders and logs.unread and _starts_with_forced_close(logs, market):
            raise UnreachableError(
                f"{_FORCED} has reduced {held[0].market} on chain {chain}, and the earlier events"
                " are not read yet"
            )
    events = [
        _events(connection, logs.runs[-1], market, sizes[chain], statement.heads[chain].number)
        for chain, logs in read.items()
        if logs.runs
    ]
    if not any(event.cause for of_chain in events for event in of_chain):
        return None
    starts = (connection.head(at, one.unread).timestamp for at, one in read.items() if one.unread)
    timeline = list(_newest_first(connection, events, sizes, max(starts, default=0)))
    size, close = _replay(timeline[::-1])
    if close is None:
        return None
    side = _sign(close.change)
    size = min(size, side * sum(sizes.values()))
    if size <= 0 or 0 < size * held[0].price_e8 < DUST_UUSD * 10 ** (held[0].decimals + 2):
        return None
    positions = tuple(position for position in held if position.size * side > 0)
    return UnhedgedSide(positions, size, close.cause, close.block)


def _starts_with_forced_close(logs: ChainLogs, market: bytes) -> bool:
    """Return whether a market's first event is a close without an order. It lacks the old size."""
    *_, run = logs.runs or [()]
    for at, log in enumerate(run):
        if log.topics[0] == POSITION_TOPIC and log.topics[2] == market:
            later = {one.topics[0] for one in run[at:] if one.transaction == log.transaction}
            return REALISED_TOPIC in later and FILLED_TOPIC not in later
    return False


def _events(
    connection: Connection, run: Sequence[Log], market: bytes, present: int, head: int
) -> list[_MarketEvent]:
    """Return one venue's events in a market, oldest first.

    They end at the `present` size, which was read at the block `head` or soon after it.
    """
    trading = POSITION_TOPIC, ORDERED_TOPIC, FILLED_TOPIC
    trades = {log.transaction for log in run if log.topics[0] in trading}
    events, orders = list[_MarketEvent](), dict[int, bytes]()
    size: int | None = None
    names: list[bytes] = []
    for log in run:
        if log.block.number > head and size == present:
            break
        head = max(head, log.block.number)
        topic, is_in_market = log.topics[0], log.data[32:64] == market
        if topic == POSITION_TOPIC and log.topics[2] == market:
            before, size = size, signed(log.data, 0)
            change = 0 if before is None else size - before
            has_orders = connection.spec.contracts_on(log.block.chain).delays_orders
            is_forced = has_orders and abs(size) < abs(before or 0)  # unless a fill follows
            events.append(_MarketEvent(log.block, change, _FORCED if is_forced else ""))
        elif topic == ORDERED_TOPIC and is_in_market:
            orders[unsigned(log.data, 0)] = log.data
            if not unsigned(log.data, 3):
                events.append(_MarketEvent(log.block, opens=signed(log.data, 2)))
        elif topic == FILLED_TOPIC and is_in_market and signed(log.data, 2) and events:
            kind = TriggerEvents(orders.get(unsigned(log.data, 0), b"")).placed_by()
            cause = trigger_text(kind) if kind else ""
            events[-1] = replace(events[-1], change=signed(log.data, 2), cause=cause)
        elif topic == TRIGGER_SET_TOPIC and log.transaction not in trades:
            chain = connection.chain(log.block.chain)
            names = names or list(read_venue(connection, chain, "markets")[0])
            index = logged_trigger(log.topics, log.data)[0] // 2
            if names[index : index + 1] == [market]:
                events.append(_MarketEvent(log.block, changes_trigger=True))
    if size not in (None, present):
        raise UnreachableError(f"the events of chain {run[0].block.chain} lag behind its position")
    return [event for event in events if event != _MarketEvent(event.block)]


def _newest_first(
    connection: Connection,
    events: Sequence[Sequence[_MarketEvent]],
    sizes: Mapping[ChainId, int],
    start: int,
) -> Iterator[tuple[_MarketEvent, Mapping[ChainId, int]]]:
    """Yield each event with the sizes before it, back to the time `start` or to no position."""
    times = connection.memory(_BlockTimes)

    def time_of(event: _MarketEvent) -> int:
        block = event.block
        if block not in times:
            if len(times) > 16 * MAX_EVENTS:  # enough for all markets
                times.clear()
            times[block] = connection.head(block.chain, block.number).timestamp
        return times[block]

    merged = heapq.merge(*map(reversed, events), key=time_of, reverse=True)
    for event in islice(merged, MAX_EVENTS):
        if time_of(event) < start or not any(sizes.values()):
            return
        sizes = {**sizes, event.block.chain: sizes[event.block.chain] - event.change}
        yield event, sizes


def _replay(
    timeline: Sequence[tuple[_MarketEvent, Mapping[ChainId, int]]],
) -> tuple[int, _MarketEvent | None]:
    """Return the unhedged size after some events, and the close that last raised it."""
    size, close = 0, None
    for event, before in timeline:
        side = _sign(event.change)
        if close:
            kept = before[event.block.chain] if event.changes_trigger else event.opens
            if side == -_sign(close.change):
                size -= abs(event.change)
            if size <= 0 or kept * close.change > 0:
                size, close = 0, None
        if event.cause and any(held * side > 0 for held in before.values()):
            net = side * sum(before.values())
            if added := max(0, net + abs(event.change)) - max(0, net):
                size = added + (size if close and _sign(close.change) == side else 0)
                close = event
    return size, close


def _sign(number: int) -> int:
    return (number > 0) - (number < 0)
