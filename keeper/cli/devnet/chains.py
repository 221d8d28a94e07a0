"""`keeper devnet chains`: run local chains without a network, to rehearse its deployment."""

from functools import partial
from pathlib import Path
from typing import Annotated

import trio
import typer

from keeper.cli.common.output import (
    JsonFlag,
)
from keeper.cli.devnet.chain_options import Client, Finality, require_anvil
from keeper.cli.devnet.lifetime import CACHE, devnet_folder, run_devnet, stop_on_signal
from keeper.common.errors import ConfigError
from keeper.devnet import control, rehearsal
from keeper.devnet.feeds import (
    PLAYGROUND_REPUBLISH_S,
    Feeds,
    first_prices,
)
from keeper.devnet.nodes.clients import ChainClient
from keeper.devnet.nodes.litecoind import mining
from keeper.devnet.progress import Progress

REHEARSAL_WAIT_S = 30


def only_chains(
    directory: Annotated[
        Path, typer.Option("--dir", help="A new directory for the plan and the keys.")
    ] = Path("net"),
    coins: Annotated[
        bool, typer.Option("--coins", help="Add a Litecoin chain to the plan; needs litecoind.")
    ] = False,
    loan: Annotated[
        bool,
        typer.Option(
            "--loan", help="Instead, set up an Aave v3 loan and a keeper's home, to try the guard."
        ),
    ] = False,
    client: Client = ChainClient.ANVIL,
    finality: Finality = 0,
    as_json: JsonFlag = False,
) -> None:
    """Run two chains with test tokens and price feeds, to rehearse deploying a network.

    The command writes a plan file for `keeper network deploy` with delays of 30 s, funded keys, and
    the shell variables that the guides use. It starts no keepers, and runs until Ctrl-C or
    `keeper devnet down`.
    """
    if loan and coins:
        raise ConfigError(
            "these options exclude each other", where="--loan, --coins", remedy="give one of them"
        )
    require_anvil(client, {"--loan": loan})
    if finality and (loan or coins):
        raise ConfigError("it cannot be combined with --loan or --coins", where="--finality")
    with devnet_folder(directory) as folder, Progress(as_json=as_json) as progress:
        run = (
            _run_trial
            if loan
            else partial(_run_chains, coins=coins, client=client, finality_s=finality)
        )
        run_devnet(partial(run, folder, progress))


async def _run_trial(folder: Path, progress: Progress) -> None:
    from keeper.devnet import guard_trial  # a network's devnet does not load the guard

    async with trio.open_nursery() as nursery:
        nursery.start_soon(stop_on_signal, folder, nursery.cancel_scope)
        await guard_trial.run(folder, CACHE, progress.announce)


async def _run_chains(
    folder: Path, progress: Progress, coins: bool, client: ChainClient, finality_s: int
) -> None:
    async with trio.open_nursery() as nursery:
        nursery.start_soon(stop_on_signal, folder, nursery.cancel_scope)
        progress.announce(client.starting)
        async with (
            rehearsal.run_chains(
                folder, CACHE, with_litecoin=coins, client=client, finality_s=finality_s
            ) as chains,
            mining(chains.litecoin_daemons),
        ):
            chains.write_files(REHEARSAL_WAIT_S)
            daemons = [daemon.url for daemon in chains.litecoin_daemons]
            control.write_chains(folder, chains.urls, chains.contracts, daemons)
            progress.announce(f"in another terminal: cd {folder} && . ./{rehearsal.VARIABLES}")
            progress.announce(f"then: keeper network deploy {rehearsal.PLAN} --key deployer.key")
            progress.announce(f"running in {folder}; Ctrl-C ends it")
            await Feeds(chains, first_prices(chains), PLAYGROUND_REPUBLISH_S).run()
