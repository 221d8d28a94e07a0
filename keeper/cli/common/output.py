"""Options and output that all commands share: `--home`, `--json`, tables and JSON.

A home is a keeper's directory of settings, keys and databases.
"""

import json
import os
import sys
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated, Any

import typer
from rich.console import Console, RenderableType
from rich.markup import escape
from rich.table import Table
from rich.text import Text

from keeper.common.errors import ConfigError
from keeper.common.hex_input import read_address
from keeper.common.text import printable
from keeper.transactions.request import MIN_TIMESTAMP

Home = Annotated[Path, typer.Option(help="The node's home.")]
Index = Annotated[int, typer.Option(min=0, help="Index of the owner's margin account.")]
JsonFlag = Annotated[bool, typer.Option("--json", help="Print JSON.")]


PIPED_WIDTH = 10_000
"""Console width when the output is piped, so that lines are not wrapped."""


def console(*, err: bool = False) -> Console:
    """Return a console that obeys NO_COLOR, and neither styles nor wraps piped output."""
    out = Console(stderr=err, highlight=False)
    if not out.is_terminal and "COLUMNS" not in os.environ:
        out.width = PIPED_WIDTH
    return out


def printable_lines(text: str) -> str:
    """Return the text with every control character except the line feed escaped."""
    return "\n".join(printable(line) for line in text.split("\n"))


def print_out(content: RenderableType) -> None:
    """Print a renderable. Piped output has no trailing spaces."""
    out = console()
    content = printable_lines(content) if isinstance(content, str) else content
    if out.is_terminal:
        out.print(content)
        return
    with out.capture() as captured:
        out.print(content)
    sys.stdout.write("".join(f"{line.rstrip()}\n" for line in captured.get().splitlines()))


def print_json(value: Any) -> None:
    """Print one JSON value on one line, with bytes as 0x-prefixed hex."""

    def plain(item: object) -> object:
        if isinstance(item, bytes):
            return "0x" + item.hex()
        return str(item)

    sys.stdout.write(json.dumps(value, default=plain) + "\n")


def format_expiry(at: int) -> str:
    """Format a decision's expiry: a time, or a block number if its contracts count blocks."""
    return f"block {at}" if at < MIN_TIMESTAMP else datetime.fromtimestamp(at, UTC).isoformat(" ")


def expiry_field(at: int) -> dict[str, Any]:
    """Return a decision's expiry as a JSON field."""
    return {"until_block" if at < MIN_TIMESTAMP else "until": at}


def _text(value: object) -> Text:
    """Return a value as literal text, without markup and with control characters escaped."""
    if isinstance(value, bytes):
        value = "0x" + value.hex()
    return value if isinstance(value, Text) else Text(printable_lines(str(value)))


def print_rows(title: str, rows: Iterable[tuple[str, object]]) -> None:
    """Print names and values as two columns."""
    table = Table(title=escape(printable(title)), show_header=False, box=None, title_justify="left")
    table.add_column(style="bold")
    table.add_column(overflow="fold")
    for name, value in rows:
        table.add_row(_text(name), _text(value))
    print_out(table)


def print_value(title: str, value: Mapping[str, object], *, as_json: bool) -> None:
    """Print names and values as two columns or as a JSON object."""
    if as_json:
        print_json(value)
    else:
        print_rows(title, value.items())


def print_table(columns: Sequence[str], rows: Iterable[Sequence[object]], title: str = "") -> None:
    """Print a table with a header."""
    table = Table(*columns, title=escape(printable(title)) or None, title_justify="left")
    for row in rows:
        table.add_row(*map(_text, row))
    print_out(table)


def print_sent(transactions: Sequence[str], title: str = "Sent") -> None:
    """Print the hashes of the transactions that a command sent."""
    print_table(("transaction",), [(transaction,) for transaction in transactions], title)


def parse_address_option(text: str, where: str) -> bytes:
    """Parse an address into 20 bytes.

    Raises:
        ConfigError: it is malformed, is the zero address, or has a wrong checksum.
    """
    try:
        return read_address(text)
    except ValueError as error:
        raise ConfigError(str(error), where=where, remedy="copy it again from the wallet") from None
