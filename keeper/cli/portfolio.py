"""`keeper portfolio`: an address's positions on all venues, and the effect of a price move."""

import os
from collections.abc import Sequence
from contextlib import closing
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any

import trio
import typer

from keeper.cli.common.amounts import known_chain, parse_percent
from keeper.cli.common.keeper_api import ask_if_running, dashboard_url
from keeper.cli.common.loop import run_async
from keeper.cli.common.options import PERCENT, Api
from keeper.cli.common.output import JsonFlag, console, print_json, print_table
from keeper.common.amounts import approx_dollars
from keeper.common.endpoint_url import parse
from keeper.common.errors import ConfigError
from keeper.common.formatting import duration
from keeper.common.text import printable
from keeper.common.units import ChainId
from keeper.guard.margin.store import MarginStore
from keeper.guard.portfolio import Portfolio, PortfolioOptions, fetch_portfolio, view
from keeper.guard.portfolio.sources import PUBLIC_RPC
from keeper.guard.wiring import has_guarded_accounts, open_store
from keeper.settings import config
from keeper.settings.home import default_home
from keeper.venues.margin_account import net_delta

app = typer.Typer()

PLOT_WIDTH = 40
WATCH_S = 15.0
"""Refresh interval. One reading uses about 100 of Hyperliquid's 1,200 rate limit units a minute."""


def _assignments(texts: Sequence[str] | None, option: str, example: str) -> list[tuple[str, str]]:
    rows = [text.partition("=") for text in texts or ()]
    if not all(name.strip() and value.strip() for name, _, value in rows):
        raise ConfigError(
            "a name or a value is missing", where=option, remedy=f"write {option} {example}"
        )
    return [(name.strip(), value.strip()) for name, _, value in rows]


def _chain_id(name: str) -> ChainId:
    public = PUBLIC_RPC.get(name.lower())
    return ChainId(public[0]) if public else known_chain(name, "--rpc")


def home_sections(settings: config.Config) -> dict[str, dict[str, Any]]:
    """Return a keeper's venues and exchanges, and its own network, as tables like keeper.toml's.

    Raises:
        PortTakenError: another keeper, perhaps of another network, answers on the home's port.
    """
    sections = dict(settings.venues)
    for name, row in settings.exchanges.items():
        sections[name] = {"kind": name, **row}
        if "api_key_file" in row:
            sections[name]["api_key_file"] = settings.home / Path(row["api_key_file"]).expanduser()
    if not settings.standalone:
        ask_if_running(settings, "/livez")  # the portfolio itself reports a stopped keeper
        url = dashboard_url(settings.http.host, settings.http.port).removesuffix("/")
        sections["flowkeeper"] = {"kind": "flowkeeper", "url": url}
    return sections


@app.command()
def portfolio(
    address: Annotated[str, typer.Argument(help="The owner's address.")],
    venue: Annotated[
        list[str] | None,
        typer.Option(help="Read only this venue or kind, such as aave_v3@base or gmx; repeat it."),
    ] = None,
    move: Annotated[
        list[str] | None,
        typer.Option(metavar=PERCENT, help="A price move to show. Default: -20% and +20%."),
    ] = None,
    url: Annotated[
        list[str] | None,
        typer.Option(help="VENUE=URL of its API; flowkeeper=URL names a keeper of a network."),
    ] = None,
    rpc: Annotated[
        list[str] | None, typer.Option(help="CHAIN=URL, in place of a public endpoint.")
    ] = None,
    api_key: Annotated[
        list[str] | None, typer.Option(help="EXCHANGE=FILE with a read-only API key.")
    ] = None,
    home: Annotated[
        Path | None,
        typer.Option(
            help="Also use the venues and endpoints of this home; by default $KEEPER_HOME."
        ),
    ] = None,
    network: Annotated[
        Path | None,
        typer.Option(
            envvar="KEEPER_NETWORK",
            help="network.json or its directory, to show who is on duty for standby orders. By"
            " default that of --home.",
        ),
    ] = None,
    api: Api = None,
    watch: Annotated[bool, typer.Option("--watch", help="Repeat every 15 seconds.")] = False,
    as_json: JsonFlag = False,
) -> None:
    """Show positions, liquidation prices and net delta. It needs no setup and no key.

    A venue that cannot be read is listed as unknown. The exit status is 1 if none could be read.
    """
    moves = [parse_percent(text, "--move", -99, 1_000) for text in move or ()] or view.MOVES
    if home is None and os.environ.get("KEEPER_HOME") and (default_home() / "keeper.toml").exists():
        home = default_home()
    settings = None if home is None else config.load(home.expanduser().resolve())
    endpoints: dict[ChainId, list[str]] = {}
    for name, value in _assignments(rpc, "--rpc", "base=https://…"):
        endpoints.setdefault(_chain_id(name), []).append(value)
    urls = dict(_assignments(url, "--url", "hyperliquid=https://…"))
    for value in urls.values():
        parse(value, ("http", "https"))
    options = PortfolioOptions(
        [name for text in venue or () for name in text.split(",")],
        urls,
        {**(settings.endpoints if settings else {}), **endpoints},
        {name: Path(file) for name, file in _assignments(api_key, "--api-key", "binance=FILE")},
        home_sections(settings) if settings else {},
    )

    read_standby = None
    if network is not None or (settings is not None and not settings.standalone):
        from keeper.cli.guard.standby_portfolio import reader  # imports the traders' client

        read_standby = reader(address, network, settings, options, api or ())

    async def show() -> Portfolio:
        while True:
            result = await fetch_portfolio(address, options)
            standby = await trio.to_thread.run_sync(read_standby) if read_standby else None
            if as_json:
                print_json(result.to_json(moves) | (standby.json() if standby else {}))
            else:
                if watch:
                    console().clear()
                _print(result, moves)
                _print_carry(result, settings)
                if standby is not None:
                    standby.print()
            if not watch:
                return result
            console().file.flush()
            await trio.sleep(WATCH_S)

    if not run_async(show).read:  # the venues that could be read
        raise typer.Exit(1)


