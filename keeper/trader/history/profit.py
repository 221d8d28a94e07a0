"""Add up an account's profit from its events and the keepers' statement.

    wallet's change + holdings' change
        = trades − discount − borrowing fee + pools' result + the collateral's change in price

No contract knows the borrowing fee. Keepers book it like a loss, so it is the remainder at the cut:

    booked = realised results − unsettled results − (payouts − payments, as they settled)

A loan is booked in the same way, so a lender's fee merges with the result of its loans. So do the
keepers' corrections of a liquidation: the debt from an outvoted feed, a refund or a write-off.
"""

import math
import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace

from keeper.chain.bitcoin.hub_events import EXIT_KEY_TOKEN
from keeper.chain.port import Log
from keeper.common.amounts import dollars
from keeper.common.errors import FlowkeeperError, UnreachableError
from keeper.common.legs import LegKind
from keeper.common.timing.clock import CLOCK
from keeper.common.units import PPM, ChainId, ppm_ceil, symbol, symbol_text
from keeper.contracts.records.events import signed, unsigned
from keeper.contracts.records.perps import FILLED_TOPIC, POSITION_TOPIC, REALISED_TOPIC
from keeper.contracts.records.pool import WISHED_TOPIC, PoolRequest, logged_request
from keeper.contracts.records.vault import WITHDRAW_REQUESTED_TOPIC
from keeper.settings.network import ChainSpec
from keeper.snapshot.queries.outcomes import RequestKind, RequestState
from keeper.trader.account.discount import discount_on, discount_ppm
from keeper.trader.account.keepers.quotes import read_quoting
from keeper.trader.account.logs import ChainLogs
from keeper.trader.account.past_values import PastValues, PastValueStore
from keeper.trader.account.queued_releases import polled_releases
from keeper.trader.account.state import ExpectedCharge, MarginAccountState, PerpPosition
from keeper.trader.account.statement import Missing, Statement, read_statement
from keeper.trader.connection.session import hex_of
from keeper.trader.history.fills import HistoryReader, ProfitTotals, TradeHistory, has_liquidation
from keeper.trader.history.movements import BalanceChange, BalanceMovement, balance_changes
from keeper.trader.history.purposes import TransferCause, trade_causes, with_purposes

SHOW_REQUESTS, HISTORY_REQUESTS = 30, 200
"""The look-ups of one call. A page repeats `show` every few seconds."""
WRITE_OFF_UUSD = 10_000
"""No fee is negative, so a remainder of minus a cent or less is a debt that was written off."""
REUSE_S = 20
"""The history uses the statement of a `show` for this long. It reads only the sealed part."""
UNSETTLED_S = 3_600
"""A trade is settled within this time, so a later payment is not for a trade that is unlisted."""
MAX_GAP_PPM = 20_000
"""A venue's feed that is further from the others will have followed them by the time of a fill."""

_Logs = Mapping[ChainSpec, ChainLogs]
_PositionKey = tuple[ChainId, bytes]


@dataclass(frozen=True, slots=True)
class _Holding:
    """A position's entry value from a time until its next change, which 0 leaves open."""

    key: _PositionKey
    value_uusd: int
    since: int
    until: int
    is_current: bool

    def weight(self, now: int) -> int:
        return self.value_uusd * max(0, (self.until or now) - self.since)


@dataclass(frozen=True, slots=True)
class _Past:
    """The totals and holdings that were read while the account had the state `key`."""

    key: object
    totals: ProfitTotals
    holdings: Sequence[_Holding]


