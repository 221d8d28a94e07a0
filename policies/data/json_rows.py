"""Read tables in JSON, as exchanges and data collectors publish them.

A row is a list of values or an object. The rows form a list, or are one per line (JSON Lines). The
list may be wrapped in objects, as in `{"candles": [...]}` or `{"result": {"list": [...]}}`.

Numbers are kept as text. `is_header` takes a line's cells and number, and returns whether they are
column names. A table's `titles` are texts around it that may name its market.
"""

import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import Any

from keeper.common.storage.files import parse_json
from policies.data.table import (
    MAX_LINE,
    HeaderTest,
    TextTable,
    cell_text,
    cells_of,
    check_size,
    lines_of,
)

MAX_JSON = 32 << 20
"""Size limit of one JSON document, whose rows are all in memory at once."""
_START = re.compile(r'\s*+(?:\[\s*+[\[{"\d]|\{\s*+")')
_KRAKEN_PAIR = re.compile(r"X([A-Z]{3})[XZ]([A-Z]{3})")
"""Kraken's name of a pair, such as XETHZUSD."""

_Rows = Callable[[], Iterator[tuple[int, Any]]]


def is_json(text: str) -> bool:
    """Return whether a text begins like a JSON table."""
    return _START.match(text) is not None


def read(text: str, is_header: HeaderTest, content_name: str) -> TextTable:
    """Return the table of a JSON or JSON Lines text.

    Raises:
        ValueError: the text is invalid, exceeds a limit, or has no single table of `content_name`.
    """
    if _is_json_lines(text):
        check_size(rows=text.count("\n") - 1)
        return _table(lambda: _parsed_lines(text), is_header, content_name)
    if len(text) > MAX_JSON:
        raise ValueError(
            f"more than {MAX_JSON >> 20} MiB of JSON; save it as CSV or JSON Lines, or split it"
        )
    document = parse_json(text, str)
    if isinstance(document, dict):
        return _unwrapped(document, is_header, content_name)
    if not all(isinstance(row, list | dict) for row in document):
        document = [document]  # JSON Lines with a single line
    return _table(_numbered(document), is_header, content_name)


def _is_json_lines(text: str) -> bool:
    first, _, rest = text[: MAX_LINE + 1].lstrip().partition("\n")
    try:
        return bool(rest.strip()) and isinstance(parse_json(first, str), list | dict)
    except ValueError:
        return False


def _parsed_lines(text: str) -> Iterator[tuple[int, Any]]:
    for number, line in enumerate(lines_of(text), 1):
        if line.strip():
            try:
                yield number, parse_json(line, str)
            except ValueError as error:
                raise ValueError(f"row {number} is not JSON: {error}") from None


def _numbered(rows: Sequence[Any]) -> _Rows:
    check_size(rows=len(rows))
    if len({type(row) for row in rows}) > 1:
        raise ValueError("its rows are of different kinds")
    return lambda: enumerate(rows, 1)


def _unwrapped(document: dict[str, Any], is_header: HeaderTest, content_name: str) -> TextTable:
    """Return the only list of `content_name` inside an object."""
    tables: dict[str, TextTable] = {}
    for key, rows, symbol in _lists_in(document):
        if key == "prices" and isinstance(rows[0], list) and len(rows[0]) == 2:
            rows = [["time", "price"], *rows]
        titles = (_KRAKEN_PAIR.sub(r"\1\2", key), symbol)
        with suppress(ValueError):  # another list, such as volumes or errors
            tables[key] = _table(_numbered(rows), is_header, content_name, titles)
    if not tables:
        keys = ", ".join(cells_of(document))[:120]
        raise ValueError(f"the JSON object has no list of {content_name}; its keys are {keys!r}")
    if len(tables) > 1:
        keys = ", ".join(tables)[:120]
        raise ValueError(
            f"the JSON object has several lists of {content_name} ({keys}); keep one of them"
        )
    return next(iter(tables.values()))


def _lists_in(node: dict[str, Any], symbol: str = "") -> Iterator[tuple[str, list[Any], str]]:
    """Yield every list of rows below an object, with its key and the nearest `symbol` value."""
    if isinstance(node.get("symbol"), str):
        symbol = cell_text(node["symbol"])
    for key, value in node.items():
        if isinstance(value, dict):
            yield from _lists_in(value, symbol)
        elif isinstance(value, list) and value and isinstance(value[0], list | dict):
            yield cell_text(key), value, symbol


def _table(
    parsed: _Rows, is_header: HeaderTest, content_name: str, titles: tuple[str, ...] = ()
) -> TextTable:
    """Return rows as a table. The first list is the header; objects take the first one's keys."""
    line, first = next(parsed())
    named = isinstance(first, dict)
    check_size(columns=len(first))
    header = cells_of(first)
    if not is_header(header, 1):
        raise ValueError(f"its rows name no columns of {content_name}: {', '.join(header)[:120]!r}")

    def rows() -> Iterator[tuple[int, Sequence[str]]]:
        for number, row in parsed():
            if type(row) is not type(first):
                raise ValueError(f"row {number}: its rows are of different kinds")
            if named:
                yield number, cells_of(map(row.get, first))
            elif number != line:
                check_size(columns=len(row))
                yield number, cells_of(row)

    return TextTable(tuple(header), rows, line=line, titles=titles)
