"""Start the three chains with their tokens and feeds, and run `keeper` commands against them."""

import itertools
import os
import subprocess
import tempfile
from collections.abc import Awaitable, Callable, Iterator
from contextlib import chdir, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import patch

import trio

from keeper.bridges import known
from keeper.chain.evm.codec import to_hex
from keeper.common.abi import calldata
from keeper.common.chains.facts import GWEI
from keeper.common.units import ChainId
from keeper.devnet.chains import AnvilSpec, free_port, mnemonic_key
from keeper.devnet.cluster import KeeperProcess
from keeper.devnet.nodes import geth
from keeper.network.deploy.contract_calls import creation
from keeper.network.deploy.known_feeds import KNOWN_FEEDS
from keeper.settings.keys import address_of
from tests.support import in_process
from tests.support.anvil import CACHE, pinned_anvil
from tests.support.faults import clock
from tests.support.testnets.chains import (
    ARBITRUM,
    BASE,
    BURNER,
    SEPOLIA,
    ArbitrumSepolia,
    BaseSepolia,
    Sepolia,
    Testnet,
)
from tests.support.virtual_devnet import commands
from tests.support.virtual_devnet.anvils import serve, wait_until_listening
from tests.support.virtual_devnet.geths import virtual_geths
from tests.support.virtual_devnet.planned import write_private
from tests.support.virtual_devnet.rig import virtual_keepers

SEPOLIA_FEE = 15 * GWEI
FINAL_S = 1_200
"""After this time a block is final on every chain."""
KEYS = {"founder": b"\x07" * 32} | {
    name: mnemonic_key(index) for index, name in enumerate(("operator", "lender", "trader"), 1)
}
"""The founder starts without funds."""
HEARTBEATS_S = {SEPOLIA: 3_600, BASE: 1_200, ARBITRUM: 120}
_LATENCY_S = 0.05


def address(name: str) -> str:
    """Return the account of one of the `KEYS`."""
    return to_hex(address_of(KEYS[name]))


class World:
    """The chains, their contracts, and the network's only member once it has started."""

    def __init__(self, hub: Sepolia, base: BaseSepolia, arbitrum: ArbitrumSepolia) -> None:
        self.hub, self.base, self.arbitrum = hub, base, arbitrum
        self.chains: dict[ChainId, Testnet] = {one.id: one for one in (hub, base, arbitrum)}
        self.rpc = " ".join(f"--rpc {one.id}={one.url}" for one in self.chains.values())
        self.member: KeeperProcess | None = None
        self.price = 3_000
        self.contracts = {one.id: _create_contracts(one) for one in self.chains.values()}

    async def keeper(self, line: str, status: int = 0) -> str:
        """Run a command that must end with a status, and return both of its streams."""
        ended = await in_process.attempt(line, commands.run)
        assert ended.status == status, f"keeper {line}\n{ended.text}"
        return ended.text

    async def write_plan(self) -> None:
        """Write the built-in plan as `net.toml`, with the addresses of these chains' contracts."""
        feeds = {
            chain: replace(KNOWN_FEEDS[chain], usdc=to_hex(at["USD"]), eth=to_hex(at["ETH"]))
            for chain, at in self.contracts.items()
        }
        with patch.dict(KNOWN_FEEDS, feeds):
            await self.keeper(f"network new net.toml {self.rpc.replace('--rpc', '--chain')}")
        plan = await trio.Path("net.toml").read_text()
        for chain, at in self.contracts.items():
            for token in ("USDC", "WETH"):
                plan = plan.replace(known.tokens(chain)[token].hex(), at[token].hex())
        plan = plan.replace("tick_ms = 1000", "tick_ms = 4000")  # it saves CPU time
        await trio.Path("net.toml").write_text(plan.replace('# min_bond = "1"', 'min_bond = "0.1"'))

    def publish(self, chain: Testnet) -> None:
        report = calldata("report(int256,uint256)", self.price * 10**8, int(clock.now()) - 12)
        chain.send(self.contracts[chain.id]["ETH"], report)

    async def run_feed(self, chain: Testnet) -> None:
        """Publish at each heartbeat. One falls just before the story, which begins at `FINAL_S`."""
        heartbeat_s = HEARTBEATS_S[chain.id]
        for pause_s in itertools.chain([min(heartbeat_s, FINAL_S)], itertools.repeat(heartbeat_s)):
            self.publish(chain)
            await trio.sleep(pause_s)

    async def wait_for_finality(self) -> None:
        """Wait with the member stopped, which saves CPU time, and let it catch up."""
        assert self.member is not None
        await self.member.stop()
        await trio.sleep(FINAL_S)
        await self.member.start()
        await trio.sleep(45)


