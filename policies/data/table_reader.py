"""Rows of cells out of a table file, whichever program saved it and however it is packed.

    bytes ─ gz, xz, bz2, zip ─▶ text ─ separator found with the header ─▶ (line, cells) …
          └ parquet (the extra `data`), JSON lists ─────────────────────▶

Titles above the header, empty lines and a trailing separator are no data; names of columns may
stand on three lines, as yfinance has them. A file is read within
`MAX_BYTES`, packed and unpacked, so that no archive grows beyond it.
"""

import bz2
import csv
import gzip
import lzma
import re
import zipfile
import zlib
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import date, datetime
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any
from unicodedata import normalize

from keeper.common.files import json_of, text_of

MAX_BYTES = 256 << 20
"""Of a file and of what it unpacks to: four million rows of prices, held in memory once."""
MAX_JSON = 32 << 20
"""Of a JSON file, whose rows are all held at once."""
_ROWS = re.compile(r"\s*\[\s*[\[{]")
SEPARATORS = ",;\t|"
MAX_TITLES = 40
"""Lines above the header: notes, a source, an empty line."""
_PACKED: tuple[tuple[bytes, Callable[[Path], Any]], ...] = (
    (b"\x1f\x8b", gzip.open),
    (b"\xfd7zXZ\x00", lzma.open),
    (b"BZh", bz2.open),
)


_SUMS = frozenset(["total", "totals", "sum", "summe", "gesamt", "average", "mean", "mittelwert"])


def is_sum(cells: Sequence[str]) -> bool:
    """Return whether a row is a spreadsheet's sum of those above."""
    return not _SUMS.isdisjoint(cell.casefold() for cell in cells[:2])


@dataclass(frozen=True, slots=True)
class TextTable:
    """A header, how to go through the rows below it, each with its line, and what is above it."""

    header: tuple[str, ...]
    rows: Callable[[], Iterator[tuple[int, Sequence[str]]]]
    separator: str = ","
    line: int = 0
    titles: tuple[str, ...] = ()


def read(
    path: Path, is_header: Callable[[Sequence[str], int], bool], what: str = "prices"
) -> TextTable:
    """Return the table of a file.

    Args:
        path: the file.
        is_header: whether cells of a line are the names of columns.
        what: those columns hold, for the message where there are none.

    Raises:
        OSError: it cannot be read.
        ValueError: it is too large, damaged, or no table with such a header.
    """
    if path.stat().st_size > MAX_BYTES:
        raise ValueError(f"more than {MAX_BYTES >> 20} MiB; split it")
    with path.open("rb") as file:
        magic = file.read(8)
    if magic.startswith(b"PAR1"):
        return _parquet(path)
    raw = _unpacked(path, magic)
    if len(raw) > MAX_BYTES:
        raise ValueError(f"unpacks to more than {MAX_BYTES >> 20} MiB; split it")
    try:
        text = text_of(raw)
    except ValueError:
        if b"\0" in raw[:4096]:
            raise
        # An old code page: only names and signs differ from UTF-8, the digits do not.
        text = raw.decode("cp1252", "replace")
    # Macs write an accent as a sign of its own: one name would be two.
    text = normalize("NFC", text)
    return (_json if _ROWS.match(text) else _table)(text, is_header, what)


def _unpacked(path: Path, magic: bytes) -> bytes:
    try:
        for mark, opened in _PACKED:
            if magic.startswith(mark):
                with opened(path) as file:
                    return bytes(file.read(MAX_BYTES + 1))
        if magic.startswith(b"PK\x03\x04"):
            return _member(path)
    except (EOFError, lzma.LZMAError, zlib.error, zipfile.BadZipFile, gzip.BadGzipFile) as error:
        raise ValueError(f"the archive is damaged: {error}") from error
    except RuntimeError as error:  # a password, or a way to pack that is not known here
        raise ValueError(f"the archive cannot be unpacked: {error}") from error
    with path.open("rb") as file:
        return file.read(MAX_BYTES + 1)


def _member(path: Path) -> bytes:
    with zipfile.ZipFile(path) as archive:
        names = [name for name in archive.namelist() if not name.endswith("/")]
        if "xl/workbook.xml" in names:
            raise ValueError("an Excel workbook; save its sheet as CSV")
        if "content.xml" in names:
            raise ValueError("a spreadsheet; save its sheet as CSV")
        names = [name for name in names if not name.startswith("__MACOSX/")]
        if len(names) != 1:
            raise ValueError(f"an archive of {len(names)} files; unpack it and name one")
        with archive.open(names[0]) as file:
            return file.read(MAX_BYTES + 1)


