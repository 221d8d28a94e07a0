"""Add the keepers' health, the positions' prices and the unfinalized events to a state."""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace

from keeper.chain.port import Log
from keeper.common.amounts import dollars
from keeper.common.errors import ConfigError, FlowkeeperError, UnreachableError
from keeper.common.legs import LegKind
from keeper.common.units import symbol
from keeper.contracts.records.events import signed, unsigned
from keeper.contracts.records.perps import (
    CREDIT_REQUESTED_TOPIC,
    CREDIT_SET_TOPIC,
    FILLED_TOPIC,
    ORDERED_TOPIC,
)
from keeper.contracts.records.vault import BALANCE_TOPIC, WITHDRAW_REQUESTED_TOPIC
from keeper.margin.engine import FUNDING_UNIT
from keeper.settings.network import ChainSpec
from keeper.trader.account.cancelled_withdrawals import cancelled_withdrawals
from keeper.trader.account.final_state import FinalValues
from keeper.trader.account.keepers.view import first_liquidation_price
from keeper.trader.account.newest import token_balance
from keeper.trader.account.order_queue import read_queue
from keeper.trader.account.state import (
    Balance,
    MarginAccountState,
    PerpPosition,
    UnfinalEvent,
    UnpaidWithdrawal,
)
from keeper.trader.account.statement import Missing, Statement
from keeper.trader.account.stopped_markets import stopped_text
from keeper.trader.account.triggers import trigger_text
from keeper.trader.account.unpaid_gains import small_gain_text
from keeper.trader.connection.reader import find_token
from keeper.trader.connection.session import Connection, hex_of
from keeper.trader.connection.waits import final_in_s, waits_on
from keeper.trader.history.fills import DEFAULT_ENTRIES, HistoryReader
from keeper.trader.history.triggers import TriggerEvents
from keeper.trader.notices import danger_warning, debt_warning
from keeper.trader.vault.balances import amount_text
from keeper.trader.vault.unpaid_withdrawals import unpaid_withdrawals
from keeper.trader.venue.feed_checks import doubt_text, wind_down_text
from keeper.trader.venue.holdings import flow_warnings


def standing(history: HistoryReader, statement: Statement) -> MarginAccountState:
    """Return the state that `Client.show` gives. A part that cannot be read gets its cause."""
    connection = history.logs.connection
    state = statement.state
    deducted, warning = cancelled_withdrawals(connection, statement)
    if warning:
        state = replace(state, warnings=(warning, *state.warnings))
    if doubt := doubt_text(statement):
        state = replace(state, warnings=(f"{doubt}; these figures may be wrong", *state.warnings))
    charges = (f"{charge}; the equity counts it already" for charge in state.charges)
    closes = (str(trade) for trade in state.pending if trade.flow and trade.closes)
    texts = (
        wind_down_text(connection, statement),
        *charges,
        *flow_warnings(state.pending),
        *closes,
    )
    state = replace(state, warnings=(*filter(None, texts), *state.warnings))
    served = statement.after_requests()
    if served.legs != statement.legs:
        state = replace(state, health_after_requests_ppm=served.estimated().state.health_ppm)
    if isinstance(margin := statement.keepers_margin(), str):
        state = replace(state, keepers_health_unknown=margin if statement.traded else "")
    elif margin.requirement:
        state = replace(state, keepers_health_ppm=margin.health_ppm)
        if not margin.healthy:
            warning = "keepers can liquidate this account now"
            state = replace(state, warnings=(warning, *state.warnings))
    for chain_id in sorted({key[0] for key in statement.sealed.unreliable}):
        warning = f"collateral on chain {chain_id} counts only in part for credit and withdrawals"
        state = replace(state, warnings=(*state.warnings, warning))
    if any(statement.sealed.omitted.values()) and (warning := small_gain_text(statement)):
        state = replace(state, warnings=(*state.warnings, warning))
    events, unknown = list[UnfinalEvent](), []
    withdrawals = list[UnpaidWithdrawal]()
    busy = {venue.chain for venue in state.venues if venue.pending_orders}
    for chain in connection.chains:
        try:
            if chain.id in busy and (cause := read_queue(connection, chain).cause):
                state = replace(state, warnings=(*state.warnings, cause))
            withdrawals.extend(unpaid_withdrawals(history.logs, statement, chain))
            events.extend(_in_flight(history, chain, statement) if chain.vault else ())
        except FlowkeeperError as error:
            unknown.append(str(error))
    stopped = (
        stopped_text(connection, connection.chain(held.chain), held.market)
        for held in state.positions
    )
    delayed = (str(one) for one in withdrawals if one.is_delayed)
    state = replace(
        state,
        warnings=(*state.warnings, *filter(None, stopped), *delayed),
        free_collateral_uusd=statement.releasable_uusd,
        withdrawals=tuple(withdrawals),
        balances=tuple(_with_withdrawable(statement, balance) for balance in state.balances),
        coins=tuple(_with_withdrawable(statement, row) for row in _coins(connection, statement)),
        lendable_uusd=statement.lendable_uusd,
        positions=tuple(_priced(history, deducted, position) for position in state.positions),
        in_flight=tuple(sorted(events, key=lambda event: event.final_in_s)),
        in_flight_unknown="; ".join(unknown),
    )
    urgent = debt_warning(statement), danger_warning(statement, state)
    return replace(state, warnings=(*filter(None, urgent), *state.warnings))


def _with_withdrawable(statement: Statement, balance: Balance) -> Balance:
    return replace(
        balance, withdrawable=statement.withdrawable(balance.chain, symbol(balance.token))
    )


