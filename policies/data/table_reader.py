"""Read a table file as rows of text cells, whichever program saved it.

    bytes ─ gz, xz, bz2, zip ─┬▶ CSV, with the separator that gives a header
                              ├▶ JSON or JSON Lines (json_rows.py)
                              └▶ Parquet or Feather (columnar.py)

The format is detected from the content, not from the file name. Preamble lines above the header
are kept apart as `titles`. Empty lines and trailing separators are ignored. The header may span
three lines, as yfinance writes it.
"""

import bz2
import csv
import gzip
import json
import logging
import lzma
import zipfile
import zlib
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from io import BytesIO
from itertools import islice
from pathlib import Path
from typing import IO, Any

from keeper.common.storage.files import read_file
from policies.data import columnar, json_rows
from policies.data.table import HeaderTest, TextTable, cells_of, check_size, lines_of

MAX_BYTES = 256 << 20
"""Size limit of a file and of its decompressed content: about four million candles as CSV."""
SEPARATORS = ",;\t|"
MAX_PREAMBLE_LINES = 40
"""The header must be among this many first lines."""
_COMPRESSED: tuple[tuple[bytes, Callable[[IO[bytes]], Any]], ...] = (
    (b"\x1f\x8b", gzip.open),
    (b"\xfd7zXZ\x00", lzma.open),
    (b"BZh", bz2.open),
)
_TOTAL_LABELS = frozenset(
    ["total", "totals", "sum", "summe", "gesamt", "average", "mean", "mittelwert"]
)

# Its only message says that characters were replaced, which it wrongly claims of an empty file.
logging.getLogger("bs4.dammit").setLevel(logging.ERROR)


def is_total_row(cells: Sequence[str]) -> bool:
    """Return whether a row is a spreadsheet's total of the rows above it."""
    return not _TOTAL_LABELS.isdisjoint(cell.casefold() for cell in cells[:2])


def read(path: Path, is_header: HeaderTest, content_name: str = "prices") -> TextTable:
    """Return the table of a file.

    Args:
        path: the file.
        is_header: recognises the column names.
        content_name: the content of the columns, for error messages.

    Raises:
        OSError: the file cannot be read.
        ValueError: the file exceeds a limit, is damaged, or has no such header.
    """
    try:
        raw = read_file(path, MAX_BYTES)
    except ValueError:
        raise ValueError(f"more than {MAX_BYTES >> 20} MiB; split it") from None
    raw = _decompressed(raw)
    if len(raw) > MAX_BYTES:
        raise ValueError(f"unpacks to more than {MAX_BYTES >> 20} MiB; split it")
    if raw.startswith((columnar.PARQUET, columnar.FEATHER, columnar.FEATHER_V1)):
        return columnar.read(raw)
    text = table_text(raw)
    del raw
    return (json_rows.read if json_rows.is_json(text) else _csv)(text, is_header, content_name)


def table_text(raw: bytes) -> str:
    """Return the text of a table in Unicode or in a legacy code page.

    Raises:
        ValueError: the bytes are not text.
    """
    from bs4 import UnicodeDammit  # slow to import, and most commands read no table

    # A byte-order mark decides, and otherwise the first of these that decodes everything. Latin-1
    # always does, so the library never guesses by statistics, which misread rows of numbers.
    encodings = [json.detect_encoding(raw), "cp1252", "latin_1"]
    text = UnicodeDammit(raw, user_encodings=encodings).unicode_markup or ""
    if "\0" in text[:4096]:
        raise ValueError("not a text file")
    return text


