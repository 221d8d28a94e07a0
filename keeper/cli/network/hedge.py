"""`keeper network hedge`: a running node's exposure per asset, and its planned and past trades.

The hedging policy trades to offset the keeper's own price exposure. In its status, `coins` are the
assets, `places` are the markets in which it can trade, and `says` is its explanation in words.
"""

from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import typer

from keeper.cli.common.keeper_api import ask_keeper
from keeper.cli.common.output import Home, JsonFlag, print_json, print_table
from keeper.common.errors import ConfigError
from keeper.settings import config

app = typer.Typer(help="Inspect the hedging policy's exposure and trades.", no_args_is_help=True)


def hedging_status(home: Path) -> dict[str, Any]:
    """Return the hedging status of a running node.

    Raises:
        ConfigError: the node runs no hedging policy.
        UnreachableError: the node does not answer.
    """
    settings = config.load(home.resolve())
    value = ask_keeper(settings).get("hedging")
    if value is None:
        raise ConfigError(
            "this keeper runs no hedging policy",
            where=str(home / "keeper.toml"),
            remedy="keeper policy promote hedging --home HOME, then start it again",
        )
    return dict(value)


@app.command()
def show(home: Home = Path(), as_json: JsonFlag = False) -> None:
    """Show the open exposure per asset and the trading cost at each venue."""
    value = hedging_status(home)
    warnings = value.get("warnings", [])
    if as_json:
        print_json({"coins": value["coins"], "places": value["places"], "warnings": warnings})
        return
    for warning in warnings:
        typer.echo(f"warning: {warning}")
    print_table(("coin", "exposure"), [(x["coin"], x["says"]) for x in value["coins"]], "Coins")
    rows = [
        (
            market["chain"],
            market["market"],
            f"{market['room_uusd'] / 1e6:,.2f}",
            market["fee_ppm"],
            market["funding_ppm"],
            market["latency_ms"] // 1000,
            # This is the net size of the pending orders.
            market["waiting"],
        )
        for market in value["places"]
    ]
    columns = (
        "chain",
        "market",
        "capacity, USD",
        "fee, ppm",
        "longs pay a day, ppm",
        "wait, s",
        "ordered",
    )
    print_table(columns, rows, "Venues")


@app.command()
def plan(home: Home = Path(), as_json: JsonFlag = False) -> None:
    """Show the trades that the policy wants on the latest view. Only live mode sends them."""
    coins = hedging_status(home)["coins"]
    if as_json:
        print_json(coins)
        return
    rows = [(coin["coin"], coin["trades"] or "none", coin["says"]) for coin in coins]
    print_table(("coin", "trades", "why"), rows, "Plan")


@app.command()
def explain(home: Home = Path(), as_json: JsonFlag = False) -> None:
    """Show the latest trades with their time, chain, state and reason."""
    trades = hedging_status(home)["trades"]
    if as_json:
        print_json(trades)
        return
    rows = [
        (
            datetime.fromtimestamp(trade["at_ms"] / 1000, UTC).strftime("%H:%M:%S"),
            trade["chain"],
            trade["state"],
            trade["why"],
        )
        for trade in reversed(trades)
    ]
    print_table(("UTC", "chain", "state", "why"), rows, "Trades")
