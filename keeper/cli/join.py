"""`keeper join`: one more keeper joins a local devnet, or a lone one joins a network.

keeper join DEVNET                       a new home inside it, funded, bonded, running
keeper join network.json --home HOME     the same keys and database, from now on in a network
"""

from pathlib import Path
from typing import Annotated

import trio
import typer
from eth_utils.address import to_checksum_address

from keeper.chain.http import HttpRpc
from keeper.cli.bond import BOND, has_bond, join_bond
from keeper.cli.common.output import console, print_rows
from keeper.cli.init import parse_endpoints
from keeper.cli.run import run
from keeper.common.errors import ConfigError
from keeper.common.units import ChainId
from keeper.devnet import control
from keeper.devnet.chains import free_port, mnemonic_key
from keeper.devnet.launch import KEEPER_FUNDS_WEI, LANE_FUNDS_WEI, PASSWORD
from keeper.devnet.litecoind import CHAIN
from keeper.settings import home as home_folder
from keeper.settings import network
from keeper.settings.keys import Keys, load
from keeper.transactions.batch_sender import BatchCall, BatchSender
from keeper.transactions.key_derivation import lane_address
from keeper.transactions.request import SenderRole
from p2p.frost.keyfile import QUICK

app = typer.Typer()

FUNDER = 1
"""Mnemonic account that pays for joiners: the deployer's nonces belong to the feeds."""


@app.command()
def join(
    folder: Annotated[
        Path,
        typer.Argument(help="Directory of a devnet started with --keep, or a network.json."),
    ],
    name: Annotated[str, typer.Option(help="Name of the new home inside it.")] = "joiner",
    lone: Annotated[
        Path | None, typer.Option("--home", help="Home of a keeper that works alone until now.")
    ] = None,
    rpc: Annotated[
        list[str] | None, typer.Option(help="CHAIN=URL of a chain that the home does not name.")
    ] = None,
    p2p_port: Annotated[int, typer.Option(help="TCP port for other keepers.")] = 4001,
    bootstrap: Annotated[
        list[str] | None, typer.Option(help="Address of a keeper to start from; repeat for more.")
    ] = None,
    log_level: Annotated[str, typer.Option(help="debug, info, warning or error.")] = "info",
) -> None:
    """Make keys, put a bond at stake, sync and verify the certified state, and follow it.

    A seat in the committee comes with the next epoch; until then the node follows every certified
    view, checks every seal, and serves snapshots and proofs. Stop it with Ctrl-C.

    With --home, a keeper that worked alone becomes one of the network, and nothing is sent.
    """
    if lone is not None:
        home = lone.expanduser().resolve()
        descriptor = folder / "network.json" if folder.is_dir() else folder
        chains = parse_endpoints(rpc or [])
        home_folder.enrol(
            home, descriptor, chains, p2p_port=p2p_port, bootstrap=tuple(bootstrap or ())
        )
        print_rows(
            "This keeper is in a network now",
            [("home", home), ("next", f"keeper bond join --home {home}"), ("then", "keeper run")],
        )
        return
    if not folder.is_dir():
        raise ConfigError(
            "a network is joined with a home",
            where=str(folder),
            remedy="name it: --home HOME; `keeper init --network` makes a new one",
        )
    running = control.read(folder)
    home = folder / name
    if not (home / "keeper.toml").exists():
        _make(running, home)
    if not has_bond(home):  # an earlier try may have been stopped before it had one
        keys = load(home / "keys", PASSWORD)
        trio.run(_fund, running, keys)
        join_bond(home, to_checksum_address(keys.address[::-1]), BOND)
        console(err=True).print(f"{to_checksum_address(keys.address)} is bonded; following")
    run(home=home, log_level=log_level, quick_keys=True)


def _make(running: control.Control, home: Path) -> None:
    home_folder.make(
        home,
        running.folder / "network.json",
        {ChainId(int(chain)): (url,) for chain, url in running.chains.items()}
        | ({CHAIN: running.coins} if running.coins else {}),
        PASSWORD,
        mode="live",
        p2p_port=free_port(),
        http_port=free_port(),
        bootstrap=(running.keepers[0]["address"],),
        password_file=running.folder / "password",
        work=QUICK,
    )


async def _fund(running: control.Control, keys: Keys) -> None:
    spec = network.load(running.folder / "network.json")
    for chain in [chain for chain in spec.chains if not chain.ledger]:
        rpc = HttpRpc(running.chains[str(chain.id)])
        sends = [
            BatchCall(
                lane_address(keys.operator, lane),
                value=KEEPER_FUNDS_WEI if lane is SenderRole.URGENT else LANE_FUNDS_WEI,
                gas=21_000,
            )
            for lane in SenderRole
        ]
        try:
            await BatchSender(rpc, chain.id, mnemonic_key(FUNDER)).send(*sends)
        finally:
            await rpc.aclose()
