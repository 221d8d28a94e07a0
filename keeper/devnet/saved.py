"""Save what a stopped devnet needs to continue, and continue it.

    setup.json         the options, the ports and the bridge; written once the devnet runs
    chains/ID.json     a chain's blocks and state; anvil writes it when it is terminated

A continued devnet uses its old ports, so the keepers' homes stay valid, and a keeper that joined
from another terminal reconnects. The chains' files are deleted before any keeper starts. Keepers
therefore never meet chains that are older than the blocks that they have agreed on.
"""

import socket
from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from pathlib import Path

import msgspec
import trio

from keeper.common.errors import ConfigError
from keeper.common.storage.files import replace_file
from keeper.common.units import ChainId
from keeper.devnet.batch_sender import BatchSender
from keeper.devnet.chains import AnvilSpec, ensure_anvil, run_anvil
from keeper.devnet.cluster import Cluster, DevBridge, KeeperProcess
from keeper.devnet.control import SETUP, new_start
from keeper.devnet.launch import PASSWORD, Announce, serving_exchanges, state_file, stop_keepers
from keeper.devnet.playground import run_attester
from keeper.devnet.reaper import run_reaper
from keeper.settings import keys, network
from keeper.settings.parameters import Parameters
from p2p.identity import peer_id_text

Option = str | int | float | bool


class SavedChain(msgspec.Struct, frozen=True):
    """The fields of a chain's `AnvilSpec` that differ between devnets."""

    chain: ChainId
    port: int
    accounts: int
    history: int
    block_time_s: int | None = 1
    slots_in_an_epoch: int = 1


class Setup(msgspec.Struct, frozen=True):
    """The contents of setup.json.

    Args:
        options: the options of `keeper devnet up` that cannot change, by parameter name.
        chains: the hub first.
        keepers: each keeper's HTTP port and peer-to-peer port.
        bridge: the bridge between the chains.
        exchanges_port: the port of the stand-in exchanges, or 0 if there are none.
    """

    options: dict[str, Option]
    chains: tuple[SavedChain, ...]
    keepers: tuple[tuple[int, int], ...]
    bridge: DevBridge
    exchanges_port: int = 0


def write(cluster: Cluster, options: Mapping[str, Option]) -> None:
    """Write the setup of a running devnet whose chains save their state."""
    assert cluster.bridge is not None, "a devnet that can be continued has a playground"
    setup = Setup(
        dict(options),
        tuple(
            msgspec.convert(replace(anvil.spec, port=anvil.port), SavedChain, from_attributes=True)
            for anvil in cluster.chains.values()
        ),
        tuple((keeper.http_port, keeper.p2p_port) for keeper in cluster.keepers),
        cluster.bridge,
        cluster.exchanges_port,
    )
    replace_file(cluster.folder / SETUP, msgspec.json.encode(setup))


def read(folder: Path) -> Setup | None:
    """Return the setup of a devnet that can be continued, or None if the directory has none.

    Raises:
        ConfigError: the file is damaged.
    """
    try:
        return msgspec.json.decode((folder / SETUP).read_bytes(), type=Setup)
    except FileNotFoundError:
        return None
    except (OSError, msgspec.DecodeError) as error:
        raise ConfigError(
            f"the devnet cannot be continued: {error}",
            where=str(folder / SETUP),
            remedy=new_start(folder),
        ) from error


def check(folder: Path, setup: Setup) -> None:
    """Raise a `ConfigError` if a port of the devnet is in use, or a chain was not saved."""
    ports = [chain.port for chain in setup.chains] + [setup.bridge.port, setup.exchanges_port]
    for port in (*ports, *(port for pair in setup.keepers for port in pair)):
        with socket.socket() as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind(("127.0.0.1", port))
            except OSError as error:
                raise ConfigError(
                    f"the devnet needs its port {port}, which is in use",
                    where=str(folder),
                    remedy="stop the program that uses it, such as a keeper of this devnet that"
                    " was started by hand; a killed devnet frees its ports within seconds",
                ) from error
    for chain in setup.chains:
        if not state_file(folder, chain.chain).exists():
            raise ConfigError(
                f"the devnet cannot be continued: chain {chain.chain} was not saved, because its"
                " process was killed or the machine went down",
                where=str(folder),
                remedy=new_start(folder),
            )


@asynccontextmanager
async def continue_cluster(
    folder: Path, cache: Path, setup: Setup, announce: Announce
) -> AsyncIterator[Cluster]:
    """Run a stopped devnet's chains, bridge and keepers inside the context.

    Raises:
        ConfigError: see `check`.
    """
    check(folder, setup)
    announce("continuing the stopped devnet: loading its chains")
    binary = await trio.to_thread.run_sync(ensure_anvil, cache)
    spec = network.load(folder / "network.json")
    async with AsyncExitStack() as stack:
        guard = await stack.enter_async_context(run_reaper())
        cluster = Cluster(folder, {}, spec, Parameters.decode(spec.parameters), {}, guard=guard)
        cluster.bridge = setup.bridge
        for row in setup.chains:
            state = state_file(folder, row.chain)
            chain = AnvilSpec(**msgspec.structs.asdict(row), state=state)
            anvil = await stack.enter_async_context(run_anvil(binary, chain, guard))
            cluster.chains[row.chain] = anvil
            cluster.wallets[row.chain] = BatchSender(anvil.rpc, row.chain, anvil.key(0))
        for row in setup.chains:
            state_file(folder, row.chain).unlink()
        await stack.enter_async_context(run_attester(cluster, setup.bridge))
        if setup.exchanges_port:
            cluster.exchanges_port = setup.exchanges_port
            await stack.enter_async_context(serving_exchanges(cluster))
        stack.push_async_callback(stop_keepers, cluster)
        announce(f"starting {len(setup.keepers)} keepers")
        for index, (http_port, p2p_port) in enumerate(setup.keepers):
            home = folder / f"keeper-{index}"
            own = keys.load(home / "keys", PASSWORD)
            peer = peer_id_text(own.peer_id)
            keeper = KeeperProcess(index, home, http_port, p2p_port, peer, own, guard=guard)
            keeper.is_detached = True
            cluster.keepers.append(keeper)
            await keeper.start()
        yield cluster
