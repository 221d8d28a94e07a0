"""`keeper network committee resume`: end a halt after members have lost their vote logs."""

from pathlib import Path
from typing import Annotated

import typer

from keeper.cli.common.keeper_api import ask_keeper
from keeper.cli.common.output import Home
from keeper.common.errors import ConfigError
from keeper.network.epoch.resume_request import write_request
from keeper.settings import config


def resume(
    home: Home = Path(),
    yes: Annotated[bool, typer.Option("--yes", help="Accept the risk without asking.")] = False,
) -> None:
    """End a halt after members have lost their vote logs. The keeper must be running.

    Run it on at least a third of the members, including each that lost its log, and on all if the
    halt lasts another minute. Final views that only absent or lying members hold are abandoned.
    """
    settings = config.load(home.resolve())
    status = ask_keeper(settings)
    if "stalled" not in status:
        raise ConfigError(
            "the running keeper is not a committee member, or its release cannot resume",
            remedy="see `keeper status`, and restart the keeper if you have upgraded it",
        )
    view = status["final_view"]
    if not status["stalled"]:
        raise ConfigError(
            "consensus has not halted on this keeper",
            remedy="wait until `keeper status` says that consensus has halted",
        )
    if not view:
        raise ConfigError(
            "this keeper has no agreed state to continue from",
            remedy="link it to a member that has its database; see `keeper network peers`",
        )
    typer.echo(
        f"The committee will continue from view {view:,}, without any conflicting vote.\n"
        "Risk: later final views that only absent or lying members hold are abandoned, although"
        " chains may have paid out their decisions. First bring back every member that has its"
        " database, and check that no operator has seen a later final view."
    )
    if not yes:
        typer.confirm("Resume?", abort=True)
    write_request(settings.home, status["epoch"], view)
    typer.echo(
        "Views become final within a minute once at least a third of the members, including all"
        " that lost their logs, have run this command; see `keeper status`."
    )
