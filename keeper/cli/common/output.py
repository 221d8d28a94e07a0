"""Options and output that all commands share: `--home`, `--json`, tables and JSON."""

import json
import os
import sys
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime
from itertools import zip_longest
from pathlib import Path
from textwrap import TextWrapper
from typing import Annotated, Any

import typer
from rich.cells import cell_len
from rich.console import Console, RenderableType
from rich.table import Table
from rich.text import Text

from keeper.common.text import printable
from keeper.transactions.request import MIN_TIMESTAMP

Home = Annotated[Path, typer.Option(help="The keeper's home.")]
Index = Annotated[int, typer.Option(min=0, help="Index of the owner's margin account.")]
JsonFlag = Annotated[bool, typer.Option("--json", help="Print JSON.")]
UnusedReceiver = Annotated[
    bool,
    typer.Option(
        "--unused-receiver",
        help="Also pay an address that has no code and has sent no transaction. A contract wallet"
        " of another chain looks the same, and the payment would be lost.",
    ),
]
MODE_HELP = (
    "off only follows the chains; shadow decides on live data, simulates liquidations on lending"
    " markets, and sends only the guard's rescues of loans and those under signed orders; dry"
    " simulates all transactions and sends none; live sends them."
)


_LAST_DATE_S = 253_402_300_799
"""The end of the year 9999. A decision that never expires has a later time."""
PIPED_WIDTH = 10_000
"""Console width when the output is piped, so that lines are not wrapped."""
MIN_WRAP_WIDTH = 12
"""Text in a narrower table column would have one word on each line."""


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
    if at > _LAST_DATE_S:
        return "never"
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
    """Print names and values as two columns.

    Values wrap only at spaces, so that an address, hash or path can be copied whole. A value with
    a word that is too long for its column starts on the next line.
    """
    out, cells = console(), [(_text(name), _text(value)) for name, value in rows]
    indent = max((name.cell_len for name, _ in cells), default=0) + 3
    lines = [Text(printable(title), style="italic")] if title else []
    for name, value in cells:
        label = Text.assemble(" ", (name.plain, "bold"))
        left = indent if indent + _longest_word(value) <= out.width else 3
        if left != indent:
            lines.append(label)
            label = Text()
        for line in _wrap(value.plain, out.width - left):
            lines.append(Text.assemble(label, " " * (left - label.cell_len), (line, value.style)))
            label = Text()
    for text in lines:
        text.rstrip()
        out.print(text, soft_wrap=True)


def _longest_word(text: Text) -> int:
    return max(map(cell_len, text.plain.split()), default=0)


def _wrap(text: str, width: int) -> list[str]:
    """Return the lines of a text, broken only at spaces."""
    wrapper = TextWrapper(max(width, 1), break_long_words=False, break_on_hyphens=False)
    return [part for line in text.split("\n") for part in wrapper.wrap(line) or [""]]


def print_value(title: str, value: Mapping[str, object], *, as_json: bool) -> None:
    """Print names and values as two columns or as a JSON object."""
    if as_json:
        print_json(value)
    else:
        print_rows(title, value.items())


def print_table(columns: Sequence[str], rows: Iterable[Sequence[object]], title: str = "") -> None:
    """Print a table with a header, or one block per row if the table would cut off a word.

    A block omits the row's empty fields.
    """
    cells = [[_text(value) for value in row] for row in rows]
    widths = _column_widths(columns, cells, console().width)
    if widths is None and cells:
        for index, row in enumerate(cells):
            if index:
                console().print()
            fields = zip_longest(columns, row, fillvalue=Text())
            print_rows("" if index else title, [(str(name), cell) for name, cell in fields if cell])
        return
    if title:
        print_rows(title, ())
    table = Table()
    for name, width in zip_longest(columns, widths or ()):
        table.add_column(_text(name), width=width, overflow="fold")
    for row in cells:
        table.add_row(*row)
    print_out(table)


def _column_widths(
    columns: Sequence[str], cells: Sequence[Sequence[Text]], width: int
) -> list[int] | None:
    """Return column widths that keep every word whole, or None if the console is too narrow."""
    widths, wanted = [], []
    for texts in zip_longest(map(_text, columns), *cells, fillvalue=Text()):
        wanted.append(max(cell_len(line) for text in texts for line in text.plain.split("\n")))
        widths.append(max(*map(_longest_word, texts), min(wanted[-1], MIN_WRAP_WIDTH)))
    spare = width - sum(widths) - 3 * len(widths) - 1  # borders and padding
    if spare < 0:
        return None
    for _ in range(min(spare, sum(wanted) - sum(widths))):
        wrapped = (index for index, limit in enumerate(wanted) if widths[index] < limit)
        widths[min(wrapped, key=widths.__getitem__)] += 1
    return widths


def print_sent(transactions: Sequence[str], title: str = "Sent") -> None:
    """Print the hashes of the transactions that a command sent."""
    print_table(("transaction",), [(transaction,) for transaction in transactions], title)
