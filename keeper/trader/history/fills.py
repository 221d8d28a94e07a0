"""List an account's fills, fees and liquidations from its venues' events.

A venue logs these events of the account, in this order:

    a fill           Position, Realised (result less trading fee), Realised (the fill fee), Filled
    a cancellation   Realised (any fees), Filled
    a liquidation    Position, Realised (result less bonus), and the Awards contract's Executed

Before contract version 7, the fill fee comes first. From then on, `Due` names the last second in
which an order can be filled at a quote, and no earlier block can fill it at the feed.
"""

import csv
import io
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from decimal import Decimal
from functools import lru_cache, partial
from itertools import takewhile

from keeper.chain.port import Log
from keeper.common.amounts import dollars, format_units
from keeper.common.errors import ConfigError, FlowkeeperError
from keeper.common.formatting import utc_time
from keeper.common.text import printable
from keeper.common.units import PRICE_DECIMALS, QUOTE_DECIMALS, ChainId, ppm_ceil
from keeper.contracts.quotes import DueTerms
from keeper.contracts.records.events import signed, unsigned
from keeper.contracts.records.perps import (
    DUE_TOPIC,
    FILLED_TOPIC,
    FUNDING_TOPIC,
    POSITION_TOPIC,
    REALISED_TOPIC,
)
from keeper.margin.engine import FUNDING_UNIT
from keeper.settings.network import ChainSpec
from keeper.trader.account.logs import AccountLogs, ChainLogs
from keeper.trader.account.markets import market_terms
from keeper.trader.account.newest import read_venue
from keeper.trader.account.triggers import TRIGGER_NAMES
from keeper.trader.connection.session import hex_of
from keeper.trader.history.movements import BalanceMovement
from keeper.trader.history.triggers import TriggerEvents, trigger_events

DEFAULT_ENTRIES, MAX_ENTRIES = 20, 1_000
"""Each entry costs a request for its time."""
_CSV_COLUMNS = (
    *("time", "chain", "kind", "market", "size", "price_usd", "fee_usd", "realised_usd"),
    *("transaction", "note", "pricing", "token", "balance_change", "wallet_change"),
)


@dataclass(frozen=True, slots=True)
class HistoryEntry:
    """A fill, a cancelled order or a liquidation. A figure is None if the events do not show it.

    Args:
        kind: "open", "close", "cancelled" or "liquidation", which includes deleveraging.
        size: the signed change of the position.
        fee_uusd: the trading and fill fees, or a liquidation's bonus.
        realised_uusd: the profit with funding, before that fee.
        note: the cause of a cancellation, and the triggers that placed or ended with the entry.
        trigger: "stop" or "take" if a stop loss or a take profit placed the order, or else empty.
        is_quoted: whether the order got the members' quote, and not the feed's price after 90 s.
            It is None before contract version 7.
    """

    chain: ChainId
    block: int
    time: int
    transaction: str
    kind: str
    market: str
    decimals: int
    size: int | None = None
    price_e8: int | None = None
    fee_uusd: int | None = None
    realised_uusd: int | None = None
    note: str = ""
    trigger: str = ""
    is_quoted: bool | None = None

    def __str__(self) -> str:
        size = f"{format_units(abs(self.size), self.decimals)} " if self.size else ""
        price = f" at {dollars(self.price_e8 // 100)}" if self.price_e8 else ""
        price += f" ({self.pricing})" if price and self.pricing else ""
        fee = f", for a fee of {dollars(self.fee_uusd)}" if self.fee_uusd else ""
        kind = f"{self.kind} ({TRIGGER_NAMES[self.trigger]})" if self.trigger else self.kind
        return f"{kind}: {size}{self.market} on chain {self.chain}{price}{fee}"

    @property
    def pricing(self) -> str:
        """The value of `is_quoted` in words."""
        return {True: "quoted", False: "not quoted", None: ""}[self.is_quoted]


