"""`keeper mcp`: read-only Model Context Protocol tools for an AI assistant, on stdin and stdout.

The tools query the node's HTTP port and its database. None of them signs, sends or changes
anything, and none can read a key.
"""

from contextlib import closing
from datetime import datetime, timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.parse import urlencode

import typer

from keeper.cli.common.keeper_api import ask_keeper
from keeper.cli.common.output import Home
from keeper.cli.portfolio import home_sections
from keeper.common.errors import ConfigError, install_extra
from keeper.common.storage.store import Store
from keeper.guard.portfolio import read_portfolio
from keeper.node.dashboard import liquidation_history
from keeper.settings import config
from keeper.settings.config import Config
from keeper.snapshot.archive import Archive
from keeper.snapshot.queries.summary import summary

if TYPE_CHECKING:
    from mcp.server import MCPServer

app = typer.Typer()

ABOUT = """These tools give read-only access to a Flowkeeper keeper. Fields that end in _uusd are in
millionths of a dollar. An account with a health factor below 1,000,000 ppm can be liquidated. Call
`how_things_stand` first for the keeper's status. To explain why an account was or was not
liquidated at a given time, call `liquidations_at`. For other questions about a past time, call
`what_happened` for the events until then and `agreed_state` for the consensus state. The fields
`proof` and `proofs` have the committee's signature; `keeper audit snapshot verify` checks it."""


def parse_time(text: str, now: datetime) -> datetime:
    """Parse an ISO 8601 time, or a local time such as 14:02 at its most recent occurrence.

    Raises:
        ValueError: the text has neither form.
    """
    try:
        clock = datetime.strptime(text, "%H:%M")  # noqa: DTZ007 joined with today below
    except ValueError:
        parsed = datetime.fromisoformat(text)
        return parsed if parsed.tzinfo else parsed.astimezone()  # with that day's UTC offset
    today = now.replace(hour=clock.hour, minute=clock.minute, second=59, microsecond=0)
    return today if today <= now + timedelta(minutes=1) else today - timedelta(days=1)


def server_of(settings: Config) -> MCPServer[Any]:
    """Return the MCP server for the keeper with these settings.

    Raises:
        ConfigError: the package mcp is not installed.
    """
    try:
        from mcp.server import MCPServer
        from mcp.types import ToolAnnotations
    except ImportError as error:
        remedy = install_extra("mcp")
        raise ConfigError("this needs the package mcp, version 2", remedy=remedy) from error
    server: MCPServer[Any] = MCPServer("flowkeeper", instructions=ABOUT)
    read_only_tool = server.tool(
        annotations=ToolAnnotations(read_only_hint=True, open_world_hint=False)
    )

    def ask(path: str, **query: object) -> Any:
        target = f"{path}?{urlencode(query)}" if query else path
        return ask_keeper(settings, target)

    @read_only_tool
    def how_things_stand() -> dict[str, Any]:
        """Return the keeper's status, its cause, the recommended actions, and the dashboard."""
        return dict(ask("/overview"))

    @read_only_tool
    def accounts(find: str = "", count: int = 10) -> dict[str, Any]:
        """List accounts by health factor, lowest first; `find` is a part of a name or an id."""
        return dict(ask("/positions", find=find, count=count))

    @read_only_tool
    def account(identity: str) -> dict[str, Any]:
        """Return an account (0x and 64 digits) in the latest sealed state, with its proofs."""
        return {"state": ask("/account", id=identity), "proofs": ask("/proof", id=identity)}

    @read_only_tool
    def what_happened(until: str = "", before: int = 0) -> dict[str, Any]:
        """List eight events, newest first: up to a time, or before an event id.

        A time is like 2026-03-01T14:02+01:00, or 14:02 for its most recent local occurrence.
        """
        end = parse_time(until, datetime.now().astimezone()) if until else None
        at = {} if end is None else {"until": int(end.timestamp() * 1000)}
        return dict(ask("/history", before=before, **at))

    @read_only_tool
    def agreed_state(at: str) -> dict[str, Any]:
        """Return the consensus state at a time: blocks, totals, decisions and their seal."""
        when = parse_time(at, datetime.now().astimezone())
        with closing(Store(settings.store_file, read_only=True)) as store:
            result = Archive(store).at(int(when.timestamp() * 1000))
        if result is None:
            return {"error": "this keeper holds no state of that time"}
        final = datetime.fromtimestamp(result.final_ms / 1000).astimezone().isoformat()
        return dict(_json_safe(summary(result) | {"final_at": final, "seal": result.seal}))

    @read_only_tool
    def liquidations_at(at: str) -> dict[str, Any]:
        """Return the liquidatable accounts at a time and the winners, or why there were none.

        `proof` is a file for `keeper audit snapshot verify`: the committee's signature of the
        latest view at that time. If its list `proof` is empty, that view decided nothing.
        """
        end_ms = int(parse_time(at, datetime.now().astimezone()).timestamp() * 1000)
        result = liquidation_history.liquidations_at(settings.home / "records", end_ms)
        happened = ask("/history", until=end_ms)["rows"]
        return result | {"happened_until_then": happened, "proof": ask("/proof", at=end_ms)}

    @server.tool(annotations=ToolAnnotations(read_only_hint=True, open_world_hint=True))
    def portfolio(address: str, venues: list[str] | None = None) -> dict[str, Any]:
        """Show an address's loans and derivatives: liquidation prices, net delta, moves of 20 %.

        It reads the venues' public APIs. `venues` limits them, such as hyperliquid or aave_v3@base.
        Positions on a venue under `unknown` are missing from all totals.
        """
        options = {"rpc": settings.endpoints, "sections": home_sections(settings)}
        return read_portfolio(address, venues=venues or (), **options).to_json()

    return server


def _json_safe(value: Any) -> Any:
    """Return a JSON-safe value, with bytes and integers of 2**53 or more as hex strings."""
    match value:
        case bytes():
            return "0x" + value.hex()
        case dict():
            return {key: _json_safe(item) for key, item in value.items()}
        case list() | tuple():
            return [_json_safe(item) for item in value]
        case int() if abs(value) >= 1 << 53:
            return hex(value)
        case _:
            return value


@app.command()
def mcp(home: Home = Path()) -> None:
    """Serve read-only MCP tools for this keeper on stdin and stdout.

    Add this command to your assistant's MCP settings.
    """
    server_of(config.load(home.resolve())).run("stdio")
