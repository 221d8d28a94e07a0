"""`keeper mcp`: a keeper answers the questions of an assistant, and does nothing for it.

    assistant ─ stdin, stdout (Model Context Protocol) ─▶ tools ─┬─▶ the node's HTTP port
                                                                 └─▶ its database, read only

No tool signs, sends or changes anything, and none can read a key.
"""

from contextlib import closing
from datetime import datetime, timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.parse import urlencode

import typer

from keeper.cli.common.output import Home
from keeper.cli.portfolio import home_sections
from keeper.cli.status import fetch
from keeper.common.errors import ConfigError
from keeper.common.store import Store
from keeper.guard.portfolio import read_portfolio
from keeper.node.dashboard import liquidation_history
from keeper.settings import config
from keeper.settings.config import Config
from keeper.snapshot.archive import Archive
from keeper.snapshot.summary import summary

if TYPE_CHECKING:
    from mcp.server import MCPServer

app = typer.Typer()

ABOUT = """A keeper of Flowkeeper, read only. Money ends in _uusd: millionths of a dollar. Health
below 1,000,000 ppm means that an account may be liquidated. Begin with `how_things_stand`. To say
why something was or was not liquidated at a time, ask `liquidations_at`; for all else that did or
did not happen, `what_happened` until then and `agreed_state` at it. What is named `proof` or
`proofs` has the committee's signature, which `keeper snapshot verify` checks."""


def moment(text: str, now: datetime) -> datetime:
    """Return a time: ISO 8601, or the last time that a clock here showed 14:02.

    Raises:
        ValueError: it is neither.
    """
    try:
        clock = datetime.strptime(text, "%H:%M")  # noqa: DTZ007 joined with today below
    except ValueError:
        found = datetime.fromisoformat(text)
        return found if found.tzinfo else found.astimezone()  # of that day: summer has another
    today = now.replace(hour=clock.hour, minute=clock.minute, second=59, microsecond=0)
    return today if today <= now + timedelta(minutes=1) else today - timedelta(days=1)


def server_of(settings: Config) -> "MCPServer[Any]":
    """Return the server of a home.

    Raises:
        ConfigError: the package mcp is not installed.
    """
    try:
        from mcp.server import MCPServer
        from mcp.types import ToolAnnotations
    except ImportError as error:
        remedy = 'pip install "mcp>=2.3"'
        raise ConfigError("this needs the package mcp, version 2", remedy=remedy) from error
    server: MCPServer[Any] = MCPServer("flowkeeper", instructions=ABOUT)
    reads = server.tool(annotations=ToolAnnotations(read_only_hint=True, open_world_hint=False))

    def ask(path: str, **query: object) -> Any:
        asked = f"{path}?{urlencode(query)}" if query else path
        return fetch(settings.http.host, settings.http.port, asked)

    @reads
    def how_things_stand() -> dict[str, Any]:
        """Say whether the keeper is fine, why, what its owner should do, and its whole page."""
        return dict(ask("/overview"))

    @reads
    def accounts(find: str = "", count: int = 10) -> dict[str, Any]:
        """List accounts by health, the lowest first; `find` is a part of a name or an id."""
        return dict(ask("/positions", find=find, count=count))

    @reads
    def account(identity: str) -> dict[str, Any]:
        """Say what the newest sealed state says of an account (0x and 64 digits), and prove it."""
        return {"state": ask("/account", id=identity), "proofs": ask("/proof", id=identity)}

    @reads
    def what_happened(until: str = "", before: int = 0) -> dict[str, Any]:
        """List eight events, the newest first: up to a time, or before the id of an event.

        A time is like 2026-03-01T14:02+01:00, or 14:02 for the last time that it was so late here.
        """
        end = moment(until, datetime.now().astimezone()) if until else None
        at = {} if end is None else {"until": int(end.timestamp() * 1000)}
        return dict(ask("/history", before=before, **at))

    @reads
    def agreed_state(at: str) -> dict[str, Any]:
        """Say what the keepers had agreed on at a time: blocks, sums, decisions, and their seal."""
        when = moment(at, datetime.now().astimezone())
        with closing(Store(settings.store_file, read_only=True)) as store:
            found = Archive(store).at(int(when.timestamp() * 1000))
        if found is None:
            return {"error": "this keeper holds no state of that time"}
        final = datetime.fromtimestamp(found.final_ms / 1000).astimezone().isoformat()
        return dict(_plain(summary(found) | {"final_at": final, "seal": found.seal}))

    @reads
    def liquidations_at(at: str) -> dict[str, Any]:
        """Say what could be liquidated at a time, who won it, or why nothing was: with a proof.

        `proof` is a file for `keeper snapshot verify`: the committee's signature over the view that
        was the newest then. Where its list `proof` is empty, nothing was decided in that view.
        """
        end_ms = int(moment(at, datetime.now().astimezone()).timestamp() * 1000)
        found = liquidation_history.liquidations_at(settings.home / "records", end_ms)
        happened = ask("/history", until=end_ms)["rows"]
        return found | {"happened_until_then": happened, "proof": ask("/proof", at=end_ms)}

    @server.tool(annotations=ToolAnnotations(read_only_hint=True, open_world_hint=True))
    def portfolio(address: str, venues: list[str] | None = None) -> dict[str, Any]:
        """Show an address's loans and derivatives: liquidation prices, net delta, moves of 20 %.

        It reads the venues' public APIs. `venues` limits them, such as hyperliquid or aave_v3@base.
        Positions on a venue under `unknown` are missing from all totals.
        """
        options = {"rpc": settings.endpoints, "sections": home_sections(settings)}
        return read_portfolio(address, venues=venues or (), **options).to_json()

    return server


def _plain(value: Any) -> Any:
    """Return a value as JSON has it: bytes as 0x text, and so numbers that few readers can hold."""
    match value:
        case bytes():
            return "0x" + value.hex()
        case dict():
            return {key: _plain(item) for key, item in value.items()}
        case list() | tuple():
            return [_plain(item) for item in value]
        case int() if abs(value) >= 1 << 53:
            return hex(value)
        case _:
            return value


@app.command()
def mcp(home: Home = Path()) -> None:
    """Answer an assistant's questions about this keeper, over MCP on stdin and stdout.

    It only reads. Name this command in the settings of your assistant.
    """
    server_of(config.load(home.resolve())).run("stdio")
