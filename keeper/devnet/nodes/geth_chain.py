"""Run a local chain on geth, with a driver in the place of a consensus client.

    testing_commitBlockV1 ─▶ a block from the pool ─▶ engine_forkchoiceUpdatedV3 names the final one

The driver uses geth's IPC socket, which needs no token. Timestamps must rise, so the chain makes at
most one block a second.
"""

import secrets
import tempfile
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import trio

from keeper.chain import rpc
from keeper.chain.http import HttpRpc
from keeper.chain.socket_rpc import IpcLink
from keeper.common.errors import LocalError, RemoteFault
from keeper.common.timing.clock import CLOCK
from keeper.devnet.chains import Anvil, AnvilSpec, free_port, mined_here
from keeper.devnet.nodes import geth
from keeper.devnet.reaper import RegisterChild, stop_process

_START_S, _STOP_S = 60.0, 30.0
"""geth writes its recent states to disk when it stops."""
_EXIT_S, _MAX_FAILURES = 0.2, 10


class GethChain(Anvil):
    """One chain on geth. Of its specification, it follows the block time, finality and accounts."""

    def __init__(
        self,
        binary: Path,
        spec: AnvilSpec,
        folder: Path,
        ipc: Path,
        port: int,
        process: trio.Process,
        register_child: RegisterChild,
    ) -> None:
        super().__init__(spec, port, process, HttpRpc(f"http://127.0.0.1:{port}"))
        self.block_s = spec.own_block_s
        self._binary = binary
        self._folder = folder
        self._ipc = ipc
        self._register_child = register_child
        self._final = 0
        self._failures = 0
        self._lock = trio.Lock()

    async def mine(self, blocks: int = 1) -> None:
        """Make blocks from the pool's transactions, each as soon as the clock allows it.

        Raises:
            LocalError: geth has exited, or has made no block several times in a row.
        """
        for _ in range(blocks):
            try:
                await self.mine_only(None)
            except RemoteFault as fault:
                await self._count_failure(fault)
                raise
            self._failures = 0

    async def _count_failure(self, fault: RemoteFault) -> None:
        self._failures += 1
        with trio.move_on_after(_EXIT_S):  # its sockets close before its status is known
            await self.process.wait()
        status = self.process.returncode
        if status is not None or self._failures >= _MAX_FAILURES:
            cause = (
                f"makes no blocks: {fault}" if status is None else f"exited with status {status}"
            )
            raise LocalError(
                f"geth for chain {self.chain} {cause}",
                where=str(self._folder / geth.LOG),
                remedy="read that log",
            ) from fault

    async def mine_only(self, transactions: Sequence[str] | None) -> None:
        """Make one block with exactly these raw transactions; None takes those of the pool."""
        async with self._lock:
            parent = await self._block("latest")
            earliest = int(parent["timestamp"], 16) + 1
            await trio.sleep(min(max(0, earliest - CLOCK.unix()), 1))
            timestamp = max(earliest, CLOCK.unix_s()) + geth.take_advance(self._folder)
            await self._commit(int(parent["number"], 16) + 1, timestamp, transactions)

    async def mine_past(self, times: Sequence[int]) -> None:
        """Make a new chain's first blocks, one at each of some past times."""
        for number, timestamp in enumerate(times, 1):
            await self._commit(number, timestamp)

    async def skip_finality(self) -> None:
        """Make the head final. Further blocks at once would have timestamps in the future."""
        async with self._lock:
            head = await self._block("latest")
            await self._choose(head["hash"], int(head["number"], 16))

    async def remove_blocks(self, first: int) -> None:
        """Drop the unfinalized blocks from a number on, so that the next blocks make a reorg."""
        async with self._lock:
            await self._choose((await self._block(hex(first - 1)))["hash"], self._final)

    async def restart(self) -> None:
        """Stop the node, and start it again with its database."""
        async with self._lock:
            await self.stop()
            self.process = await geth.start(
                self._binary, self.spec, self._folder, self.port, self._ipc
            )
            await self.wait_until_ready()

    async def stop(self) -> None:
        """Terminate the process, and kill it if it does not exit in time."""
        await stop_process(self.process, _STOP_S)

    async def wait_until_ready(self) -> None:
        """Wait until the new process serves this chain.

        Raises:
            LocalError: it does not.
        """
        await self._register_child(self.process.pid)
        with trio.move_on_after(_START_S):
            while self.process.poll() is None:
                with suppress(RemoteFault):
                    if int(await self.rpc.call("eth_chainId"), 16) == self.chain:
                        return
                await trio.sleep(0.1)
        raise LocalError(
            f"geth for chain {self.chain} does not answer",
            where=str(self._folder / geth.LOG),
            remedy=f"read that log, and use geth {geth.GETH_VERSION}",
        )

    async def _block(self, tag: str) -> dict[str, Any]:
        return dict(await self._drive("eth_getBlockByNumber", tag, False))

    async def _commit(
        self, number: int, timestamp: int, transactions: Sequence[str] | None = None
    ) -> None:
        attributes = {
            "timestamp": hex(timestamp),
            "prevRandao": "0x" + secrets.token_hex(32),
            "suggestedFeeRecipient": "0x" + "00" * 20,
            "withdrawals": [],
            "parentBeaconBlockRoot": "0x" + "00" * 32,
        }
        head = await self._drive("testing_commitBlockV1", attributes, transactions, None)
        await self._choose(head, number - 2 * self.spec.slots_in_an_epoch)

    async def _choose(self, head: str, final: int) -> None:
        """Name the head and the final block, which never moves back."""
        self._final = max(self._final, final)
        final_hash = (await self._block(hex(self._final)))["hash"]
        state = {
            "headBlockHash": head,
            "safeBlockHash": final_hash,
            "finalizedBlockHash": final_hash,
        }
        await self._drive("engine_forkchoiceUpdatedV3", state, None)

    async def _drive(self, method: str, *params: object) -> Any:
        name = f"geth of chain {self.chain}"
        try:
            async with await trio.open_unix_socket(str(self._ipc)) as stream:
                link = IpcLink(stream)
                await link.send(rpc.encode(rpc.frame(1, method, params)))
                answer = await link.receive()
        except (OSError, trio.BrokenResourceError) as error:
            raise rpc.unreachable(name, str(error)) from error
        return rpc.result(name, rpc.decode(name, answer))


