"""`keeper devnet coins`: the Litecoin wallet of a devnet that was started with `--coins`.

`control.read(folder).coins` lists the URLs of the running devnet's Litecoin daemons. `LEDGER` is
the name of their chain, Litecoin's regtest.
"""

from contextlib import aclosing
from pathlib import Path
from typing import Annotated, Any

import typer

from keeper.chain.bitcoin.daemons import amount_of
from keeper.chain.bitcoin.networks import NETWORKS
from keeper.chain.http import HttpRpc
from keeper.cli.common.loop import run_async
from keeper.cli.common.output import JsonFlag, print_value
from keeper.cli.trade.bitcoin import coins_text, parse_address, parse_coins
from keeper.common.errors import ConfigError
from keeper.devnet import control
from keeper.devnet.nodes.litecoind import LEDGER

app = typer.Typer(no_args_is_help=True, help="Use a running devnet's Litecoin wallet.")
Folder = Annotated[Path, typer.Option("--dir", help="Directory of a running devnet.")]
_LABEL = "withdrawals"


@app.command()
def send(
    amount: Annotated[str, typer.Argument(help="Coins, like 0.5.")],
    to: Annotated[str, typer.Argument(help="The receiving address, which starts with rltc1.")],
    folder: Folder = Path("net"),
    as_json: JsonFlag = False,
) -> None:
    """Send test litecoin to an address."""
    parse_address(NETWORKS[LEDGER], to)
    coins = coins_text(parse_coins(amount))
    sent = _call(folder, "sendtoaddress", to.strip(), coins)
    print_value("Sent", {"coins": coins, "transaction": sent}, as_json=as_json)


@app.command()
def wallet(folder: Folder = Path("net"), as_json: JsonFlag = False) -> None:
    """Show an address for withdrawals, the coins that it has received, and the daemon's URL."""
    if _LABEL not in _call(folder, "listlabels"):
        _call(folder, "getnewaddress", _LABEL, "bech32")
    address = min(_call(folder, "getaddressesbylabel", _LABEL))
    value = {
        "address": address,
        "received": coins_text(amount_of(_call(folder, "getreceivedbyaddress", address, 1))),
        "daemon": control.read(folder).coins[0],
    }
    print_value("The devnet's wallet", value, as_json=as_json)


def _connect(folder: Path) -> HttpRpc:
    daemons = control.read(folder).coins
    if not daemons:
        raise ConfigError(
            "this devnet has no Litecoin chain",
            where=str(folder),
            remedy="start one with `keeper devnet up --keep --coins`",
        )
    return HttpRpc(daemons[0])


def _call(folder: Path, method: str, *params: object) -> Any:
    async def call() -> Any:
        async with aclosing(_connect(folder)) as rpc:
            return await rpc.call(method, params)

    return run_async(call)
