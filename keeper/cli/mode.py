"""`keeper mode`: show or change whether the keeper sends transactions.

In shadow mode the keeper decides on live data, in dry mode it also simulates its transactions, and
only in live mode does it send them.
"""

import re
import tomllib
from pathlib import Path
from typing import Annotated

import typer

from keeper.cli.common import reload
from keeper.cli.common.output import MODE_HELP, Home, JsonFlag, console, print_json
from keeper.common.errors import ConfigError
from keeper.common.files import read_text
from keeper.settings import config
from keeper.settings.home import write_settings
from keeper.settings.sections import MODES

app = typer.Typer()

_MODE = re.compile(r"""^(\s*(?:node\.)?mode\s*=\s*)("[^"]*"|'[^']*')""", re.MULTILINE)
_NODE = re.compile(r"^\s*\[node\].*\n", re.MULTILINE)


@app.command()
def mode(
    to: Annotated[
        str, typer.Argument(metavar="MODE", help=f"{MODE_HELP} Omit it to show the mode.")
    ] = "",
    home: Home = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Show or set the keeper's mode. Only in live mode does it send transactions.

    A running standalone keeper applies the change by itself. A member of a network needs a restart.
    """
    settings, outcome = config.load(home.expanduser().resolve()), ""
    if to:
        settings = _write(settings, to.strip().lower())
        outcome = reload.apply(settings)
    if as_json:
        print_json({"mode": settings.node.mode, "restart_needed": outcome == reload.RESTART})
    else:
        console().print(f"keeper.toml sets {settings.modes_text}. {outcome}".strip(), markup=False)


def _write(settings: config.Config, to: str) -> config.Config:
    """Change `node.mode` and nothing else in the file, and return the new settings."""
    if to not in MODES:
        raise ConfigError(f"{to!r} is not a mode", where="MODE", remedy=f"use {', '.join(MODES)}")
    path = settings.home / "keeper.toml"
    text = read_text(path)
    expected = tomllib.loads(text)
    expected["node"]["mode"] = to
    edits = [
        text[: line.start(2)] + f'"{to}"' + text[line.end(2) :] for line in _MODE.finditer(text)
    ]
    if "mode" not in tomllib.loads(text)["node"]:
        edits = [_NODE.sub(rf'\g<0>mode = "{to}"\n', text, count=1)]
    for edited in edits:
        if tomllib.loads(edited) == expected:
            write_settings(path, edited)
            return config.load(settings.home)
    raise ConfigError(
        "the file's layout does not allow an automatic change",
        where=str(path),
        remedy=f'write mode = "{to}" under [node], and restart the keeper',
    )
