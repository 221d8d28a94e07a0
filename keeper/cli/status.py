"""`keeper status`: show a running node's status."""

from pathlib import Path
from typing import Annotated

import typer

from keeper.cli.common.keeper_api import ask_keeper, dashboard_url
from keeper.cli.common.output import JsonFlag, print_json, print_rows
from keeper.cli.status_text import rows
from keeper.settings import config

app = typer.Typer()


@app.command()
def status(
    home: Annotated[Path, typer.Option(help="The keeper's home.")] = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Show the running keeper's phase, views, seals, accounts and health.

    The phase is the keeper's role in a network, such as member or follower, or its startup step.
    `keeper top` and the dashboard explain the same status in sentences.
    """
    settings = config.load(home.resolve())
    value = ask_keeper(settings)
    if as_json:
        print_json(value)
        return
    health = value.pop("health")
    reasons = "; ".join(text for _, text in health["reasons"])
    page = dashboard_url(settings.http.host, settings.http.port)
    ready = "yes" if health["ready"] else f"no: {reasons}"
    notes = [("note", text) for _, text in health.get("notes", ())]
    print_rows("Keeper", [("ready", ready), *notes, ("page", page), *rows(value)])
