"""`keeper mode`: show or change whether the keeper sends transactions.

In shadow mode the keeper decides on live data, in dry mode it also simulates its transactions, and
in live mode it sends them. Shadow mode also sends the guard's permitted rescues.
"""

from contextlib import closing
from pathlib import Path
from typing import Annotated

import typer

from keeper.cli.common import reload
from keeper.cli.common.output import MODE_HELP, Home, JsonFlag, console, print_json
from keeper.common.errors import ConfigError
from keeper.settings import config
from keeper.settings.editing import change_settings
from keeper.settings.sections import MODES

app = typer.Typer()


@app.command()
def mode(
    to: Annotated[
        str, typer.Argument(metavar="MODE", help=f"{MODE_HELP} Omit it to show the mode.")
    ] = "",
    home: Home = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Show or set the keeper's mode. In the modes off and dry, it sends no transaction.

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
        if to and settings.node.mode == "shadow" and (settings.home / "guard.db").exists():
            _mention_guard(settings)


def _mention_guard(settings: config.Config) -> None:
    from keeper.guard.wiring import open_store  # the other uses of the command do not load it

    with closing(open_store(settings, read_only=True)) as store:
        if store.permits() and store.guarded_accounts():
            console().print("The guard still sends rescues. `keeper mode dry` stops that.")


def _write(settings: config.Config, to: str) -> config.Config:
    """Change `node.mode` and nothing else in the file, and return the new settings."""
    if to not in MODES:
        raise ConfigError(f"{to!r} is not a mode", where="MODE", remedy=f"use {', '.join(MODES)}")
    return change_settings(settings.home, {"node": {"mode": to}})
