"""Export backtest results as columns for pandas and polars, or as CSV and Parquet files."""

import csv
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import msgspec

from keeper.common.errors import install_extra
from keeper.common.text import printable
from policies.backtest.score import AwardResult, ReportedDecision, Score

Columns = dict[str, list[Any]]


def columns_of(rows: Iterable[Mapping[str, Any]]) -> Columns:
    """Return rows as columns; a row that lacks a name has None there."""
    all_rows = list(rows)
    names = dict.fromkeys(name for row in all_rows for name in row)
    return {name: [row.get(name) for row in all_rows] for name in names}


def closes_of(scores: Sequence[Score]) -> Columns:
    """Return every award of the runs (`Score.closes`) and its outcome, with money in µUSD."""
    return _table(scores, AwardResult, "closes")


def decisions_of(scores: Sequence[Score]) -> Columns:
    """Return every decision of the runs (`Score.said`), with its reason."""
    columns = _table(scores, ReportedDecision, "said")
    return columns | {"size": [int(size) for size in columns["size"]]}


def values_of(scores: Sequence[Score]) -> Columns:
    """Return the values that the policies passed to `api.plot`, one per row."""
    return columns_of(
        {"policy": score.policy, "time": _time(at_ms), "name": name, "value": value}
        for score in scores
        for name, series in score.values.items()
        for at_ms, value in zip(*series, strict=True)
    )


def _time(at_ms: int) -> datetime:
    return datetime.fromtimestamp(at_ms / 1000, UTC)


def _table(scores: Sequence[Score], kind: type[msgspec.Struct], name: str) -> Columns:
    fields = kind.__struct_fields__
    columns: Columns = {"policy": [], "time": []} | {field: [] for field in fields[1:]}
    for score in scores:
        for row in getattr(score, name):
            columns["policy"].append(score.policy)
            columns["time"].append(_time(row.at_ms))
            for field in fields[1:]:
                columns[field].append(getattr(row, field))
    return columns


def check_path(path: Path) -> None:
    """Check that a table can be written to a path, before the work that produces it starts.

    Raises:
        OSError: the folder is not there, or the file cannot be written.
        ValueError: its ending is neither .csv nor .parquet.
    """
    if path.suffix not in (".csv", ".parquet"):
        raise ValueError(f"{path}: a table is written as .csv or .parquet")
    if path.suffix == ".parquet":
        _parquet()
    if not path.parent.is_dir():
        raise FileNotFoundError(2, "there is no such folder", str(path.parent))


def save(columns: Columns, path: Path) -> None:
    """Write columns as CSV or parquet, by the ending of the name.

    Raises:
        OSError: it cannot be written.
        ValueError: see `check_path`.
    """
    check_path(path)
    if path.suffix == ".parquet":
        arrow = _parquet()
        arrays = {name: _arrow_column(arrow, values) for name, values in columns.items()}
        arrow.parquet.write_table(arrow.table(arrays), path)
        return
    with path.open("w", encoding="utf-8", newline="") as file:
        writer = csv.writer(file, lineterminator="\n")
        writer.writerow(map(_csv_cell, columns))
        for row in zip(*columns.values(), strict=True):
            writer.writerow(map(_csv_cell, row))


def _arrow_column(arrow: Any, values: list[Any]) -> Any:
    """Return a column for Parquet. Integers beyond 64 bits become exact decimals."""
    try:
        return arrow.array(values)
    except OverflowError:
        return arrow.array(values, arrow.decimal256(39, 0))


def _csv_cell(value: object) -> object:
    """Return a value for a CSV file. A spreadsheet never evaluates the text as a formula."""
    if isinstance(value, datetime):
        return value.isoformat()
    if not isinstance(value, str):
        return value
    text = printable(value)
    return f"'{text}" if text.lstrip().startswith(("=", "+", "-", "@")) else text


def _parquet() -> Any:
    try:
        import pyarrow
        import pyarrow.parquet
    except ImportError:
        raise ValueError(f"parquet needs pyarrow; {install_extra('data')}") from None
    return pyarrow