class ProfitReader:
    """Adds the costs that no trade's event shows to `show` and to the history."""

    def __init__(self, history: HistoryReader, store: PastValueStore) -> None:
        self._history, self._store = history, store
        self._connection = history.logs.connection
        self._past: _Past | None = None
        self._shown: tuple[float, Statement] | None = None

    def with_profit(self, state: MarginAccountState, statement: Statement) -> MarginAccountState:
        """Return a state with the profit that remains if all its positions are closed now."""
        self._shown = time.monotonic(), statement
        state = replace(state, positions=tuple(map(self._with_spread, state.positions)))
        try:
            past = self._read_past(statement)
        except FlowkeeperError as error:
            return replace(state, total_profit_unknown=str(error))
        if any(position.net_profit_uusd is None for position in state.positions):
            return replace(state, total_profit_unknown="a price is missing")
        results = Counter[ChainId]()
        for position in state.positions:
            results[position.chain] += self._closing_result(position)
        total = past.totals.profit_uusd + results.total()
        for leg in statement.legs:
            if leg.kind is LegKind.PERP and not leg.size:
                results[leg.chain] += leg.quote
        total -= sum(_unpayable(statement, chain, result) for chain, result in results.items())
        total -= discount_on(statement, sum(max(0, -result) for result in results.values()))
        positions = (self._with_costs(position, statement, past) for position in state.positions)
        return replace(state, total_profit_uusd=total, positions=tuple(positions))

    def with_movements(self, history: TradeHistory, limit: int) -> TradeHistory:
        """Return a history with its newest movements and its totals."""
        if not limit:
            return history
        try:
            with self._reading(HISTORY_REQUESTS) as past:
                statement, logs = self.recent_statement(), self._logs()
                rows = self._movements(statement, logs, past, limit)
                history = replace(history, movements=_named(history, rows, statement, logs, limit))
                history = _with_charges(history, statement.state.charges)
                _require_sealed(statement)
                totals = _totals(statement, logs, past)
                with suppress(FlowkeeperError):  # no other figure depends on the spread
                    totals = replace(totals, spread_uusd=sum(self._spreads(logs, past)))
                return replace(history, totals=totals)
        except FlowkeeperError as error:
            return replace(history, totals_unknown=str(error))

    @contextmanager
    def _reading(self, requests: int) -> Iterator[PastValues]:
        try:
            yield PastValues(self._connection, self._store, requests)
        finally:
            self._store.save()

    def recent_statement(self) -> Statement:
        """Return the statement of the last `show`, or else a new one."""
        if self._shown and time.monotonic() - self._shown[0] < REUSE_S:
            return self._shown[1]
        return read_statement(self._connection, self._history.logs, with_requests=False)

    def _logs(self) -> _Logs:
        chains = (chain for chain in self._connection.chains if chain.vault)
        return {chain: self._history.logs.read(chain, chain.start_block) for chain in chains}

    def _read_past(self, statement: Statement) -> _Past:
        """Read nothing while neither the account nor the keepers' figures for it change."""
        _require_sealed(statement)
        sealed, newest = statement.sealed, statement.newest
        final = sealed.legs, sealed.realised, sealed.omitted
        key = newest.legs, newest.realised, statement.state.charges, final
        if self._past is None or self._past.key != key:
            with self._reading(SHOW_REQUESTS) as past:
                logs = self._logs()
                totals = _totals(statement, logs, past)
                has_fee = totals.borrowing_fee_uusd and statement.state.positions
                holdings = list(_holdings(logs, past)) if has_fee else []
            self._past = _Past(key, totals, holdings)
        known = self._past
        if known.totals.pools_uusd is None:
            return known
        change = _lent(statement) - known.totals.lent_uusd  # it follows the pools' values
        pools, profit = known.totals.pools_uusd + change, known.totals.profit_uusd + change
        return replace(known, totals=replace(known.totals, pools_uusd=pools, profit_uusd=profit))

    def _with_spread(self, position: PerpPosition) -> PerpPosition:
        spread = self._closing_result(position, is_quiet=False) - self._closing_result(position)
        return replace(position, spread_uusd=spread)

    def _closing_result(self, position: PerpPosition, *, is_quiet: bool = True) -> int:
        """Return the result of closing a position at a quote, or else at its feed."""
        chain = self._connection.chain(position.chain)
        market = self._history.market(chain, symbol(position.market))[0]
        feed_e8 = position.venue_price_e8
        if abs(feed_e8 - position.price_e8) * PPM > position.price_e8 * MAX_GAP_PPM:
            feed_e8 = position.price_e8
        bound_e8 = replace(market, price_e8=feed_e8).bound(buys=position.size < 0)
        price_e8 = bound_e8 if is_quiet else feed_e8
        if market.is_quoted and (price := read_quoting(self._connection, chain, market.name).price):
            _, price_e8 = price.quote(-position.size, market.decimals)
        change = position.size * (price_e8 - position.price_e8) // 10 ** (position.decimals + 2)
        fees = replace(market, price_e8=price_e8).fees(position.size)
        return int(position.profit_uusd + position.funding_uusd + change - fees)

    def _with_costs(
        self, position: PerpPosition, statement: Statement, past: _Past
    ) -> PerpPosition:
        """Add a position's own total, in which positions share the fee by value and time."""
        if (fee := past.totals.borrowing_fee_uusd) is None or past.totals.written_off_uusd:
            return position
        chain, name = self._connection.chain(position.chain), symbol(position.market)
        now = CLOCK.unix_s()
        market = self._history.market(chain, name)[0]
        own = (one for one in past.holdings if one.is_current and one.key == (chain.id, name))
        weights = sum(one.weight(now) for one in past.holdings)
        share = fee * sum(one.weight(now) for one in own) // weights if weights else 0
        opening_fees = replace(market, price_e8=position.entry_price_e8).fees(position.size)
        total = self._closing_result(position) - opening_fees - share
        total -= _unpayable(statement, chain.id, total)
        return replace(position, total_profit_uusd=total - discount_on(statement, -total))

    def _movements(
        self, statement: Statement, logs: _Logs, past: PastValues, limit: int
    ) -> tuple[BalanceMovement, ...]:
        rows = []
        times = PastValues(self._connection, self._store, limit * len(logs))
        for chain, chain_logs in logs.items():
            changes = balance_changes(chain, chain_logs, past)[-limit:]
            notes = self._queue_notes(chain, changes)
            for change in reversed(changes):
                log, token = change.log, change.token
                row = BalanceMovement(
                    chain.id,
                    log.block.number,
                    times.time(log),
                    hex_of(log.transaction),
                    change.kind,
                    symbol_text(token.asset),
                    token.decimals,
                    change.amount,
                    note=notes.get(log, ""),
                    balance=unsigned(log.data, 0),
                )
                with suppress(FlowkeeperError):  # the totals then name the cause
                    if change.is_transfer:
                        value, discount = _valued(statement, chain, change, past)
                        row = replace(row, value_uusd=value, discount_uusd=discount)
                rows.append(row)
        return tuple(sorted(rows, key=lambda row: -row.time)[:limit])

    def _queue_notes(self, chain: ChainSpec, changes: Sequence[BalanceChange]) -> dict[Log, str]:
        """Return a note for the event of each withdrawal that may not be paid yet."""
        withdrawals = [change for change in changes if change.kind == "withdrawal"]
        newest = {change.log.address: change.log for change in withdrawals}
        try:
            queued = {
                (release.transaction, release.token)
                for vault, log in newest.items()
                for release in polled_releases(self._history.logs, chain, vault, log)
            }
        except FlowkeeperError:
            return dict.fromkeys(newest.values(), "the vault's queue cannot be read")
        unpaid = (one.log for one in withdrawals if (one.log.transaction, one.token) in queued)
        return dict.fromkeys(unpaid, "queued, not paid yet")

    def _spreads(self, logs: _Logs, past: PastValues) -> Iterator[int]:
        """Yield the cost of each fill at a feed's last price, worsened by its threshold."""
        for chain, chain_logs in logs.items():
            for log in chain_logs.since(0):
                # The words of a `Filled` event are: number, market, size, price, reason.
                if log.topics[0] == FILLED_TOPIC and (size := signed(log.data, 2)):
                    market, feed = self._history.market(chain, log.data[32:64])
                    for price_e8 in dict.fromkeys(past.prices(log, feed)):
                        spread_e8 = ppm_ceil(price_e8, market.threshold_ppm)
                        worse_e8 = price_e8 + (spread_e8 if size > 0 else -spread_e8)
                        if unsigned(log.data, 3) == worse_e8:
                            yield replace(market, price_e8=spread_e8).notional(size)