@asynccontextmanager
async def run_geth(
    binary: Path, devnet: Path, spec: AnvilSpec, register_child: RegisterChild
) -> AsyncIterator[GethChain]:
    """Run one chain inside the context, with its files in a devnet's folder. Block 1 is mined.

    Raises:
        LocalError: geth does not start, or makes no block.
    """
    folder = geth.chain_folder(devnet, spec.chain)
    genesis_s, *past_times = spec.past_times()
    await geth.initialize(binary, spec, folder, genesis_s)
    with tempfile.TemporaryDirectory() as sockets:  # a socket's path has at most 103 bytes
        ipc = Path(sockets) / "geth.ipc"
        port = spec.port or free_port()
        process = await geth.start(binary, spec, folder, port, ipc)
        chain = GethChain(binary, spec, folder, ipc, port, process, register_child)
        try:
            await chain.wait_until_ready()
            version = await chain.rpc.call("web3_clientVersion")
            await trio.Path(folder / geth.VERSION).write_text(version)
            try:
                await chain.mine_past(past_times)
                await chain.mine()
            except RemoteFault as fault:
                remedy = f"use geth {geth.GETH_VERSION}, which has testing_commitBlockV1"
                raise LocalError(f"{version} makes no block: {fault}", remedy=remedy) from fault
            async with mined_here(chain):
                yield chain
        finally:
            with trio.CancelScope(shield=True):
                await chain.rpc.aclose()
                await chain.stop()
