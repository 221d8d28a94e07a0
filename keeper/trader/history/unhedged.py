"""Find the side of a hedge that stays open after a trigger has closed the other side.

Each venue has its own feed, so triggers at one price can fire apart. Only the venues' events are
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
    TRIGGER_SET_TOPIC,
    logged_trigger,
)
from keeper.contracts.triggers import DUST_UUSD
from keeper.trader.account.logs import AccountLogs, ChainLogs
from keeper.trader.account.state import PerpPosition, read_venue
from keeper.trader.account.statement import Statement
from keeper.trader.account.triggers import TriggerKind, has_triggers, trigger_text
from keeper.trader.connection.session import Connection
from keeper.trader.history.triggers import TriggerEvents

MAX_EVENTS = 64
"""The newest events of a market that are replayed. Each costs one request for its time."""
UNKNOWN = "it is unknown whether a trigger has closed one side of a hedge"


@dataclass(frozen=True, slots=True)
class _MarketEvent:
    """A signed `change` of a position, an order that `opens` a size, or a changed trigger."""

    block: BlockRef
    change: int = 0
    placed_by: TriggerKind | None = None
    opens: int = 0
    changes_trigger: bool = False


@dataclass(frozen=True, slots=True)
class UnhedgedSide:
    """The unhedged `size` of some `positions`, since a trigger's close in the block `closed_in`."""

    positions: tuple[PerpPosition, ...]
    size: int
    kind: TriggerKind
    closed_in: BlockRef

    @property
    def is_fired(self) -> bool:
        """Whether a trigger of the open side has fired too."""
        return any(one.is_fired for held in self.positions for one in held.triggers)

    def __str__(self) -> str:
        held = self.positions[0]
        side, other = ("long", "short") if held.size > 0 else ("short", "long")
        chains = " and ".join(str(position.chain) for position in self.positions)
        advice = "close it, hedge it again, or change one of its triggers to keep it"
        return (
            f"UNHEDGED: {trigger_text(self.kind)} closed the {held.market} {other} on chain"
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
    if not positions or len(venues) < 2 or not any(has_triggers(connection, at) for at in venues):
        return []
    read = {chain.id: logs.read(chain) for chain in venues}
    for chain, block in (since or {}).items():
        if chain in read and (read[chain].unread or 0) > block:
            raise UnreachableError(f"the events of chain {chain} are not all read")
    topics = {log.topics[0] for one in read.values() for log in one.since(0)}
    if TRIGGER_SET_TOPIC not in topics and not any(held.triggers for held in positions):
        return []
    markets = dict.fromkeys(held.market for held in positions)
    by_market = ([held for held in positions if held.market == name] for name in markets)
    return [side for held in by_market if (side := _in_market(connection, statement, read, held))]


def unhedged_warnings(logs: AccountLogs, statement: Statement) -> list[str]:
    """Return a warning for each open side, or the cause for which they are unknown."""
    try:
        return list(map(str, unhedged_sides(logs, statement)))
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
    events = [
        _events(connection, logs.runs[-1], market, sizes[chain], statement.heads[chain].number)
        for chain, logs in read.items()
        if logs.runs
    ]
    if not any(event.placed_by for of_chain in events for event in of_chain):
        return None
    starts = (connection.head(at, one.unread).timestamp for at, one in read.items() if one.unread)
    timeline = list(_newest_first(connection, events, sizes, max(starts, default=0)))
    size, close = _replay(timeline[::-1])
    if close is None or close.placed_by is None:
        return None
    side = _sign(close.change)
    size = min(size, side * sum(sizes.values()))
    if size <= 0 or 0 < size * held[0].price_e8 < DUST_UUSD * 10 ** (held[0].decimals + 2):
        return None
    positions = tuple(position for position in held if position.size * side > 0)
    return UnhedgedSide(positions, size, close.placed_by, close.block)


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
            events.append(_MarketEvent(log.block, 0 if before is None else size - before))
        elif topic == ORDERED_TOPIC and is_in_market:
            orders[unsigned(log.data, 0)] = log.data
            if not unsigned(log.data, 3):
                events.append(_MarketEvent(log.block, opens=signed(log.data, 2)))
        elif topic == FILLED_TOPIC and is_in_market and signed(log.data, 2) and events:
            kind = TriggerEvents(orders.get(unsigned(log.data, 0), b"")).placed_by()
            events[-1] = replace(events[-1], change=signed(log.data, 2), placed_by=kind)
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
    """Return the unhedged size after some events, and the trigger's close that last raised it."""
    size, close = 0, None
    for event, before in timeline:
        side = _sign(event.change)
        if close:
            kept = before[event.block.chain] if event.changes_trigger else event.opens
            if side == -_sign(close.change):
                size -= abs(event.change)
            if size <= 0 or kept * close.change > 0:
                size, close = 0, None
        if event.placed_by and any(held * side > 0 for held in before.values()):
            net = side * sum(before.values())
            if added := max(0, net + abs(event.change)) - max(0, net):
                size = added + (size if close and _sign(close.change) == side else 0)
                close = event
    return size, close


def _sign(number: int) -> int:
    return (number > 0) - (number < 0)
