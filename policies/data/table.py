"""The table that every file format is read into, and the limits that all formats share."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from unicodedata import normalize

from keeper.common.text import printable

MAX_ROWS = 6_000_000
"""Eleven years of one-minute candles."""
MAX_COLUMNS = 4_096
"""Enough for one column per market of a large exchange."""
MAX_LINE = 1 << 20
"""Characters in one line of a text table."""
MAX_CELL = 1_000
"""Characters kept of a cell. No time, price or name is that long."""

HeaderTest = Callable[[Sequence[str], int], bool]
"""Takes the cells and the number of a line, and returns whether they are the column names."""


@dataclass(frozen=True, slots=True)
class TextTable:
    """A table whose cells are all text.

    Args:
        header: the column names.
        rows: starts a pass over the rows below the header, each with its line number.
        separator: the character between cells, which helps to find the decimal mark.
        line: the line number of the header.
        titles: text above the header, which may name the market.
    """

    header: tuple[str, ...]
    rows: Callable[[], Iterator[tuple[int, Sequence[str]]]]
    separator: str = ","
    line: int = 0
    titles: tuple[str, ...] = ()


def cell_text(value: object) -> str:
    """Return a value as a cell: trimmed, cut to `MAX_CELL`, with control characters escaped."""
    if value is None:
        return ""
    text = str(value).strip()
    if len(text) > MAX_CELL:
        text = text[:MAX_CELL] + "…"
    # macOS writes an accent as a separate character, which would turn one name into two.
    return printable(normalize("NFC", text))


def cells_of(values: Iterable[object]) -> list[str]:
    """Return values as the cells of a row."""
    return [cell_text(value) for value in values]


def check_size(rows: int = 0, columns: int = 0) -> None:
    """Refuse a table that has too many rows or columns.

    Raises:
        ValueError: a limit is exceeded.
    """
    if rows > MAX_ROWS:
        raise ValueError(f"more than {MAX_ROWS:,} rows; split the file")
    if columns > MAX_COLUMNS:
        raise ValueError(f"more than {MAX_COLUMNS:,} columns; remove those that are not needed")


def lines_of(text: str) -> Iterator[str]:
    """Yield the lines of a text without making a second copy of it.

    Raises:
        ValueError: a line is longer than `MAX_LINE`.
    """
    start = number = 0
    while start < len(text):
        end, number = text.find("\n", start) + 1 or len(text), number + 1
        if end - start > MAX_LINE:
            raise ValueError(f"row {number} is longer than {MAX_LINE:,} characters")
        yield text[start:end]
        start = end