def _coins(connection: Connection, statement: Statement) -> Iterator[Balance]:
    """Yield the balances on Bitcoin-family chains that keepers count."""
    sizes = {leg.chain: leg.size for leg in statement.legs if leg.kind is LegKind.COLLATERAL}
    for chain in connection.spec.chains:
        if chain.ledger and chain.id in sizes:
            yield token_balance(chain, chain.tokens[0], sizes[chain.id], 0, statement.newest.prices)


def _priced(history: HistoryReader, inputs: Statement, position: PerpPosition) -> PerpPosition:
    chain, name = history.logs.connection.chain(position.chain), symbol(position.market)
    key = chain.id, chain.contract("Perps"), name, LegKind.PERP
    leg, market = next(leg for leg in inputs.legs if leg.key == key), history.market(chain, name)[0]
    entry_e8 = -leg.quote * 10 ** (position.decimals + 2) // leg.size
    index = inputs.engine.marks.funding[leg.chain, leg.venue, name]
    funding = -leg.size * (index - leg.funding) // FUNDING_UNIT
    prices = entry_e8, position.price_e8
    fees = sum(replace(market, price_e8=price).fees(leg.size) for price in prices)
    return replace(
        position,
        notional_uusd=replace(market, price_e8=position.price_e8).notional(leg.size),
        entry_price_e8=entry_e8,
        liquidation_price_e8=None
        if Missing.COINS in inputs.unknown
        else first_liquidation_price(inputs.view, inputs.legs, name),
        funding_uusd=funding,
        fees_uusd=fees,
        net_profit_uusd=position.profit_uusd + funding - fees if position.price_e8 else None,
    )


def _in_flight(
    history: HistoryReader, chain: ChainSpec, statement: Statement
) -> Iterator[UnfinalEvent]:
    """Yield a chain's events above its final block, and then raise if some blocks are unread."""
    connection = history.logs.connection
    logs, cut = statement.events.get(chain.id), statement.sealed.cut.get(chain.id, 0)
    if logs and not logs.since(cut + 1) and (logs.unread or 0) <= cut:
        return  # the cut is final
    final, waits = connection.final_head(chain.id), waits_on(connection, chain.id)
    logs = logs or history.logs.read(chain, final.number + 1)
    recent = logs.since(final.number + 1)
    rows: list[tuple[int, str, str, str]] = [
        (log.block.number, kind, text, hex_of(log.transaction))
        for log, kind, text in (
            *_vault_events(connection, chain, recent),
            *_venue_requests(history, chain, recent),
        )
    ]
    for entry in history.entries(chain, logs, final.number + 1, DEFAULT_ENTRIES):
        kind = "liquidation" if entry.kind == "liquidation" else "trade"
        rows.append((entry.block, kind, str(entry), entry.transaction))
    for block, kind, text, sent in sorted(rows):
        yield UnfinalEvent(chain.id, kind, text, sent, final_in_s(waits, block, final, logs.head))
    if (logs.unread or 0) > final.number:
        raise UnreachableError(
            f"blocks up to {logs.unread} are not read yet, because the endpoint limits log queries",
            where=f"chain {chain.id}",
        )


def _venue_requests(
    history: HistoryReader, chain: ChainSpec, logs: Sequence[Log]
) -> Iterator[tuple[Log, str, str]]:
    """Yield the orders that are not filled, and a request for credit that has no answer."""
    filled = {unsigned(log.data, 0) for log in logs if log.topics[0] == FILLED_TOPIC}
    for log in logs:
        if log.topics[0] == ORDERED_TOPIC and unsigned(log.data, 0) not in filled:
            market = history.market(chain, log.data[32:64])[0]
            action = market.describe(signed(log.data, 2), bool(unsigned(log.data, 3)))
            kind = TriggerEvents(log.data).placed_by()
            cause = f", by {trigger_text(kind)}" if kind else ""
            yield log, "order", f"an unfilled order to {action}{cause}"
    changes = [log for log in logs if log.topics[0] in (CREDIT_REQUESTED_TOPIC, CREDIT_SET_TOPIC)]
    for log in changes[-1:]:
        if log.topics[0] == CREDIT_REQUESTED_TOPIC and (limit := unsigned(log.data, 0)):
            yield log, "credit", f"a request for a credit of {dollars(limit)}"


def _vault_events(
    connection: Connection, chain: ChainSpec, logs: Sequence[Log]
) -> Iterator[tuple[Log, str, str]]:
    """Yield each rise of a balance, and the withdrawals that are still open."""
    newest = {(log.address, log.topics): log for log in logs}
    balances: dict[tuple[bytes, bytes], int] = {}
    for log in logs:
        token, amount = find_token(chain, hex_of(log.topics[-1][12:])), unsigned(log.data, 0)
        if token and log.topics[0] == BALANCE_TOPIC:
            place = log.address, token.address
            if place not in balances:
                with suppress(UnreachableError, ConfigError):
                    final = FinalValues(connection, chain, log.address)
                    (balances[place],) = final.read("balance_of", token.address)
            before, balances[place] = balances.get(place), amount
            if before is None:
                yield log, "deposit", f"a new balance of {amount_text(amount, token)}"
            elif amount > before:
                yield log, "deposit", f"{amount_text(amount - before, token)} added to the account"
        elif (
            token
            and amount
            and newest.get((log.address, (WITHDRAW_REQUESTED_TOPIC, *log.topics[1:]))) is log
        ):
            yield log, "withdrawal", f"a request to withdraw {amount_text(amount, token)}"
