"""The command `keeper trade page`."""

from pathlib import Path
from typing import Annotated

import typer

from keeper.cli.common.loop import run_async
from keeper.cli.common.options import was_given
from keeper.cli.common.output import Home, Index
from keeper.cli.common.trader import (
    Api,
    Bridges,
    Browser,
    KeyFile,
    Network,
    Rpc,
    named_network,
    open_client,
)
from keeper.cli.devnet.control import create_test_key, fund
from keeper.common.errors import ConfigError
from keeper.devnet import control
from keeper.trader.page.server import TraderPage

app = typer.Typer()


@app.command()
def page(
    context: typer.Context,
    devnet: Annotated[
        Path | None,
        typer.Option(metavar="DIR", help="Trade on this running devnet, with a funded test key."),
    ] = None,
    network: Network = None,
    key: KeyFile = None,
    browser: Browser = "",
    address: Annotated[str, typer.Option(help="Only show this owner's account.")] = "",
    port: Annotated[int, typer.Option(min=1024, max=65535, help="The port on 127.0.0.1.")] = 8548,
    opens: Annotated[bool, typer.Option("--open/--no-open", help="Open the browser.")] = True,
    rpc: Rpc = None,
    api: Api = None,
    bridges: Bridges = None,
    home: Home = Path(),
    index: Index = 0,
) -> None:
    """Deposit, trade, protect, withdraw and lend on a page that this command serves."""
    if browser and address:
        raise ConfigError("give either --browser or --address")
    if devnet is None:
        network = named_network(context, network)
    else:
        if was_given(context, "network"):
            raise ConfigError("give either --devnet or --network")
        network = control.read(devnet.expanduser()).folder
        # A devnet ignores the environment's key.
        if not (browser or address or was_given(context, "key")):
            create_test_key(key := network / "trader.key")
    if not (key or browser or address):
        raise ConfigError(
            "no account is named",
            remedy="give --key FILE, --browser ADDRESS, --address ADDRESS or --devnet DIR",
        )
    client = open_client(
        network, home, rpc, key, browser, address=address, api=api, index=index, bridges=bridges
    )
    balances = (client.connection.gas_balance(chain.id) for chain in client.connection.chains)
    if devnet and not address and not all(balances):
        fund(client.address, devnet.expanduser())
    served = TraderPage(client, port, typer.echo)
    try:
        run_async(served.run, opens)
    except* KeyboardInterrupt:
        for goal in served.unfinished():
            typer.echo(f"interrupted: {goal}; repeat the command, and resume it there", err=True)
