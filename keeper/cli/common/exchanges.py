"""Ask an operator which exchanges its keeper may read.

Their terms restrict commercial use, so no exchange is a default.
"""

import re
import sys
from pathlib import Path
from typing import Annotated

import typer

from keeper.common.errors import ConfigError
from keeper.settings import network
from keeper.settings.sections import BOOK_EXCHANGES, Quotes
from keeper.settings.template import section_text

_NAMES = ", ".join(BOOK_EXCHANGES)
_QUESTION = (
    "Orders fill in seconds if members read the books of three or four exchanges. Their terms"
    f" restrict commercial use. Which may you use: {_NAMES}, all or none?"
)

Exchanges = Annotated[
    str | None,
    typer.Option(
        help=f"The exchanges whose terms let you price orders from their books: three or four of"
        f" {_NAMES}, or all, or none. At a terminal, the command asks; otherwise it is none."
    ),
]


def exchanges_section(
    answer: str | None, network_file: Path | None, *, may_ask: bool = True
) -> str:
    """Return the section [quotes] of a keeper in a network whose members price orders.

    Raises:
        ConfigError: the option names no valid choice, or the network does not use exchanges.
    """
    spec = network.load(network_file) if network_file else None
    if spec is None or not any(spec.contracts_on(it.id).quotes_orders for it in spec.chains):
        if answer is not None:
            raise ConfigError(
                "only a network with contract version 7 reads exchanges",
                where="--exchanges",
                remedy="leave the option out",
            )
        return ""
    if answer is not None:
        try:
            return _section(answer)
        except ValueError as error:
            raise ConfigError(str(error), where="--exchanges") from error
    while may_ask and sys.stdin is not None and sys.stdin.isatty():
        try:
            return _section(typer.prompt(_QUESTION, default="none", err=True))
        except ValueError as error:
            typer.echo(error, err=True)
    return _section("none")


def _section(answer: str) -> str:
    names = tuple(re.findall(r"[^\s,;]+", answer.lower()))
    chosen = {("all",): BOOK_EXCHANGES, ("none",): ()}.get(names, names)
    return "\n" + section_text("quotes", Quotes(chosen))
