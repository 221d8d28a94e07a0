"""Read exchanges' exports, spreadsheets and indices as ordered series of candles.

The series are the prices of backtests. A bar is a candle: the open, high, low and close of a
period.

Columns are recognised by name, in English or German. Rows are sorted, and duplicates dropped.

    open high low close     candles of ccxt, Binance (also without a header), Coinbase and Yahoo
    price, indexPrice …     one price per row; a candle runs from the previous price to this one
    openTick … closeTick    Uniswap v3 ticks of a pool of USDC and an 18-decimals token
    BTC-USD ETH-USD …       one column per market

Corrections and warnings are listed in `notes`. An ambiguous or invalid value is refused with its
row. Prices are in 10**-8 USD, and times in milliseconds.
"""

import re
from array import array
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal, localcontext
from functools import cache, partial
from itertools import chain
from pathlib import Path
from typing import Any

import numpy as np

from policies.data import table_reader
from policies.data.columns import ACCOUNT_ROLES, PRICE_ROLES, ColumnChoices, normalized, taken_text
from policies.data.initial_state import PRICE_UNIT
from policies.data.market_names import guess_market, is_market, market_of_row, normalize_market
from policies.data.parsing import DECIMAL_MARKS, day_first, decimal_mark, number, parse_time

MAX_PRICE = 900_000
"""Price limit in USD. Above it, a position's value overflows a backtest's int64 arrays."""
WICK_PERCENT = 25
"""A low or high this far from the prices around it is reported. The worst one-minute fall of
eight recorded crash days without such a spike was 10.8 %."""
WICK_MAX_STEP_MS = 3_600_000
"""Longer candles can have such a range in an ordinary crash, so they are not checked."""
Rows = np.ndarray[Any, np.dtype[np.int64]]
"""One row per bar, with the columns 0 time, 1 open, 2 low, 3 high and 4 close."""

TIME_COLUMNS = [
    "unix",
    "unixtime",
    "unixtimestamp",
    "timestamp",
    "timestampms",
    "opentime",
    "time",
    "datetime",
    "date",
    "gmttime",
    "localtime",
    "datum",
    "zeit",
    "zeitstempel",
    "snappedat",
    "day",
    "start",
    "starttime",
    "ts",
    "t",
]
_NAMES: Mapping[str, Sequence[str]] = {
    "open": ["open", "o", "openprice", "first", "eröffnung", "openusd"],
    "low": ["low", "l", "lowprice", "tief", "lowusd"],
    "high": ["high", "h", "highprice", "hoch", "highusd"],
    "close": [
        "close",
        "c",
        "closeprice",
        "last",
        "lastprice",
        "schluss",
        "schlusskurs",
        "closeusd",
        "price",
        "indexprice",
        "markprice",
        "mid",
        "midprice",
        "priceusd",
        "kurs",
        "value",
        "adjclose",
    ],
}
_TICKS = {"open": "opentick", "low": "highesttick", "high": "lowesttick", "close": "closetick"}
"""A higher tick is a lower price of the coin in USDC."""
_MARKETS = ["symbol", "market", "pair", "ticker", "instrument", "coin", "productid"]


@dataclass(frozen=True, slots=True)
class Candle:
    """One period of a series; prices in 10**-8 USD."""

    at_ms: int
    open: int
    low: int
    high: int
    close: int


@dataclass(frozen=True, slots=True)
class Series:
    """The bars of one market, oldest first.

    Args:
        market: its name.
        rows: time, open, low, high and close of each.
        notes: the repairs made while reading.
        straight: the file has one price per row, so only a bar's open and close are known.
        columns: which of the file's columns was taken for what.
    """

    market: str
    rows: Rows
    notes: tuple[str, ...] = ()
    straight: bool = False
    columns: str = ""

    def __iter__(self) -> Iterator[Candle]:
        return (Candle(*row) for row in self.rows.tolist())

    def __len__(self) -> int:
        return len(self.rows)


@dataclass(frozen=True, slots=True)
class ReadOptions:
    """The user's choices for reading an ambiguous file.

    Args:
        market: the market's name. If the file has several, only this one is read.
        decimal: `point` or `comma`.
        dates: `day-first` or `month-first`.
        skip_bad: leave rows out that have no price or time, instead of refusing the file.
        timed: whether rows need a time. If they have none, their line number replaces it.
        columns: which column holds what, each as `destination=dest`.
    """

    market: str = ""
    decimal: str = ""
    dates: str = ""
    skip_bad: bool = False
    timed: bool = True
    columns: Sequence[str] = ()


