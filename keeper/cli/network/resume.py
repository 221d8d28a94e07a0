"""`keeper network committee resume`: end a halt after members have lost their vote logs."""

import secrets
from pathlib import Path
from typing import Annotated

import trio
import typer

from keeper.cli.common.keeper_api import ask_keeper
from keeper.cli.common.loop import run_async
from keeper.cli.common.output import Home
from keeper.common.errors import ConfigError, UnreachableError
from keeper.network.epoch.resume_request import (
    OPTION,
    ResumeAnswer,
    ResumeRequest,
    take_answer,
    take_request,
    write_request,
)
from keeper.settings import config

POLL_S = 0.5
ANSWER_TIMEOUT_S = 600.0
"""The time for the keeper to fetch a state, and to read the chains' logs since then."""


def resume(
    home: Home = Path(),
    yes: Annotated[bool, typer.Option("--yes", help="Accept the risk without asking.")] = False,
    accepts_loss: Annotated[
        bool,
        typer.Option(
            OPTION, help="Adopt a backup although it lacks executed decisions or a pending key."
        ),
    ] = False,
) -> None:
    """End a halt after members have lost their vote logs. The keeper must be running.

    Run it on at least a third of the members, including each that lost its log, and on all if the
    halt lasts another minute. It continues from the newest state that a linked keeper or its backup
    has. Final views that only absent or lying members hold are abandoned.
    """
    settings = config.load(home.resolve())
    if "observed_ppm" not in ask_keeper(settings):
        raise ConfigError(
            "the running keeper is not a committee member, or its release cannot resume",
            remedy="see `keeper status`, and restart the keeper if you have upgraded it",
        )
    plan = _ask(settings.home, None, accepts_loss)
    for line in plan.lines:
        typer.echo(line)
    _raise_refusal(plan)
    typer.echo(
        "Risk: later final views that only absent or lying members hold are abandoned, although"
        " chains may have paid out their decisions. First bring back every member that has its"
        " database, and check that no operator has seen a later final view."
    )
    if not yes:
        typer.confirm("Resume?", abort=True)
    _raise_refusal(_ask(settings.home, plan.view, accepts_loss))
    typer.echo(
        "Views become final within a minute once at least a third of the members, including all"
        " that lost their logs, have run this command; see `keeper status`."
    )


def _raise_refusal(answer: ResumeAnswer) -> None:
    if answer.refusal:
        raise ConfigError(answer.refusal, remedy=answer.remedy)


def _ask(home: Path, view: int | None, accepts_loss: bool) -> ResumeAnswer:
    request = ResumeRequest(secrets.token_hex(8), view, accepts_loss)

    async def wait() -> ResumeAnswer:
        for _ in range(int(ANSWER_TIMEOUT_S / POLL_S)):
            if answer := take_answer(home, request):
                return answer
            await trio.sleep(POLL_S)
        raise UnreachableError(
            f"the keeper has not answered within {ANSWER_TIMEOUT_S:.0f} s",
            remedy="see `keeper status`, and run the command again",
        )

    write_request(home, request)
    try:
        return run_async(wait)
    finally:
        take_request(home)  # the consent of an interrupted command must not act later