def _table(text: str, is_header: Callable[[Sequence[str], int], bool], what: str) -> TextTable:
    if "\n" not in text:
        text = text.replace("\r", "\n")
    head = [line for line, _ in zip(_lines(text), range(MAX_TITLES), strict=False)]
    for number, line in enumerate(head, 1):
        for separator in SEPARATORS:
            try:
                cells = _cells(next(csv.reader([line], delimiter=separator), []))
            except csv.Error:  # a cell without an end: it is no table, or its separator is another
                continue
            if is_header(cells, number):
                rows, titles = partial(_rows, text, separator, number), tuple(head[: number - 1])
                return _on_one_line(TextTable(tuple(cells), rows, separator, number, titles))
    shown = next(((at, line) for at, line in enumerate(head, 1) if line.strip()), None)
    if shown is None:
        raise ValueError("the file is empty")
    raise ValueError(f"row {shown[0]} names no columns of {what}: {shown[1].strip()[:120]!r}")


def _on_one_line(table: TextTable) -> TextTable:
    """Return the table with one line of names: Price, Ticker and Date begin one each in yfinance's.

    Of several tickers the closes are named after them.
    """
    above = [table.header, *(cells for _, cells in islice(table.rows(), 2))]
    names = {cells[0].casefold(): cells[1:] for cells in above}
    if len(above) < 3 or not {"price", "ticker"} < names.keys() or above[2][0][:4] != "Date":
        return table
    prices, tickers = names["price"], names["ticker"]
    if len(set(tickers)) > 1:
        pairs = zip(prices, tickers, strict=False)
        prices = [of if price == "Close" else f"{price} of {of}" for price, of in pairs]
    return replace(
        table,
        header=("Date", *prices),
        rows=lambda: islice(table.rows(), 2, None),
        line=table.line + 2,
        titles=(*table.titles, *tickers[:1]),
    )


def _json(text: str, is_header: Callable[[Sequence[str], int], bool], what: str) -> TextTable:
    """Return what an exchange's API answers: lists without names, or objects with the same ones."""
    if len(text) > MAX_JSON:
        raise ValueError(f"more than {MAX_JSON >> 20} MiB of JSON; save it as CSV, or split it")
    found = json_of(text, str)
    if all(isinstance(one, dict) for one in found):
        names = list(found[0])
        found = [names, *([one.get(name) for name in names] for one in found)]
    if not all(isinstance(one, list) for one in found):
        raise ValueError("its rows are of different kinds")
    header, *rows = (_cells([_plain(cell) for cell in row]) for row in found)
    if not is_header(header, 1):
        raise ValueError(f"its rows name no columns of {what}: {', '.join(header)[:120]!r}")
    return TextTable(tuple(header), lambda: enumerate(rows, 2), line=1)


def _lines(text: str) -> Iterator[str]:
    """Yield lines without a second copy of the text."""
    start = 0
    while end := text.find("\n", start) + 1:
        yield text[start:end]
        start = end
    if start < len(text):
        yield text[start:]


def _rows(text: str, separator: str, header: int) -> Iterator[tuple[int, Sequence[str]]]:
    reader = csv.reader(_lines(text), delimiter=separator)
    try:
        for cells in reader:
            if reader.line_num > header and any(cell.strip() for cell in cells):
                yield reader.line_num, _cells(cells)
    except csv.Error as error:
        raise ValueError(f"row {reader.line_num}: {error}") from error


def _cells(cells: Sequence[str]) -> Sequence[str]:
    return [cell.strip() for cell in cells]


def _parquet(path: Path) -> TextTable:
    try:
        import pyarrow.parquet
    except ImportError:
        raise ValueError(
            "parquet needs pyarrow: install flowkeeper with its extra `data`"
        ) from None
    file = pyarrow.parquet.ParquetFile(path)
    names = tuple(str(name) for name in file.schema_arrow.names)

    def rows() -> Iterator[tuple[int, Sequence[str]]]:
        number = 0
        for batch in file.iter_batches():
            for cells in zip(*(column.to_pylist() for column in batch.columns), strict=True):
                number += 1
                yield number, [_plain(cell) for cell in cells]

    return TextTable(names, rows)


def _plain(cell: object) -> str:
    if cell is None:
        return ""
    return cell.isoformat() if isinstance(cell, (date, datetime)) else str(cell)