@dataclass(frozen=True, slots=True)
class ProfitTotals:
    """An account's profit since its start, without its open positions.

    Args:
        trades_uusd: the realised results with funding, after trading fees.
        discount_uusd: the cost of paying with other tokens than dollars.
        borrowing_fee_uusd: None for an account that has lent. It includes the keepers' corrections
            of a liquidation, and a token's change in price between a payment's decision and block.
        pools_uusd: a lender's result from its loans, after that fee; None for other accounts.
        lent_uusd: the present value of the loans.
        profit_uusd: the trades and the pools' result, less the discount, the fee and the charges.
        spread_uusd: the cost of fills at quiet feeds, which `trades_uusd` includes; None if unread.
        may_include_charges: whether a liquidation is final, so that the fee may have corrections.
        expected_charges_uusd: the keepers' charges for liquidations that are not final.
        written_off_uusd: the debts that the account has never paid, less its borrowing fee, which
            is then given as 0.
    """

    trades_uusd: int
    discount_uusd: int
    borrowing_fee_uusd: int | None
    pools_uusd: int | None
    lent_uusd: int
    profit_uusd: int
    spread_uusd: int | None = None
    may_include_charges: bool = False
    expected_charges_uusd: int = 0
    written_off_uusd: int = 0

    def other_parts(self) -> dict[str, int]:
        """Return the signed µUSD that the profit has beside the trades, by their names."""
        parts = {}
        if self.written_off_uusd:
            parts["debt that was written off, less the borrowing fee"] = self.written_off_uusd
        elif self.borrowing_fee_uusd is not None:
            charges = " and keepers' charges for liquidations" if self.may_include_charges else ""
            prices = ", with price changes of the tokens that paid" if self.discount_uusd else ""
            parts[f"borrowing fee{charges}{prices}"] = -self.borrowing_fee_uusd
        if self.expected_charges_uusd:
            parts["expected charges for liquidations"] = -self.expected_charges_uusd
        if self.pools_uusd is not None:
            # No log tells a lender's result from a debt that keepers have written off.
            debts = ", with any debt that was written off" if self.may_include_charges else ""
            parts[f"loans, after the borrowing fee and any charges{debts}"] = self.pools_uusd
        if self.discount_uusd:
            parts["discount on the tokens that paid"] = -self.discount_uusd
        return parts

    def rows(self) -> list[tuple[str, str]]:
        """Return each part of the profit in words, and then the total."""
        spread = f", after a spread of {dollars(self.spread_uusd)}" if self.spread_uusd else ""
        return [
            ("trades, after their fees", dollars(self.trades_uusd) + spread),
            *((name, dollars(uusd)) for name, uusd in self.other_parts().items()),
            ("total", dollars(self.profit_uusd)),
        ]


@dataclass(frozen=True, slots=True)
class TradeHistory:
    """An account's `entries`, newest first. `notes` say which blocks were not read, and why.

    `movements` are the changes of its balances, newest first. The `totals` need a keeper's answer
    and all events; `totals_unknown` says why they are missing. `liquidation` tells of the last one.
    """

    entries: tuple[HistoryEntry, ...]
    notes: tuple[str, ...]
    movements: tuple[BalanceMovement, ...] = ()
    totals: ProfitTotals | None = None
    totals_unknown: str = ""
    liquidation: str = ""

    def csv(self) -> str:
        """Return the history as CSV, in whole units and dollars.

        The column `wallet_change` adds up to the deposits and withdrawals of each token. The column
        `realised_usd` less `fee_usd` adds up to the profit, if the `totals` are known.
        """
        rows = [(entry.time, _entry_cells(entry)) for entry in self.entries]
        rows += ((row.time, _movement_cells(row)) for row in self.movements)
        cells = [row for _, row in sorted(rows, key=lambda row: -row[0])]
        if self.totals:
            listed = sum((one.realised_uusd or 0) - (one.fee_uusd or 0) for one in self.entries)
            others = {"other results of trades": self.totals.trades_uusd - listed}
            for name, uusd in (others | self.totals.other_parts()).items():
                cells += [{"kind": name, "realised_usd": _number(uusd)}] if uusd else []
        file = io.StringIO()
        writer = csv.DictWriter(file, _CSV_COLUMNS, lineterminator="\n")
        writer.writeheader()
        writer.writerows(cells)
        return file.getvalue()