def _create_contracts(chain: Testnet) -> dict[str, bytes]:
    creations = {
        "USDC": creation("DevToken", "USDC", "USDC", 6),
        "WETH": creation("DevToken", "WETH", "WETH", 18),
        "USD": creation("DevFeed", "USDC / USD", 10**8),
        "ETH": creation("DevFeed", "ETH / USD", 3_000 * 10**8),
    }
    made = {name: chain.create(call.data) for name, call in creations.items()}
    for name in ("lender", "trader"):
        chain.send(made["USDC"], calldata("mint(address,uint256)", address(name), 10**12))
    return made


@contextmanager
def _sepolia(genesis_s: int) -> Iterator[Sepolia]:
    osaka, binary, folder = geth._genesis, geth.ensure_geth(CACHE), Path("geth").resolve()

    def amsterdam(*arguments: Any) -> dict[str, Any]:
        genesis = osaka(*arguments)
        genesis["config"]["amsterdamTime"] = 0
        genesis["alloc"][BURNER.hex()] = {"balance": "0x0", "code": "0xfe"}
        return genesis | {"baseFeePerGas": hex(SEPOLIA_FEE)}

    async def start(port: int, ipc: Path) -> trio.Process:
        with virtual_geths(), patch.object(geth, "_genesis", amsterdam):
            await geth.initialize(binary, AnvilSpec(SEPOLIA), folder, genesis_s)
            # Its id among peers is a devnet's, so geth applies none of Sepolia's presets.
            return await geth.start(binary, AnvilSpec(ChainId(31_501)), folder, port, ipc)

    with tempfile.TemporaryDirectory() as sockets:  # a socket's path has at most 103 bytes
        port, ipc = free_port(), Path(sockets) / "geth.ipc"
        process = trio.run(start, port, ipc)
        try:
            assert process.poll() is None, (folder / geth.LOG).read_text()
            chain = Sepolia(port, genesis_s, ipc)
            chain.held_fee = SEPOLIA_FEE
            yield chain
        finally:
            process.kill()
            trio.run(process.wait)


@contextmanager
def _rollup[Rollup: (BaseSepolia, ArbitrumSepolia)](
    kind: type[Rollup], genesis_s: int
) -> Iterator[Rollup]:
    port = free_port()
    options: str = (
        f"--silent --port {port} --chain-id {kind.id} --no-mining --hardfork osaka --base-fee 7"
        f" --gas-limit 400000000 --prune-history 128 --timestamp {genesis_s}"
    )
    with subprocess.Popen([pinned_anvil(), *options.split()]) as process:
        try:
            wait_until_listening(process, port)
            yield kind(port)
        finally:
            process.kill()


def run_on_testnets[T](folder: Path, story: Callable[[World], Awaitable[T]]) -> T:
    """Return the result of a story, which runs in an empty folder."""

    async def main(world: World) -> T:
        open_stream = trio.open_tcp_stream

        async def connect(host: str, port: int, **options: Any) -> trio.abc.Stream:
            assert host in ("127.0.0.1", "localhost"), host  # the plan knows public endpoints
            return await open_stream(host, port, **options)

        with commands.commands_in_loop(), patch("trio.open_tcp_stream", connect):
            async with trio.open_nursery() as nursery:
                for chain in world.chains.values():
                    serve(chain.port, chain.answer, _LATENCY_S)
                    nursery.start_soon(world.run_feed, chain)
                await trio.sleep(FINAL_S + 30)
                result = await story(world)
                if world.member is not None:
                    await world.member.stop()
                nursery.cancel_scope.cancel()
        return result

    genesis_s = int(clock.now())
    with (
        chdir(folder),
        _sepolia(genesis_s) as hub,
        _rollup(BaseSepolia, genesis_s) as base,
        _rollup(ArbitrumSepolia, genesis_s) as arbitrum,
        patch.dict(os.environ, HOME=os.getcwd(), XDG_STATE_HOME=os.getcwd(), COLUMNS="200"),
        virtual_keepers(has_operators=True) as virtual,
    ):
        for name, key in KEYS.items():
            write_private(f"{name}.key", key.hex())
        return trio.run(main, World(hub, base, arbitrum), clock=virtual)
