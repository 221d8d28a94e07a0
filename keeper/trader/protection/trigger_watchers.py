"""Say who watches each stop loss and take profit, by fresh evidence only."""

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace

from keeper.common.errors import ConfigError, FlowkeeperError
from keeper.common.timing.clock import CLOCK
from keeper.contracts.triggers import Side, fire_call
from keeper.trader.account.logs import AccountLogs
from keeper.trader.account.newest import read_venue
from keeper.trader.account.state import MarginAccountState, PerpPosition
from keeper.trader.account.statement import Statement
from keeper.trader.account.stopped_markets import stop_warning
from keeper.trader.account.triggers import PositionTrigger, TriggerPrices, market_index, side_of
from keeper.trader.connection.errors import RefusedError
from keeper.trader.connection.session import Connection
from keeper.trader.history.unhedged import unhedged_warnings
from keeper.trader.intents.intent import IntentStore
from keeper.trader.intents.steps import MonitorStep, read_step
from keeper.trader.protection.watch_gaps import GAP_S
from keeper.trader.venue.perps import read_market
from keeper.trader.venue.price_exits import PriceExits
from keeper.trader.venue.trigger_limits import limit_of
from keeper.trader.venue.trigger_outlook import TriggerOutlook
from keeper.trader.venue.trigger_review import danger_texts, unwatched_text

_CLOSE = "if this lasts, close the position yourself"
MAX_INTENTS = 16
"""The newest intents that are read. A running protection writes its file every few seconds."""


def with_watchers(
    logs: AccountLogs, store: IntentStore, statement: Statement, state: MarginAccountState
) -> MarginAccountState:
    """Return a state with its triggers' watchers and warnings, and this computer's limits."""
    connection = logs.connection
    positions = tuple(
        replace(held, triggers=tuple(_watched(connection, statement, at) for at in held.triggers))
        for held in state.positions
    )
    stored = [trigger for held in positions for trigger in held.triggers]
    warnings = [
        *unhedged_warnings(logs, statement),
        *danger_texts(statement),
        *TriggerOutlook.of(statement).open_sides(),
        *(f"{trigger} {trigger.problem}" for trigger in stored if trigger.problem),
        *(unwatched_text(statement, chain) for chain in sorted({one.chain for one in stored})),
    ]
    for exits in _running_exits(connection, store) if positions else ():
        places = {(held.chain, held.market) for held in exits.positions(state)}
        positions = tuple(
            _with_exits(held, exits) if (held.chain, held.market) in places else held
            for held in positions
        )
    return replace(state, positions=positions, warnings=(*state.warnings, *filter(None, warnings)))


def _watched(
    connection: Connection, statement: Statement, trigger: PositionTrigger
) -> PositionTrigger:
    try:
        if problem := limit_of(connection, TriggerOutlook.of(statement), trigger).problem:
            return replace(trigger, problem=problem)
        problem = _problem(connection, trigger)
    except FlowkeeperError as error:
        problem = f"could not be checked: {error}"
    is_watched = trigger.chain in statement.trigger_chains
    return replace(trigger, watcher="keepers" if is_watched else "unconfirmed", problem=problem)


def _problem(connection: Connection, trigger: PositionTrigger) -> str:
    """Ask the venue how far a trigger has got."""
    chain = connection.chain(trigger.chain)
    account = connection.account
    if trigger.is_fired:
        try:
            read_venue(connection, chain, "fill", account, account)
        except RefusedError:
            return "has fired, and its close waits for its price"
        return "has fired, but is not filled yet; if this lasts, run `keeper trade account fill`"
    try:
        slot = Side(trigger.is_above).slot(market_index(connection, chain, trigger.market))
        connection.call(chain.id, connection.address(chain, "Perps"), fire_call(account, slot))
    except RefusedError as error:
        if not any(text in error.reason for text in ("perps: not due", "perps: no position")):
            return f"cannot fire: {error.what}"
        if trigger.is_reached(read_market(connection, chain, trigger.market).price_e8):
            return f"was passed by a jump, and fires only at the feed's next round; {_CLOSE}"
        stopped = stop_warning(connection, chain, trigger.market)
        return stopped and f"may close late: {stopped}"
    return f"is reached, but its close is not queued yet; {_CLOSE}"


def _running_exits(connection: Connection, store: IntentStore) -> Iterator[PriceExits]:
    """Yield the limits of the account's protections that have just checked the price."""
    for name in store.newest_ids(MAX_INTENTS):
        with suppress(ConfigError):  # a damaged intent does not run
            intent = store.load(name)
            if intent.state != "running" or intent.index != connection.index:
                continue
            for step in map(read_step, intent.steps):
                if isinstance(step, MonitorStep) and step.open_exits:
                    age_s = CLOCK.unix_s() - (step.progress.watched_at or 0)
                    yield from [step.open_exits] if age_s <= GAP_S else []


def _with_exits(held: PerpPosition, exits: PriceExits) -> PerpPosition:
    limits = [
        PositionTrigger(
            chain=held.chain,
            market=held.market,
            kind=kind,
            price_e8=price,
            is_above=side_of(kind, held.size) is Side.ABOVE,
            watcher="this computer",
        )
        for kind, price in TriggerPrices(exits.stop_e8, exits.take_e8)
        if price
    ]
    return replace(held, triggers=(*held.triggers, *limits))