def _number(value: int | None, decimals: int = QUOTE_DECIMALS) -> str:
    return "" if value is None else f"{Decimal(f'{value}e-{decimals}'):f}"


def _text(value: str) -> str:
    """Return a text that a spreadsheet does not read as a formula."""
    return f"'{value}" if value.lstrip().startswith(tuple("=+-@")) else value


def _entry_cells(entry: HistoryEntry) -> dict[str, object]:
    return {
        "time": utc_time(entry.time),
        "chain": entry.chain,
        "kind": entry.kind,
        "market": _text(entry.market),
        "size": _number(entry.size, entry.decimals),
        "price_usd": _number(entry.price_e8, PRICE_DECIMALS),
        "fee_usd": _number(entry.fee_uusd),
        "realised_usd": _number(entry.realised_uusd),
        "transaction": entry.transaction,
        "note": _text(entry.note),
        "pricing": entry.pricing,
    }


def _movement_cells(row: BalanceMovement) -> dict[str, object]:
    is_own = row.kind in ("deposit", "withdrawal")
    return {
        "time": utc_time(row.time),
        "chain": row.chain,
        "kind": row.kind,
        "transaction": row.transaction,
        "note": row.purpose or row.note,
        "token": _text(row.token),
        "balance_change": _number(row.amount, row.decimals),
        "wallet_change": _number(-row.amount if is_own else None, row.decimals),
    }


@dataclass(frozen=True, slots=True)
class _VenueChange:
    """One entry's events. `before` and `after` are `Position` events, and `last` ends the entry.

    `result` is what the trade added to the account's realised total, and `paid` what it paid
    besides. `is_from_start` means that all earlier events were read. `quoted_until` is the end of
    an order's time for a quote, if its `Due` was read.
    """

    last: Log
    before: Log | None
    after: Log | None
    paid: int | None
    result: int | None
    is_from_start: bool = False
    quoted_until: int | None = None


def _changes(run: Sequence[Log], *, is_from_start: bool) -> Iterator[_VenueChange]:
    """Group the events of an unbroken range of blocks."""
    logs = [log for log in run if log.topics[0] in (POSITION_TOPIC, REALISED_TOPIC, FILLED_TOPIC)]
    positions, index = dict[bytes, Log](), 0
    deadlines = _quote_deadlines(run)
    total = 0 if is_from_start else None
    earlier: int | None = None  # the realised total before the present entry
    while index < len(logs):
        log = logs[index]
        if not index or logs[index - 1].transaction != log.transaction:
            earlier = total
        index += 1
        paid = None if earlier is None or total is None else earlier - total
        if log.topics[0] == REALISED_TOPIC:
            total = signed(log.data, 0)
            continue
        if log.topics[0] == FILLED_TOPIC:
            yield _VenueChange(log, None, None, paid, 0, quoted_until=deadlines.get(log))
        else:
            before, positions[log.topics[2]] = positions.get(log.topics[2]), log
            rest = _results_after(logs, index)
            is_resized = not before or signed(before.data, 0) != signed(log.data, 0)
            if not (is_resized and rest):
                continue  # only funding was settled
            traded = signed(rest[0].data, 0)
            result = None if total is None else traded - total
            total, index = signed(rest[max(0, len(rest) - 2)].data, 0), index + len(rest)
            if len(rest) > 2:
                paid = traded - total
            last = rest[-1]
            yield _VenueChange(last, before, log, paid, result, is_from_start, deadlines.get(last))
        earlier = total