def _named(
    history: TradeHistory,
    rows: Sequence[BalanceMovement],
    statement: Statement,
    logs: _Logs,
    limit: int,
) -> tuple[BalanceMovement, ...]:
    """Return movements with their purposes. Each list is newest first, and cut at `limit`."""
    events = (log for one in logs.values() for log in one.since(0))
    wishes = {log: _wish(log) for log in events if log.topics[0] == WISHED_TOPIC}
    causes = [
        TransferCause(wish.at, "loan", wish.lend)
        for log, wish in wishes.items()
        if _may_have_lent(statement, log)
    ]
    causes += trade_causes(history.entries)
    oldest = [items[-1].time for items in (history.entries, rows) if len(items) >= limit]
    paid_until = rows[-1].time if len(rows) >= limit else 0
    named = with_purposes(
        rows[::-1],
        (cause for cause in causes if cause.time >= paid_until),
        known_since=max(oldest) + UNSETTLED_S if oldest else 0,
        left_at=min((wish.at for wish in wishes.values() if wish.part), default=math.inf),
    )
    return tuple(named)[::-1]


def _wish(log: Log) -> PoolRequest:
    return logged_request(log.topics[1], unsigned(log.topics[2], 0), log.data)


def _with_charges(history: TradeHistory, charges: Sequence[ExpectedCharge]) -> TradeHistory:
    """Note each position's expected charges at its newest liquidation."""
    owed = Counter[tuple[ChainId, str]]()
    for charge in charges:
        owed[charge.chain, charge.market] += charge.amount_uusd
    entries = list(history.entries)
    for at, entry in enumerate(entries):
        if entry.kind == "liquidation" and (uusd := owed.pop((entry.chain, entry.market), 0)):
            note = f"keepers are expected to charge {dollars(uusd)} for its outvoted feed"
            entries[at] = replace(entry, note="; ".join(filter(None, (entry.note, note))))
    return replace(history, entries=tuple(entries))