def _print_carry(result: Portfolio, settings: config.Config | None) -> None:
    """Print the rates, the net carry, and a plot of the samples that a home has of its groups."""
    rows = [
        (
            f"{account.venue} {account.name}",
            view.holding_text(holding),
            rate,
            view.accrued_text(holding),
        )
        for account in result.accounts
        for holding in account.holdings
        if (rate := view.rate_text(holding)) or holding.accrued is not None
    ]
    lines = []
    if rows:
        print_table(
            ("account", "position", "earns a year", "accrued"), rows, "Funding and interest"
        )
        carries = (
            f"{name} {'unknown' if carry is None else approx_dollars(carry, plus='+')}"
            for name, carry in view.carry_by_underlying(result.accounts).items()
        )
        lines.append(f"net carry a year: {', '.join(carries)}")
    if settings is not None and has_guarded_accounts(settings):
        with closing(open_store(settings)) as store:
            margin = MarginStore(store.database)
            histories = [(group, margin.carry_history(group)) for group in margin.groups()]
        lines += [
            f"carry of {group.name}: {_plot(samples)}" for group, samples in histories if samples
        ]
    for line in lines:
        console().print(printable(line), markup=False)


def _plot(samples: Sequence[tuple[int, int]]) -> str:
    values = [value for _, value in view.thinned(samples, PLOT_WIDTH)]
    low, high = min(values), max(values)
    bars = "".join("▁▂▃▄▅▆▇█"[7 * (value - low) // max(high - low, 1)] for value in values)
    low_text, high_text, last = (
        approx_dollars(one, plus="+") for one in (low, high, samples[-1][1])
    )
    span = duration(samples[-1][0] - samples[0][0])
    return f"{bars} {low_text} to {high_text} a year over {span}, and last {last}"


def _print(result: Portfolio, moves: Sequence[Decimal]) -> None:
    rows, lines = [], []
    for account in result.accounts:
        name = f"{account.venue} {account.name}"
        positions = [
            (view.holding_text(holding), view.liquidation_text(account, holding))
            for holding in account.holdings
        ]
        (position, price), *others = positions or [("", "")]
        distance = "" if account.distance is None else f"{account.distance:.1%}"
        outcomes = [view.outcome_text(account, move) for move in moves]
        # `view.micro` converts dollars to µUSD.
        rows.append(
            [name, position, approx_dollars(view.micro(account.equity)), price, distance, *outcomes]
        )
        rows += [["", position, "", price, "", *[""] * len(moves)] for position, price in others]
        # A mismatch is the difference between the computed liquidation price and the venue's.
        if account.mismatch:
            lines.append(f"warning: {name}: {account.mismatch}; the table follows the venue")
        if account.margin_ratio is not None:
            ratio = f"the venue's margin ratio is {account.margin_ratio:.1%} of its limit"
            lines.append(f"note: {name}: {ratio}; liquidation prices are estimates")
        if account.caveat:
            lines.append(f"note: {name}: {account.caveat}")
        if account.unpriced:
            lines.append(f"note: {name}: no price for {', '.join(account.unpriced)}; counted as $0")
        if account.unsupported:
            lines.append(f"note: {name} cannot be guarded: {account.unsupported}")
    if rows:
        columns = "account", "position", "equity", "liquidated at", "distance"
        print_table(
            [*columns, *(f"at {view.move_text(move)}" for move in moves)], rows, result.address
        )
        deltas = ", ".join(
            f"{view.size_text(size, name)} ({approx_dollars(abs(view.micro(value)))})"
            for name, (size, value) in net_delta(result.accounts).items()
        )
        partial = ", without the unknown venues" if result.unknown else ""
        lines.insert(0, f"net delta{partial}: {deltas or 'none'}")
    if empty := [
        name for name in result.read if all(other.venue != name for other in result.accounts)
    ]:
        lines.append(f"no positions on {', '.join(empty)}")
    lines += [f"unknown: {name}: {error}" for name, error in result.unknown.items()]
    for line in lines:
        console().print(printable(line), markup=False)