def _results_after(logs: Sequence[Log], index: int) -> list[Log]:
    """Return the events that complete the `Position` event before an index.

    These are a fill's `Realised` events and its `Filled`, or else at most one `Realised`. An owner
    that fills its own order pays and receives the fill fee, so a fill has up to three.
    """
    transaction = logs[index - 1].transaction
    later = [log for log in logs[index : index + 4] if log.transaction == transaction]
    results = list(takewhile(lambda log: log.topics[0] == REALISED_TOPIC, later))
    end = later[len(results) :][:1]
    if results and end and end[0].topics[0] == FILLED_TOPIC and signed(end[0].data, 2):
        return results + end
    return results[:1]


def _quote_deadlines(run: Sequence[Log]) -> dict[Log, int]:
    """Return the last second for a quote by the `Filled` of each order whose `Due` was read."""
    due, deadlines = dict[int, int](), {}
    for log in run:
        # The words of a `Due` event are: number, terms. A renewal logs another one.
        if log.topics[0] == DUE_TOPIC:
            due[unsigned(log.data, 0)] = DueTerms.decode(log.data[32:64]).expiry
        elif log.topics[0] == FILLED_TOPIC and unsigned(log.data, 0) in due:
            deadlines[log] = due.pop(unsigned(log.data, 0))
    return deadlines


def has_liquidation(logs: ChainLogs, last: int) -> bool:
    """Return whether a position has changed without an order, up to a block."""
    has_orders = any(log.topics[0] == FILLED_TOPIC for log in logs.since(0))  # not in version 1
    return has_orders and any(
        change.last.topics[0] != FILLED_TOPIC and change.last.block.number <= last
        for run in logs.runs
        for change in _changes(run, is_from_start=logs.is_from_start)
    )


def _with_triggers(entry: HistoryEntry, events: TriggerEvents) -> HistoryEntry:
    if entry.kind == "cancelled":
        note = events.note(None, reason=entry.note or "no reason given")
    else:
        note = "; ".join(filter(None, (entry.note, events.note(entry.size))))
    return replace(entry, note=note, trigger=events.placed_by() or "")


