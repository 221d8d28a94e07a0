"""The parts of `keeper devnet up` that show a running network, keep it, and continue it."""

import math
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

import trio
import typer

from keeper.cli.common.keeper_api import dashboard_url
from keeper.cli.common.options import was_given
from keeper.common.errors import ConfigError, LocalError
from keeper.devnet import control, playground, saved
from keeper.devnet.cluster import Cluster
from keeper.devnet.feeds import PLAYGROUND_REPUBLISH_S, Feeds, published_prices
from keeper.devnet.nodes.litecoind import mining
from keeper.devnet.progress import Progress
from keeper.devnet.scenarios.arena.game import Arena, Start

FIXED_OPTIONS = (
    *("scenario", "keepers", "chains", "traders", "seed", "tick", "shock"),
    *("aave", "coins", "light_client", "rpc_profile", "finality", "bond"),
)
"""The options that a continued devnet takes from its first start."""

Finish = Callable[[dict[str, Any]], None]
"""Receives a devnet's report."""


def not_empty(directory: Path) -> ConfigError:
    """Return the error for a directory in which no new devnet can start."""
    if not any((directory / name).exists() for name in (control.CONTROL, "network.json", "chains")):
        return ConfigError(
            "the directory is not empty", where=str(directory), remedy="choose another --dir"
        )
    return ConfigError(
        "the directory is not empty, and this command cannot continue its devnet. `keeper devnet"
        " up` continues a network that it started with --keep, and without --coins,"
        " --light-client, --rpc-profile or --client geth",
        where=str(directory),
        remedy=control.new_start(directory),
    )


def check_options(
    context: typer.Context,
    directory: Path,
    setup: saved.Setup,
    *,
    any_scenario: bool,
    plays_on: bool,
) -> None:
    """Raise a `ConfigError` unless the command line asks for the devnet that is in the directory.

    With `any_scenario`, the scenario may differ. Only a devnet that `plays_on` takes new prices.
    """
    given = {name: context.params[name] for name in FIXED_OPTIONS if was_given(context, name)}
    different = [
        name
        for name, value in given.items()
        if value != setup.options.get(name) and not (name == "scenario" and any_scenario)
    ]
    if context.params["prices"] and not plays_on:
        different.append("prices")
    if different:
        flags = ", ".join("--" + name.replace("_", "-") for name in different)
        problem = f"the devnet in this directory was started with another {flags}"
    elif "scenario" in given and not context.params["keep"]:
        problem = "this directory has a devnet, which cannot play its scenario again"
    else:
        return
    raise ConfigError(
        problem,
        where=str(directory),
        remedy=f"continue it with `{control.continuation(directory)}`, or"
        f" {control.new_start(directory)}",
    )


@asynccontextmanager
async def shown(
    start: Start, progress: Progress, options: Mapping[str, saved.Option] | None = None
) -> AsyncIterator[Cluster]:
    """Run a network inside the context, with its control file and its status line.

    With `options`, its setup is saved, so that it can be continued.
    """
    async with (
        start() as cluster,
        mining(cluster.litecoin_daemons),
        trio.open_nursery() as nursery,
    ):
        if options is not None:
            saved.write(cluster, options)
        control.write(cluster)
        page = dashboard_url("127.0.0.1", cluster.keepers[0].http_port)
        progress.announce(f"dashboard of keeper-0: {page}")
        progress.announce(f"watch the network: {page}network")
        nursery.start_soon(progress.watch, cluster)
        try:
            yield cluster
        finally:
            was_stopped = trio.current_effective_deadline() == -math.inf
            if was_stopped and cluster.is_saved:
                with trio.CancelScope(shield=True):
                    await cluster.finish_auctions(progress.announce)
        nursery.cancel_scope.cancel()


def continued(
    folder: Path, cache: Path, progress: Progress
) -> AbstractAsyncContextManager[Cluster]:
    """Return the context in which a stopped devnet runs again."""
    setup = saved.read(folder)
    assert setup is not None, "the caller has found or written the setup"
    return shown(partial(saved.continue_cluster, folder, cache, setup, progress.announce), progress)


async def keep(start: Start, arena: Arena | None, progress: Progress, finish: Finish) -> None:
    """Run a network with the arena's traders, or with none, until cancelled."""
    async with start() as cluster:
        await cluster.wait("the keepers' start", lambda _: True, 120)
        finish({"ok": True, "keepers": len(cluster.keepers)})
        if arena is None:
            await run_playground(cluster, progress)
            return
        progress.announce(f"join it: keeper network join {cluster.folder} --policy FILE:CLASS")
        async with arena.market(cluster) as feeds, arena.trading(cluster, feeds):
            _announce_running(cluster, progress)
            await trio.sleep_forever()


async def run_playground(cluster: Cluster, progress: Progress) -> None:
    """Publish prices and fund the playground, then run until cancelled."""
    rpcs = {int(chain): anvil.rpc for chain, anvil in cluster.chains.items()}
    feeds = Feeds(cluster, await published_prices(cluster.contracts, rpcs), PLAYGROUND_REPUBLISH_S)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(feeds.run)
        if not playground.is_funded(cluster):
            progress.announce("funding the keepers' fillers and the liquidity pools")
            try:
                await playground.fund(cluster)
            except LocalError as error:
                progress.announce(f"positions cannot be opened yet: {error}")
        _announce_running(cluster, progress)


def _announce_running(cluster: Cluster, progress: Progress) -> None:
    progress.announce(f"get test funds: keeper devnet fund ADDRESS --dir {cluster.folder}")
    progress.announce(f"running in {cluster.folder}; Ctrl-C ends it")


def say_how_to_continue(directory: Path, progress: Progress) -> None:
    """Print the command that continues a devnet, unless it stopped before it had started."""
    if (directory / control.SETUP).exists():
        progress.announce(f"the devnet is saved; continue it: {control.continuation(directory)}")
