"""A final header, a real chain's state root, an account: proven end to end over real sockets."""

import json
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
import trio

from keeper.chain.evm import codec
from keeper.chain.evm.client import EvmChain
from keeper.chain.light_client.rest import BeaconRest
from keeper.chain.light_client.service import LightClientService
from keeper.chain.light_client.spec import BeaconSpec
from keeper.chain.light_client.trust import TrustStore
from keeper.chain.port import FinalizedBlock, Header
from keeper.common.reasons import Reason
from keeper.common.storage.store import Store
from keeper.common.timing.background import background_tasks
from keeper.devnet.chains import Anvil, free_port
from keeper.devnet.nodes.beacon import SimulatedBeacon
from keeper.devnet.nodes.beacon_node import BeaconNode, genesis_time
from keeper.web.client import get_json
from tests.support.anvil import anvil_binary, chain_of
from tests.support.chains.chain_ports import CHAIN, ECHO, ECHO_CODE, Watcher
from tests.support.timeouts import fail_after

__all__ = ["anvil_binary"]

pytestmark = pytest.mark.anvil

STORE = bytes.fromhex("5e" * 20)
STORE_CODE = "0x602035600035" + "5500"
"""Stores the second word of the call data in the slot that the first word names."""
DEV = bytes.fromhex("f39fd6e51aad88f6f4ce6ab8827279cfffb92266")


async def _no_header(block_hash: bytes) -> None:
    raise AssertionError("before Gloas the update contains the execution header")


@dataclass
class LightClientEnv:
    """A chain, its beacon, and the light client that follows it over REST."""

    anvil: Anvil
    node: BeaconNode
    service: LightClientService

    @property
    def beacon(self) -> SimulatedBeacon:
        return self.node.beacon

    def now(self) -> int:
        return self.beacon.blocks[-1].slot

    async def mine(self, blocks: int) -> None:
        await _mine(self.anvil, blocks)
        await self.node.follow()
        await self.service.step(_no_header)

    def final(self) -> Header:
        """The final block as the light client knows it, with nothing from an endpoint."""
        header = self.service.anchor()
        assert header is not None
        return header


@asynccontextmanager
async def _light_client_env(
    binary: Path, size: int = 32, blocks: int = 20
) -> AsyncIterator[LightClientEnv]:
    async with chain_of(binary, CHAIN, no_mining=True) as anvil, background_tasks() as nursery:
        await anvil.rpc.call("anvil_setCode", [codec.to_hex(ECHO), ECHO_CODE])
        await anvil.rpc.call("anvil_setCode", [codec.to_hex(STORE), STORE_CODE])
        beacon = SimulatedBeacon(await genesis_time(anvil.rpc), size=size)
        port = free_port()
        node = BeaconNode(beacon, anvil.rpc, "127.0.0.1", port)
        await nursery.start(node.server.run)
        await _mine(anvil, blocks)
        await node.follow()
        url = f"http://127.0.0.1:{port}"
        finalized = await get_json("127.0.0.1", port, "/eth/v1/beacon/headers/finalized")
        line = LightClientEnv(anvil, node, None)  # type: ignore[arg-type]  # made in the next line
        root = bytes.fromhex(finalized["data"]["root"][2:])
        trust_store = TrustStore(Store(":memory:"), CHAIN, beacon.spec, root)
        line.service = LightClientService(
            CHAIN, BeaconRest(url), beacon.spec, root, line.now, trust_store
        )
        await line.service.step(_no_header)
        assert line.service.last_error == ""
        yield line


async def _mine(anvil: Anvil, blocks: int) -> None:
    """Mine blocks that are one second apart, however fast this is."""
    await anvil.rpc.call("anvil_mine", [hex(blocks), "0x1"])


async def _send(anvil: Anvil, to: bytes, data: bytes) -> None:
    message = {"from": codec.to_hex(DEV), "to": codec.to_hex(to), "data": codec.to_hex(data)}
    await anvil.rpc.call("eth_sendTransaction", [message | {"gas": hex(200_000)}])


async def _nodes(
    anvil: Anvil, address: bytes, slots: list[int], number: int
) -> tuple[tuple[bytes, ...], list[tuple[bytes, ...]]]:
    """Return the proof nodes of an account and of its slots."""
    keys = ["0x" + slot.to_bytes(32, "big").hex() for slot in slots]
    response = await anvil.rpc.call("eth_getProof", [codec.to_hex(address), keys, hex(number)])

    def nodes(proof: list[str]) -> tuple[bytes, ...]:
        return tuple([codec.data(node) for node in proof])

    return nodes(response["accountProof"]), [
        nodes(entry["proof"]) for entry in response["storageProof"]
    ]


async def test_an_account_is_proven_from_a_sync_committee_of_512(anvil_binary: Path) -> None:
    async with _light_client_env(anvil_binary, size=512) as line:
        await _send(line.anvil, ECHO, b"\x2a" * 32)
        await line.mine(1)
        await line.mine(12)
        assert line.service.last_error == ""
        final = line.final()
        chain = EvmChain(CHAIN, [line.anvil.url], line.service.finality, poll_s=0.02)
        proof = await chain.proof(ECHO, [0, 1], final)
        assert proof.slots == ((0, int.from_bytes(b"\x2a" * 32, "big")), (1, 0))
        watcher = Watcher()
        with fail_after(20):
            async with background_tasks() as nursery:
                nursery.start_soon(chain.run, watcher.emit)
                event = await watcher.until(FinalizedBlock)
        assert event == FinalizedBlock(final.ref)
        block = await line.anvil.rpc.call("eth_getBlockByNumber", [hex(final.ref.number), False])
        assert codec.header(CHAIN, block).state_root == final.state_root


