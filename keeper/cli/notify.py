"""`keeper notify`: test the notification receivers, and list the alerts that they get."""

from pathlib import Path
from typing import Annotated

import typer

from keeper.cli.common.output import JsonFlag, print_json, print_table
from keeper.common.errors import ConfigError, UnreachableError
from keeper.node.monitoring import notifier
from keeper.node.monitoring.alerts import Urgency
from keeper.node.monitoring.kinds import ALERT_KINDS
from keeper.settings import config

app = typer.Typer(no_args_is_help=True, help="List and test notifications.")


@app.command("test")
def send_test(
    home: Annotated[Path, typer.Option(help="The keeper's home.")] = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Send a test message to every receiver in [notify], and show which ones accepted it."""
    settings = config.load(home.resolve())
    if not settings.notify.urls:
        raise ConfigError(
            "no notification receiver is configured",
            where=str(settings.home / "keeper.toml"),
            remedy='add [notify] with urls = ["tgram://TOKEN/CHAT"] or another Apprise URL',
        )
    title = "Flowkeeper: a test"
    body = "This is a test notification. No action is needed. Errors can quote <tags>, & and *."
    accepted = [notifier.send([url], title, body) for url in settings.notify.urls]
    names = [notifier.receiver_name(url) for url in settings.notify.urls]
    if as_json:
        print_json([{"receiver": n, "taken": t} for n, t in zip(names, accepted, strict=True)])
    else:
        rows = [(n, "accepted" if t else "failed") for n, t in zip(names, accepted, strict=True)]
        print_table(("receiver", "result"), rows)
    if not all(accepted):
        raise UnreachableError("a receiver did not accept the message", remedy="check its address")


@app.command()
def events(as_json: JsonFlag = False) -> None:
    """List the alerts that are sent, with their urgency, title and resolution message.

    The level `act` needs the operator now, and `soon` is a warning. The last column is the longest
    time for which a flapping alert must be absent before it is resolved.
    """
    rows = [
        (name, kind.urgency.value, kind.title, kind.resolved, f"{kind.max_resolve_delay_s:.0f}")
        for name, kind in ALERT_KINDS.items()
        if kind.urgency in (Urgency.ACT, Urgency.SOON)
    ]
    columns = ("event", "level", "it begins", "it is over", "quiet, s")
    if as_json:
        print_json([dict(zip(columns, row, strict=True)) for row in rows])
    else:
        print_table(columns, rows)