def _require_sealed(statement: Statement) -> None:
    """Raise `UnreachableError` unless a keeper has given the account's debts at a known cut."""
    for part in (Missing.DEBTS, Missing.FINAL_STATE):
        if cause := statement.unknown.get(part):
            raise UnreachableError(f"the unsettled fees are unknown: {cause}")


def _totals(statement: Statement, logs: _Logs, past: PastValues) -> ProfitTotals:
    """Return the totals without the spread, or raise `UnreachableError` with the cause."""
    sealed = statement.sealed
    events = [log for one in logs.values() for log in one.since(0)]
    for chain, chain_logs in logs.items():
        if chain_logs.unread is not None or not chain_logs.is_from_start:
            raise UnreachableError(f"the oldest events of chain {chain.id} are not read yet")
    if any(_registers_exit_key(log) for log in events):
        raise UnreachableError("the account can pay in bitcoin, which only keepers see")
    is_lender = bool(sealed.loans) or any(_may_have_lent(statement, log) for log in events)
    unsettled = sum(leg.quote for leg in sealed.legs if leg.kind is LegKind.PERP and not leg.size)
    booked = sum(sealed.realised.values()) - unsettled - sum(sealed.omitted.values())
    trades = discounts = 0
    for chain, chain_logs in logs.items():
        results = [log for log in chain_logs.since(0) if log.topics[0] == REALISED_TOPIC]
        trades += signed(results[-1].data, 0) if results else 0
        for change in balance_changes(chain, chain_logs, past):
            if change.is_transfer:
                value, discount = _valued(statement, chain, change, past)
                discounts += discount
                if change.log.block.number <= sealed.cut[chain.id]:
                    booked -= value + discount
    lent = _lent(statement)
    expected = sum(charge.amount_uusd for charge in statement.state.charges)
    is_liquidated = any(has_liquidation(logs[chain], sealed.cut[chain.id]) for chain in logs)
    is_forgiven = booked <= -WRITE_OFF_UUSD and not is_lender and (is_liquidated or not discounts)
    written_off = -booked if is_forgiven else 0
    return ProfitTotals(
        trades_uusd=trades,
        discount_uusd=discounts,
        borrowing_fee_uusd=None if is_lender else booked + written_off,
        may_include_charges=is_liquidated,
        pools_uusd=lent - booked if is_lender else None,
        lent_uusd=lent,
        profit_uusd=trades - discounts - booked - expected + lent,
        expected_charges_uusd=expected,
        written_off_uusd=written_off,
    )


def _valued(
    statement: Statement, chain: ChainSpec, change: BalanceChange, past: PastValues
) -> tuple[int, int]:
    """Return the signed µUSD of a transfer, and its discount by the rules in force today."""
    value = change.value(chain, past, statement.sealed.parameters.clearing.settlement_assets)
    rate_ppm = discount_ppm(statement, change.token.asset) if change.kind == "payment" else 0
    return value, -value * rate_ppm // PPM


def _lent(statement: Statement) -> int:
    return sum(loan.yours_uusd + loan.joining_uusd for loan in statement.sealed.loans)


def _may_have_lent(statement: Statement, log: Log) -> bool:
    """Return whether an event is a final request to lend that is not known to be refused."""
    chain = log.block.chain
    sealed = statement.sealed
    if log.topics[0] != WISHED_TOPIC or log.block.number > sealed.cut[chain]:
        return False
    wish = _wish(log)
    refused = (at for at in sealed.requests or () if at.state is RequestState.REFUSED)
    keys = {(at.kind, at.chain, at.number, at.time) for at in refused}
    return not wish.part and (RequestKind.LEND, chain, wish.place, wish.at) not in keys


def _unpayable(statement: Statement, chain: ChainId, result: int) -> int:
    """Return the part of a gain that its pool cannot pay."""
    return ppm_ceil(max(0, result), PPM - statement.sealed.payable.get(chain, PPM))


def _registers_exit_key(log: Log) -> bool:
    return log.topics[0] == WITHDRAW_REQUESTED_TOPIC and log.topics[2][12:] == EXIT_KEY_TOKEN


def _holdings(logs: _Logs, past: PastValues) -> Iterator[_Holding]:
    """Yield each time between two changes of a position."""
    for chain, chain_logs in logs.items():
        until, is_current = dict[bytes, int](), dict[bytes, bool]()
        for log in reversed(chain_logs.since(0)):
            if log.topics[0] == POSITION_TOPIC:
                market = log.topics[2]
                size = signed(log.data, 0)
                since = past.time(log)
                is_current[market] = is_current.get(market, True) and bool(size)
                value = abs(signed(log.data, 1)) if size else 0
                key = chain.id, market
                yield _Holding(key, value, since, until.get(market, 0), is_current[market])
                until[market] = since
