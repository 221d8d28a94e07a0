"""Read a backtest's outside signals from a table.

    time, funding, fear     one column per signal; an empty cell is no new value
    time, name, value       one row per value

A time is the moment from which the value was known.
"""

from collections.abc import Sequence
from pathlib import Path

from policies.data import table_reader
from policies.data.columns import normalized
from policies.data.parsing import DECIMAL_MARKS, day_first, decimal_mark, number, parse_time
from policies.data.series import TIME_COLUMNS, ReadOptions
from policies.signals import DatedValue, SignalHistory, check_signal, signal_name

MAX_VALUES = 200_000
"""Every run of a backtest receives all of them."""
_PARTS_OF_TIME = frozenset({"hour", "minute", "closetime", "endtime"})
"""Beside such a column, the time would show a value before it was known."""


def read_signals(path: Path, how: ReadOptions | None = None) -> SignalHistory:
    """Return the signals of a file.

    Raises:
        OSError: the file cannot be read.
        ValueError: it is invalid or ambiguous, or exceeds a limit.
    """
    try:
        by_name = _read(path, how or ReadOptions())
    except ValueError as error:
        raise ValueError(f"{path}: {error}") from error
    series = (
        (name, tuple(times := sorted(values)), tuple(values[at_ms] for at_ms in times))
        for name, values in sorted(by_name.items())
    )
    return SignalHistory(str(path), tuple(series))


def _is_header(cells: Sequence[str], _line: int) -> bool:
    return len(cells) > 1 and any(normalized(cell) in TIME_COLUMNS for cell in cells)


def _cells(path: Path) -> tuple[list[tuple[int, str, str, str]], str]:
    """Return (line, time, name, value) of each value, and the table's separator."""
    table = table_reader.read(path, _is_header, "signals with a `time`")
    roles = [normalized(cell) for cell in table.header]
    time, *other_times = (roles.index(name) for name in TIME_COLUMNS if name in roles)
    if roles[time] == "opentime":
        raise ValueError(
            f"{table.header[time]!r} is before the values were known; give that moment as `time`"
        )
    if {"open", "close"} <= set(roles):
        raise ValueError(
            "a candle's time is before the values were known; keep only the columns that you"
            " need, and date each by the candle's end"
        )
    if other_times or _PARTS_OF_TIME.intersection(roles):
        raise ValueError("it has several columns of times; keep one with the date and the time")
    name_at = next((roles.index(name) for name in ("name", "signal") if name in roles), None)
    if name_at is not None and "value" not in roles:
        raise ValueError("it has a column of names, but none called `value`")
    named = [at for at, role in enumerate(roles) if role and at != time]
    columns = named if name_at is None else [roles.index("value")]
    cells: list[tuple[int, str, str, str]] = []
    for line, short_row in table.rows():
        if any(short_row[len(roles) :]):
            raise ValueError(f"row {line}: {len(short_row)} cells, but the header has {len(roles)}")
        row = [*short_row, *[""] * (len(roles) - len(short_row))]
        if table_reader.is_total_row([row[time]]):
            continue
        for at in filter(row.__getitem__, columns):
            name = table.header[at] if name_at is None else row[name_at]
            cells.append((line, row[time], signal_name(name), row[at]))
        if len(cells) > MAX_VALUES:
            raise ValueError(f"more than {MAX_VALUES:,} values; keep fewer")
    return cells, table.separator


def _read(path: Path, how: ReadOptions) -> dict[str, dict[int, float]]:
    cells, separator = _cells(path)
    times = ((line, time) for line, time, _, _ in cells)
    values = ((line, text) for line, _, _, text in cells)
    days_first = how.dates == "day-first" or (not how.dates and day_first(times))
    mark = DECIMAL_MARKS.get(how.decimal) or decimal_mark(values, separator)
    by_name: dict[str, dict[int, float]] = {}
    for line, time, name, text in cells:
        try:
            dated = DatedValue(parse_time(time, days_first), float(number(text, mark)))
        except ValueError as error:
            if how.skip_bad:
                continue
            raise ValueError(
                f"row {line}: {name} {error}; correct it, or pass --skip-bad"
            ) from None
        known = by_name.setdefault(name, {})
        check_signal(name, dated, len(by_name))
        if known.setdefault(dated.at_ms, dated.value) != dated.value:
            raise ValueError(f"row {line}: {name} has two values at {time}")
    if not by_name:
        raise ValueError("it holds no values")
    return by_name