def _decompressed(raw: bytes) -> bytes:
    try:
        for magic, opened in _COMPRESSED:
            if raw.startswith(magic):
                with opened(BytesIO(raw)) as file:
                    return _bounded(file)
        return _zip_member(raw) if raw.startswith(b"PK\x03\x04") else raw
    except (EOFError, OSError, OverflowError, lzma.LZMAError, zlib.error, zipfile.error) as error:
        raise ValueError(f"the archive is damaged: {error}") from error
    except RuntimeError as error:  # a password, or an unknown compression method
        raise ValueError(f"the archive cannot be unpacked: {error}") from error
    except MemoryError:  # an xz header can ask for a dictionary of 4 GiB
        raise ValueError("the archive needs more memory than there is; unpack it first") from None


def _bounded(file: IO[bytes]) -> bytes:
    """Return the content of a stream, stopping soon after `MAX_BYTES`."""
    content = BytesIO()
    while content.tell() <= MAX_BYTES and (part := file.read(1 << 16)):
        content.write(part)
    return content.getvalue()


def _zip_member(raw: bytes) -> bytes:
    with zipfile.ZipFile(BytesIO(raw)) as archive:
        names = [name for name in archive.namelist() if not name.endswith("/")]
        if "xl/workbook.xml" in names:
            raise ValueError("an Excel workbook; save its sheet as CSV")
        if "content.xml" in names:
            raise ValueError("a spreadsheet; save its sheet as CSV")
        names = [name for name in names if not name.startswith("__MACOSX/")]
        if len(names) != 1:
            raise ValueError(f"an archive of {len(names)} files; unpack it and name one")
        with archive.open(names[0]) as file:
            return _bounded(file)


def _csv(text: str, is_header: HeaderTest, content_name: str) -> TextTable:
    if "\n" not in text:
        text = text.replace("\r", "\n")
    check_size(rows=text.count("\n") - MAX_PREAMBLE_LINES)
    head = list(islice(lines_of(text), MAX_PREAMBLE_LINES))
    for number, line in enumerate(head, 1):
        for separator in SEPARATORS:
            try:
                fields = next(csv.reader([line], delimiter=separator), [])
            except csv.Error:  # an unterminated cell: this is not the header or the separator
                continue
            check_size(columns=len(fields))
            if is_header(cells := cells_of(fields), number):
                rows = partial(_rows, text, separator, number)
                titles = tuple(" ".join(title.split()) for title in head[: number - 1])
                return _merge_yfinance_header(
                    TextTable(tuple(cells), rows, separator, number, titles)
                )
    first_line = next(((at, line) for at, line in enumerate(head, 1) if line.strip()), None)
    if first_line is None:
        raise ValueError("the file is empty")
    raise ValueError(
        f"row {first_line[0]} has no columns of {content_name}: {first_line[1].strip()[:120]!r}"
    )


def _merge_yfinance_header(table: TextTable) -> TextTable:
    """Merge yfinance's three header lines (Price, Ticker, Date) into one.

    If the file has several tickers, each close column is named after its ticker.
    """
    header_rows = [table.header, *(cells for _, cells in islice(table.rows(), 2))]
    names = {cells[0].casefold(): cells[1:] for cells in header_rows}
    if (
        len(header_rows) < 3
        or not {"price", "ticker"} < names.keys()
        or header_rows[2][0][:4] != "Date"
    ):
        return table
    prices, tickers = names["price"], names["ticker"]
    if len(set(tickers)) > 1:
        pairs = zip(prices, tickers, strict=False)
        prices = [ticker if price == "Close" else f"{price} of {ticker}" for price, ticker in pairs]
    return replace(
        table,
        header=("Date", *prices),
        rows=lambda: islice(table.rows(), 2, None),
        line=table.line + 2,
        titles=(*table.titles, *tickers[:1]),
    )


def _rows(text: str, separator: str, header: int) -> Iterator[tuple[int, Sequence[str]]]:
    reader = csv.reader(lines_of(text), delimiter=separator)
    try:
        for cells in reader:
            check_size(columns=len(cells))
            if reader.line_num > header and any(cell.strip() for cell in cells):
                yield reader.line_num, cells_of(cells)
    except csv.Error as error:
        raise ValueError(f"row {reader.line_num}: {error}") from error