_DEFAULT_OPTIONS = ReadOptions()


def _is_data_row(cells: Sequence[str]) -> bool:
    """Return whether a first line is already data: a time and four prices or more."""
    if len(cells) < 5:
        return False
    try:
        parse_time(cells[0], days_first=False)
        return all(number(cell, ".") > 0 for cell in cells[1:5])
    except ValueError:
        return False


def _is_header(cells: Sequence[str], line: int, *, timed: bool) -> bool:
    names = {normalized(cell) for cell in cells}
    if timed and len(names - {""}) < 2:
        return False
    priced = any(not names.isdisjoint(known) for known in (_NAMES["close"], {"closetick"}))
    return priced or any(map(is_market, cells)) or (line == 1 and _is_data_row(cells))


MAX_TICK = 887_272
"""The largest tick of Uniswap v3."""


@cache
def _tick_price(tick: int) -> int:
    """Return the asset's price at a tick, which is negative if the asset is the pool's token0."""
    with localcontext() as context:
        context.prec = 40
        return int(Decimal("1.0001") ** -abs(tick) * 10**12 * PRICE_UNIT)


@dataclass(frozen=True, slots=True)
class _Layout:
    """The indices of the columns that hold the date, the time of day, the market and the prices."""

    time: int | None
    time_of_day: int | None
    market: int | None
    prices: tuple[tuple[str, tuple[int, ...]], ...]
    """Per market ("" if a column names it): the four OHLC columns, or its single price column."""
    ticks: bool = False


def _layout(header: Sequence[str]) -> _Layout:
    if _is_data_row(header):
        return _Layout(0, None, None, (("", (1, 3, 2, 4)),))
    folded = [normalized(name) for name in header]

    def first(names: Sequence[str]) -> int | None:
        return next((folded.index(name) for name in names if name in folded), None)

    time = first(TIME_COLUMNS)
    if time is None and folded[0] in ("", "unnamed0", "index"):
        time = 0
    time_of_day = folded.index("time") if "time" in folded and "date" in folded else None
    if time_of_day is not None and time is not None and folded[time] in ("date", "time"):
        time = folded.index("date")
    else:
        time_of_day = None
    if "closetick" in folded:
        ticks = tuple(folded.index(_TICKS[column]) for column in _NAMES if _TICKS[column] in folded)
        return _Layout(
            time, time_of_day, None, (("", ticks if len(ticks) == 4 else ticks[-1:]),), True
        )
    ohlc = [first(_NAMES[column]) for column in _NAMES]
    if ohlc[3] is not None:
        present = tuple(column for column in ohlc if column is not None)
        columns = present if len(present) == 4 else (ohlc[3],)
        return _Layout(time, time_of_day, first(_MARKETS), (("", columns),))
    by_market: dict[str, int] = {}
    for at, name in enumerate(header):
        if is_market(name):
            other = by_market.setdefault(normalize_market(name), at)
            if other != at:
                raise ValueError(f"{header[other]} and {name} are one market; leave one column out")
    if not by_market:
        raise ValueError(f"no column of prices among {', '.join(header)}; name one `price`")
    return _Layout(
        time, time_of_day, None, tuple((market, (at,)) for market, at in by_market.items())
    )


def read(path: Path, how: ReadOptions = _DEFAULT_OPTIONS) -> tuple[Series, ...]:
    """Return the series of a file, one per market, by name.

    Raises:
        OSError: the file cannot be read.
        ValueError: it has no series, or an ambiguous one. The message gives the location.
    """
    try:
        return _read(path, how)
    except ValueError as error:
        raise ValueError(f"{path}: {error}") from error


def without_advice(error: Exception) -> str:
    """Return an error of `read` without its advice of an option, for a command that has none."""
    return re.sub(r"; [^;]* --[a-z][^;]*$", "", str(error))


