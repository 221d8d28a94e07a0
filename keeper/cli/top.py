"""`keeper top`: the node's dashboard in a terminal."""

import contextlib
import time
from collections.abc import Mapping, Sequence
from datetime import datetime
from pathlib import Path
from typing import Annotated, Any

import typer
from rich.console import Console, Group, RenderableType
from rich.live import Live
from rich.table import Table
from rich.text import Text

from keeper.cli.common.keeper_api import ask_keeper
from keeper.cli.common.output import JsonFlag, console, print_json, print_out
from keeper.common.amounts import truncated_dollars
from keeper.common.errors import UnreachableError
from keeper.common.formatting import health
from keeper.settings import config
from keeper.settings.config import Config

app = typer.Typer()

MARKS = {"fine": ("●", "green"), "soon": ("▲", "yellow"), "act": ("✖", "red")}
"""Symbol and colour by severity: "soon" is a warning, and "act" needs the operator now."""
DEFAULT_ROWS = 6
REFRESH_S = 2.0


def mark(state: str) -> Text:
    """Return the symbol and colour of a state, which is shown beside its label."""
    shape, colour = MARKS.get(state, ("–", "dim"))
    return Text(shape, style=colour)


def render(overview: Mapping[str, Any], rows: Sequence[Mapping[str, Any]]) -> RenderableType:
    """Return the screen for a node's `/overview` response and the accounts in `rows`."""
    verdict = overview["verdict"]  # the overall status, its cause and the recommended actions
    title = Text.assemble(mark(verdict["state"]), " ", (verdict["title"], "bold"))
    todo = [Text(f"  {step['text']} {step['command']}".rstrip()) for step in verdict["todo"]]
    parts: list[RenderableType] = [
        Text(f"Flowkeeper  {overview['node']['name']}", style="dim"),
        title,
        Text(f"  {verdict['why']}"),
        *todo,
        *_part(overview, "positions", _accounts(rows)),
        *_part(overview, "history", _history(overview["history"]["rows"])),
    ]
    if "money" in overview:
        parts += _part(overview, "money", None)
    if "network" in overview:
        parts += _part(overview, "network", _members(overview["network"]["members"]))
    if "risk" in overview:
        parts += _part(overview, "risk", None)
    return Group(*parts)


def _part(
    overview: Mapping[str, Any], name: str, body: RenderableType | None
) -> list[RenderableType]:
    """Return one section of the screen: its title, its summary (`say`) and its body."""
    part = overview[name]
    head = Text.assemble(("\n" + part.get("title", name.capitalize()), "bold"), f"  {part['say']}")
    empty = isinstance(body, Table) and not body.row_count
    return [head] if body is None or empty else [head, body]


def _table(*columns: str) -> Table:
    """Return an empty table. A column whose name starts with ">" is aligned right."""
    table = Table(box=None, padding=(0, 2, 0, 0), header_style="dim")
    for index, name in enumerate(columns):
        table.add_column(
            name.lstrip(">"),
            justify="right" if name[:1] == ">" else "left",
            no_wrap=index < 2,
            overflow="fold",
        )
    return table


def _accounts(rows: Sequence[Mapping[str, Any]]) -> RenderableType | None:
    """Return two lines for each account: its whole id, then its health and positions."""
    lines = []
    for row in rows:
        lines.append(Text.assemble(mark(row["state"]), f"  {row.get('address') or row['id']}"))
        # `where` names the account's chains or venue, and `last` is its latest event.
        details = (f"health {health(row['health_ppm'])}", row["where"], row["last"])
        lines.append(Text("   " + "; ".join(filter(None, details))))
    return Group(*lines) if lines else None


def _history(rows: Sequence[Mapping[str, Any]]) -> Table:
    table = _table("", "at", "what", ">USD")
    for row in rows:
        at = datetime.fromtimestamp(row["at"] / 1000).astimezone().strftime("%H:%M:%S")
        money = "" if row["uusd"] is None else truncated_dollars(row["uusd"])
        table.add_row(mark(row["state"]), at, Text(row["text"]), money)
    return table


def _members(rows: Sequence[Mapping[str, Any]]) -> Table:
    table = _table("", "keeper", "state", ">round trip", ">votes late")
    for row in rows:
        times = [_ms(row["round_trip_ms"]), _ms(row["late_ms"])]
        # `standing` is "agrees", "late", "silent", or a restriction on a misbehaving peer.
        table.add_row(mark(row["state"]), row["name"], row["standing"], *times)
    return table


def _ms(value: int | None) -> str:
    return "–" if value is None else f"{value} ms"


def _fetch_overview(settings: Config, rows: int) -> tuple[Any, Any]:
    overview = ask_keeper(settings, "/overview")
    return overview, ask_keeper(settings, f"/positions?count={rows}")["rows"]


@app.command()
def top(
    home: Annotated[Path, typer.Option(help="The keeper's home.")] = Path(),
    rows: Annotated[int, typer.Option(min=1, max=50, help="Accounts to show.")] = DEFAULT_ROWS,
    once: Annotated[bool, typer.Option("--once", help="Print once and exit.")] = False,
    as_json: JsonFlag = False,
) -> None:
    """Watch a running keeper's status, its cause and the recommended actions. Stop with Ctrl-C."""
    settings, out = config.load(home.resolve()), console()
    overview, accounts = _fetch_overview(settings, rows)
    if as_json:
        print_json(overview | {"accounts": accounts})
    elif once or not out.is_terminal:
        print_out(render(overview, accounts))
    else:
        with contextlib.suppress(KeyboardInterrupt):
            _watch(settings, rows, out, render(overview, accounts))


def _watch(settings: Config, rows: int, out: Console, screen: RenderableType) -> None:
    with Live(screen, console=out, screen=True, auto_refresh=False) as live:
        while True:
            time.sleep(REFRESH_S)
            try:
                screen = render(*_fetch_overview(settings, rows))
                live.update(screen, refresh=True)
            except UnreachableError:
                warning = Text(
                    "The keeper does not respond. Is `keeper run` running?", style="bold"
                )
                live.update(Group(warning, screen), refresh=True)