async def test_a_chain_that_the_committee_did_not_sign_is_never_final(anvil_binary: Path) -> None:
    async with (
        _light_client_env(anvil_binary) as line,
        chain_of(anvil_binary, CHAIN, no_mining=True) as twin,
    ):
        await twin.mine(30)
        chain = EvmChain(CHAIN, [twin.url], line.service.finality, poll_s=0.02)
        watcher = Watcher()
        with fail_after(20):
            async with background_tasks() as nursery:
                nursery.start_soon(chain.run, watcher.emit)
                await watcher.until_head(chain)
                await twin.mine(5)
                await watcher.until_head(chain)
        assert not [event for event in watcher.events if isinstance(event, FinalizedBlock)]


async def test_the_beacon_follows_block_by_block(anvil_binary: Path) -> None:
    async with _light_client_env(anvil_binary) as line:
        anchor = line.final().ref.number
        for _ in range(6):
            count = len(line.beacon.blocks)
            await line.node.follow()
            assert len(line.beacon.blocks) == count
            for _ in range(4):
                await line.mine(1)
            assert len(line.beacon.blocks) == count + 4
            assert line.service.last_error == ""
        assert line.final().ref.number >= anchor + 20


async def test_the_beacon_follows_a_reorg(anvil_binary: Path) -> None:
    async with _light_client_env(anvil_binary) as line:
        gone = line.beacon.blocks[-1].execution.block_hash
        await line.anvil.rpc.call("anvil_reorg", [2, []])
        await line.mine(12)
        assert line.service.last_error == ""
        hashes = [beacon_block.execution.block_hash for beacon_block in line.beacon.blocks]
        assert gone not in hashes
        for beacon_block in line.beacon.blocks:
            which = [hex(beacon_block.execution.number), False]
            block = await line.anvil.rpc.call("eth_getBlockByNumber", which)
            assert codec.data(block["hash"]) == beacon_block.execution.block_hash
        slots = [beacon_block.slot for beacon_block in line.beacon.blocks]
        assert slots == sorted(set(slots))


async def _wait(ask: Any) -> None:
    with fail_after(60):
        while not await ask():  # noqa: ASYNC110 another process's state: there is no event
            await trio.sleep(0.1)


async def test_the_process_and_its_faults_over_rest(anvil_binary: Path) -> None:
    """The simulated beacon as a process of its own: 512 keys, followed, then made to misbehave."""
    async with chain_of(anvil_binary, CHAIN, no_mining=True) as anvil:
        await _mine(anvil, 30)
        port, start = free_port(), await genesis_time(anvil.rpc)
        process = await trio.lowlevel.open_process(
            [
                sys.executable,
                "-m",
                "keeper.devnet.nodes.beacon_node",
                "--rpc",
                anvil.url,
                f"--port={port}",
            ],
            stdin=subprocess.DEVNULL,
        )
        try:
            finalized: Any = None

            async def up() -> bool:
                nonlocal finalized
                finalized = await get_json("127.0.0.1", port, "/eth/v1/beacon/headers/finalized")
                return isinstance(finalized, dict) and "data" in finalized

            await _wait(up)
            genesis = await get_json("127.0.0.1", port, "/eth/v1/beacon/genesis")
            assert int(genesis["data"]["genesis_time"]) == start
            spec = BeaconSpec(
                bytes.fromhex(genesis["data"]["genesis_validators_root"][2:]),
                ((0, bytes.fromhex(genesis["data"]["genesis_fork_version"][2:])),),
                slots_per_epoch=2,
                epochs_per_period=64,
            )
            head = await anvil.rpc.call("eth_getBlockByNumber", ["latest", False])
            now = int(head["timestamp"], 16) - start + 100
            root = bytes.fromhex(finalized["data"]["root"][2:])
            source = BeaconRest(f"http://127.0.0.1:{port}")
            trust_store = TrustStore(Store(":memory:"), CHAIN, spec, root)
            service = LightClientService(CHAIN, source, spec, root, lambda: now, trust_store)
            await service.step(_no_header)
            assert service.last_error == ""
            before = service.anchor()
            assert before is not None
            shown = await get_json("127.0.0.1", port, "/devnet/faults?participation=60")
            assert shown["data"]["participation"] == 60
            await _mine(anvil, 12)

            async def refused() -> bool:
                await service.step(_no_header)
                return service.health().reason is Reason.LOW_PARTICIPATION

            await _wait(refused)
            assert service.anchor() == before
            await get_json("127.0.0.1", port, "/devnet/faults?participation=100")
            await _mine(anvil, 1)

            async def moved() -> bool:
                await service.step(_no_header)
                return service.anchor() != before

            await _wait(moved)
            assert service.last_error == ""
        finally:
            process.kill()
            await process.wait()


def test_the_paths_are_those_of_a_beacon_node() -> None:
    node = BeaconNode(SimulatedBeacon(0, size=32), None, "127.0.0.1", 0)  # type: ignore[arg-type]  # never asked
    assert (
        json.loads(node.server.routes["/eth/v1/beacon/genesis"]("").body)["data"]["genesis_time"]
        == "0"
    )
    assert node.server.routes["/eth/v1/beacon/light_client/finality_update"]("").status == 404
    assert node.server.routes["/eth/v1/beacon/light_client/updates"]("").body == b""