def _read(path: Path, how: ReadOptions) -> tuple[Series, ...]:
    choices = ColumnChoices(how.columns, PRICE_ROLES, ACCOUNT_ROLES)

    def is_header(cells: Sequence[str], line: int) -> bool:
        return _is_header(choices.renamed(cells, PRICE_ROLES), line, timed=how.timed)

    table = table_reader.read(path, is_header)
    choices.check(header := table.header)
    layout = _layout(choices.renamed(header, PRICE_ROLES))
    if layout.time is None and how.timed:
        raise ValueError(f"no column of times among {', '.join(header)}; name one `timestamp`")
    headerless = _is_data_row(header)
    names = [f"column {at + 1}" for at in range(len(header))] if headerless else header
    columns = [at for _, price_columns in layout.prices for at in price_columns]
    mark = DECIMAL_MARKS.get(how.decimal) or decimal_mark(
        ((line, row[at]) for line, row in table.rows() for at in columns if at < len(row)),
        table.separator,
    )
    time = layout.time
    days_first = how.dates == "day-first" or (
        not how.dates
        and time is not None
        and day_first((line, row[time]) for line, row in table.rows() if time < len(row))
    )
    bars: dict[str, array[int]] = {}
    skipped = total_rows = 0
    market_names: dict[str, str] = {}
    rows = table.rows()
    if headerless:
        rows = chain([(table.line, header)], rows)
    for line, row in rows:
        if table_reader.is_total_row(row):
            total_rows += 1
            continue
        try:
            if len(row) > len(header) and any(row[len(header) :]):
                raise ValueError(f"{len(row)} cells, but the header has {len(header)}")
            at_ms = line if time is None else _time(row, layout, days_first)
            for market, price_columns in layout.prices:
                if layout.market is not None:
                    text = row[layout.market] if layout.market < len(row) else ""
                    market = market_names.get(text) or market_names.setdefault(
                        text, market_of_row(text, how.market)
                    )
                prices = [_price(names, row, at, layout, mark) for at in price_columns]
                if layout.ticks:
                    prices[1:3] = sorted(prices[1:3])
                corners = prices * (4 // len(prices))  # one price stands for all four
                bars.setdefault(market, array("q")).extend((at_ms, *corners))
        except ValueError as error:
            if not how.skip_bad:
                raise ValueError(f"row {line}: {error}; correct it, or pass --skip-bad") from None
            skipped += 1
    notes = [f"{total_rows} row of totals left out"] if total_rows else []
    notes += [f"{skipped} rows without a price or time left out"] if skipped else []
    return _build_series(
        partial(guess_market, path.name, table.titles),
        how,
        bars,
        notes,
        one_price_per_row=len(layout.prices[0][1]) == 1,
        headerless=headerless,
        columns="" if headerless else taken_text(header, _roles_in(layout)),
    )


def _roles_in(layout: _Layout) -> dict[str, int]:
    """Return the position of each column that is read, by its role."""
    roles = {"time": layout.time, "time of day": layout.time_of_day, "market": layout.market}
    for market, columns in layout.prices:
        names = _NAMES if len(columns) > 1 else (f"price of {market}" if market else "price",)
        roles |= zip(names, columns, strict=True)
    return {role: at for role, at in roles.items() if at is not None}


def _time(row: Sequence[str], layout: _Layout, days_first: bool) -> int:
    assert layout.time is not None
    text = row[layout.time] if layout.time < len(row) else ""
    if layout.time_of_day is not None and layout.time_of_day < len(row):
        text = f"{text} {row[layout.time_of_day]}"
    try:
        return parse_time(text, days_first)
    except ValueError as error:
        raise ValueError(f"its time {error}") from None


def _price(names: Sequence[str], row: Sequence[str], at: int, layout: _Layout, mark: str) -> int:
    text = row[at] if at < len(row) else ""
    name = names[at]
    try:
        value = number(text, mark)
    except ValueError as error:
        raise ValueError(f"{name} {error}") from None
    if layout.ticks:
        price = _tick_price(int(value)) if abs(value) <= MAX_TICK else 0
        if not 0 < price < MAX_PRICE * PRICE_UNIT:
            raise ValueError(
                f"{name} is {text}, which is not a tick of USDC and an 18-decimals coin"
            )
        return price
    if not 0 < value < MAX_PRICE or value * PRICE_UNIT < 1:
        raise ValueError(f"{name} is {text}; a price must be above 0 and below {MAX_PRICE} USD")
    return int(value * PRICE_UNIT)


def _build_series(
    default_name: Callable[[], str],
    how: ReadOptions,
    bars_by_market: Mapping[str, array[int]],
    notes: list[str],
    *,
    one_price_per_row: bool,
    headerless: bool,
    columns: str,
) -> tuple[Series, ...]:
    """Return the series sorted by market, or only the requested market."""
    requested = normalize_market(how.market) if how.market else ""
    if not bars_by_market:
        raise ValueError("no row has a price")
    if len(bars_by_market) > 1 and requested:
        if requested not in bars_by_market:
            raise ValueError(
                f"has no prices for {requested}; its markets: {', '.join(sorted(bars_by_market))}"
            )
        bars_by_market = {requested: bars_by_market[requested]}
    series = []
    for market, flat in sorted(bars_by_market.items()):
        name = requested or market or default_name()
        rows = np.frombuffer(flat, dtype=np.int64).reshape(-1, 5)
        rows, order_notes = _sort_and_deduplicate(
            _detect_column_order(rows) if headerless else rows, one_price_per_row=one_price_per_row
        )
        series.append(
            Series(
                name,
                rows,
                (*notes, *order_notes, *_wick_warnings(rows)),
                straight=one_price_per_row,
                columns=columns,
            )
        )
    return tuple(series)


def _wick_warnings(rows: Rows) -> list[str]:
    """Return a warning if a candle's low or high is implausibly far from the prices around it."""
    if usual_step(rows) > WICK_MAX_STEP_MS:
        return []
    before = rows[:, 1]
    after = np.append(rows[1:, 4], rows[-1, 4])
    moves = np.stack(
        (rows[:, 2] / np.minimum(before, after) - 1, rows[:, 3] / np.maximum(before, after) - 1)
    )
    sizes = moves * [[-100], [100]]
    count = np.count_nonzero(sizes.max(0) >= WICK_PERCENT)
    if not count:
        return []
    side, at = np.unravel_index(sizes.argmax(), sizes.shape)
    when = datetime.fromtimestamp(rows[at, 0] / 1000, UTC).strftime("%Y-%m-%d %H:%M")
    others = f" (the largest of {count})" if count > 1 else ""
    return [
        f"implausible wick at {when} UTC{others}: {rows[at, 2 + side] / PRICE_UNIT:g} is"
        f" {sizes[side, at]:.0f} % {'above' if side else 'below'} the prices around it. It is"
        " replayed as published, but an oracle would probably not have reported it"
    ]


def _detect_column_order(rows: Rows) -> Rows:
    """Return the bars of a file without a header, after detecting the order of its columns.

    Raises:
        ValueError: neither open, high, low, close nor low, high, open, close fits the values.
    """
    for order in ([0, 1, 2, 3, 4], [0, 2, 1, 3, 4]):
        bars = rows[:, order]
        if np.all(bars[:, 2] <= bars[:, 1:].min(1)) and np.all(bars[:, 3] >= bars[:, 1:].max(1)):
            return bars
    raise ValueError("has no header, and its columns are in no known order; add a first row")


def _sort_and_deduplicate(rows: Rows, *, one_price_per_row: bool) -> tuple[Rows, list[str]]:
    """Sort rows by time and drop duplicates. A single price opens at the previous one."""
    notes = []
    if np.any(np.diff(rows[:, 0]) < 0):
        if rows[0, 0] > rows[-1, 0]:  # newest first, also among those of one time
            rows = rows[::-1]
        rows = rows[np.argsort(rows[:, 0], kind="stable")]
        notes.append("rows sorted by time")
    duplicates = np.flatnonzero(np.all(rows[1:] == rows[:-1], axis=1)) + 1
    if len(duplicates):
        rows = np.delete(rows, duplicates, axis=0)
        notes.append(f"{len(duplicates)} duplicate rows left out")
    same_time = np.flatnonzero(rows[1:, 0] == rows[:-1, 0])
    if len(same_time):
        at = rows[same_time[0], 0]
        first_close = rows[same_time[0], 4]
        second_close = rows[same_time[0] + 1, 4]
        when = datetime.fromtimestamp(at / 1000, UTC).strftime("%Y-%m-%d %H:%M:%S")
        if not one_price_per_row:
            raise ValueError(
                f"two rows of {when} UTC close at {first_close / PRICE_UNIT:g} and"
                f" {second_close / PRICE_UNIT:g};"
                " is it the end of daylight saving time, or are there two markets in one file?"
            )
        last = np.append(rows[1:, 0] != rows[:-1, 0], True)
        starts = np.append(0, np.flatnonzero(last)[:-1] + 1)
        low, high = (extreme.reduceat(rows[:, 4], starts) for extreme in (np.minimum, np.maximum))
        rows = rows[last].copy()
        rows[:, 2], rows[:, 3] = low, high
    if one_price_per_row:
        rows = rows.copy()
        rows[1:, 1] = rows[:-1, 4]
        rows[:, 2] = np.minimum(rows[:, 2], rows[:, 1])
        rows[:, 3] = np.maximum(rows[:, 3], rows[:, 1])
    return rows, notes


def usual_step(rows: Rows) -> int:
    """Return the usual distance between rows in milliseconds. Much longer distances are gaps."""
    return int(np.percentile(np.diff(rows[:, 0]), 90, method="lower")) if len(rows) > 1 else 0