class HistoryReader:
    """Reads the history of one account. It requests nothing twice for an entry."""

    def __init__(self, logs: AccountLogs) -> None:
        self.logs, self._connection = logs, logs.connection
        self.market = lru_cache(partial(market_terms, logs.connection))
        self._entry = lru_cache(4 * MAX_ENTRIES)(self._read_entry)

    def read(self, limit: int) -> TradeHistory:
        """Return the newest entries of all venues. A chain that fails gets a note."""
        if not 0 <= limit <= MAX_ENTRIES:
            raise ConfigError(f"the history has from 0 to {MAX_ENTRIES} entries", where="--history")
        connection, entries, notes = self._connection, list[HistoryEntry](), []
        for chain in connection.venues if limit else ():
            try:
                ((_, credit_nonce, *_),) = read_venue(
                    connection, chain, "credit", connection.account
                )
                if not credit_nonce:  # it has never been able to trade here
                    continue
                logs = self.logs.read(chain)
                newest = self.entries(chain, logs, limit=limit)
            except FlowkeeperError as error:
                notes.append(f"the history of chain {chain.id} is unknown: {error}")
                continue
            entries += newest
            if logs.unread is not None and (len(newest) < limit or newest[0].block < logs.unread):
                notes.append(
                    f"chain {chain.id} may have more entries up to block {logs.unread}; each call"
                    " reads further back, as far as the endpoint's limit on log queries allows"
                )
        entries.sort(key=lambda entry: entry.time)
        return TradeHistory(tuple(entries[::-1][:limit]), tuple(notes))

    def entries(
        self, chain: ChainSpec, logs: ChainLogs, first: int = 0, limit: int = MAX_ENTRIES
    ) -> list[HistoryEntry]:
        """Return a chain's last entries from block `first` on, oldest first."""
        changes = list[tuple[_VenueChange, TriggerEvents]]()
        for run in logs.runs:
            found = list(_changes(run, is_from_start=logs.is_from_start))
            changes += zip(found, trigger_events(run, [one.last for one in found]), strict=True)
        return [
            _with_triggers(self._entry(chain, change), events)
            for change, events in changes[-limit:]
            if change.last.block.number >= first
        ]

    def _read_entry(self, chain: ChainSpec, change: _VenueChange) -> HistoryEntry:
        last, after = change.last, change.after
        market = self.market(chain, after.topics[2] if after else last.data[32:64])[0]
        block = self._connection.head(chain.id, last.block.number)
        entry = HistoryEntry(
            chain.id, last.block.number, block.timestamp,
            hex_of(last.transaction), "cancelled", market.name, market.decimals,
        )  # fmt: skip
        if change.quoted_until is not None:
            entry = replace(entry, is_quoted=block.timestamp <= change.quoted_until)
        # The words of a `Filled` event are: number, market, size, price, reason for a cancellation.
        if after is None:
            reason = printable(last.data[128:160].rstrip(b"\0").decode(errors="replace"))
            return replace(entry, size=0, fee_uusd=change.paid, realised_uusd=0, note=reason)
        if last.topics[0] != FILLED_TOPIC:
            return self._without_order(chain, entry, change, after)
        size, price = signed(last.data, 2), unsigned(last.data, 3)
        fee = ppm_ceil(replace(market, price_e8=price).notional(size), market.fee_ppm)
        return replace(
            entry,
            kind="open" if signed(after.data, 0) * size > 0 else "close",
            size=size,
            price_e8=price,
            fee_uusd=fee + (market.fill_fee or 0 if change.paid is None else change.paid),
            realised_uusd=None if change.result is None else change.result + fee,
        )

    def _without_order(
        self, chain: ChainSpec, entry: HistoryEntry, change: _VenueChange, after: Log
    ) -> HistoryEntry:
        """Complete the entry of a liquidation, or of a trade at a venue of the first release."""
        (_, account, market), before, held = after.topics, change.before, signed(after.data, 0)
        size = held - signed(before.data, 0) if before else None
        entry = replace(entry, kind="liquidation", size=size, realised_uusd=change.result)
        funding = signed((after if held else before or after).data, 2)  # a full close resets it
        for log in self._connection.receipt(chain.id, entry.transaction).logs:
            if (log.address, log.topics) == (after.address, (FUNDING_TOPIC, market)):
                funding = signed(log.data, 0)
            # `Executed` of every version begins with the words rank, market, size and bonus.
            is_award = log.address == chain.contract("Awards") and log.data[32:64] == market
            if not (is_award and log.topics[2:3] == (account,) and log.position > after.position):
                continue
            closed, bonus = unsigned(log.data, 2), unsigned(log.data, 3)
            if not (before and size) or change.result is None:
                size = size or (None if not held else -closed if held > 0 else closed)
                return replace(entry, size=size, fee_uusd=bonus, realised_uusd=None)
            old_size, quote, index = (signed(before.data, word) for word in range(3))
            quote += -old_size * (funding - index) // FUNDING_UNIT - signed(after.data, 1)
            profit = change.result + bonus
            price = (quote - profit) * 10 ** (entry.decimals + 2) // size
            return replace(entry, price_e8=price, fee_uusd=bonus, realised_uusd=profit)
        if self._connection.spec.contracts.takes_orders:
            return replace(entry, note="by the public, or after its feed ended; net of any bonus")
        if size is None and change.is_from_start:
            entry = replace(entry, size=held)
        kind = "open" if held * (size or held) > 0 else "close"
        return replace(entry, kind=kind, note="the result is net of fees")
