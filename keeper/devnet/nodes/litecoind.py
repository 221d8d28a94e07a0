"""A local UTXO chain: `litecoind -regtest`, bound to loopback only.

    run_litecoind(folder)             ─▶ a daemon with a wallet
    run_litecoind(folder, beside=it)  ─▶ a second daemon, connected to the first

Blocks are mined on request only. Litecoin's extension block (MWEB) activates at height 432 and
requires a first transfer into it, so the chain is mined past that height at the start.

Devnets use it to test Bitcoin-family coins as collateral. The descriptor (network.json) calls such
a chain a "ledger".
"""

import secrets
import shutil
import subprocess
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from decimal import Decimal
from pathlib import Path
from typing import Any

import trio

from keeper.chain.bitcoin.daemons import amount_of
from keeper.chain.http import HttpRpc
from keeper.common.bridge_class import BridgeClass
from keeper.common.errors import RemoteFault, UnreachableError
from keeper.common.hashing import keccak
from keeper.common.units import ChainId
from keeper.devnet.chains import free_port
from keeper.devnet.reaper import RegisterChild, stop_process
from keeper.network.deploy.ledger_plan import LTC, with_litecoin_collateral
from keeper.settings.network import ChainSpec, Token
from keeper.settings.parameters import Parameters
from keeper.settings.parameters.margin import (
    ChainParameters,
)

UNITS_PER_COIN = 10**8
LEDGER = "litecoin-regtest"
CHAIN = ChainId(31_601)
FIRST_PRICE = 80 * 10**8
BLOCK_S = 2.0
"""The block interval while `mining`. On the real chain it is 150 s."""
MAX_HISTORY = 10_000
"""The most extra blocks at the start. The daemon's time per block grows with the chain."""
_EXTENSION_HEIGHT = 432
_OP_TRUE = "51"
_START_S, _STOP_S = 30.0, 20.0


def ledger_spec() -> ChainSpec:
    """Return the ledger's part of a descriptor. Its vault and token are only identifiers."""
    vault, token = (keccak(name)[12:] for name in (b"vault of coins", b"litecoin"))
    # With `folds`, keepers compact finished entries of their event index into one hash.
    return ChainSpec(CHAIN, (("Vault", vault),), (Token(LTC, token, 8),), folds=True, ledger=LEDGER)


def with_litecoin(parameters: Parameters) -> Parameters:
    """Return a devnet's parameters with litecoin as collateral."""
    margin = with_litecoin_collateral(parameters.margin)
    chain = ChainParameters(
        CHAIN, finality_s=6, bridge_p95_s=30, execution_s=10, bridge_class=BridgeClass.CANONICAL
    )
    return replace(parameters, margin=replace(margin, chains=(*margin.chains, chain)))


@dataclass(slots=True)
class Litecoind:
    """A running daemon whose wallet holds its mined coins. Other daemons connect to `port`."""

    url: str
    process: trio.Process
    rpc: HttpRpc
    port: int
    wallet: str = ""

    async def call(self, method: str, *params: Any) -> Any:
        """Call an RPC method and return its result."""
        return await self.rpc.call(method, params)

    async def mine(self, blocks: int = 1) -> None:
        """Mine blocks now."""
        await mine_blocks(self.rpc, blocks, self.wallet)

    async def pay(self, address: str, amount: int) -> str:
        """Send units from the wallet to an address; return the transaction's id."""
        return str(await self.call("sendtoaddress", address, str(Decimal(amount) / UNITS_PER_COIN)))

    async def received(self, address: str) -> int:
        """Return the confirmed amount that an address of the wallet has received."""
        return amount_of(await self.call("getreceivedbyaddress", address, 1))

    async def stop(self) -> None:
        """Terminate the process, and kill it if it does not exit in time."""
        await stop_process(self.process, _STOP_S)


async def mine_blocks(rpc: HttpRpc, blocks: int, address: str) -> int:
    """Extend the chain by at least `blocks` blocks that pay `address`, and return its height.

    The daemon rejects a block if another miner extended the chain first. That miner's blocks count.

    Raises:
        RemoteFault: the daemon rejected a block although the chain did not grow.
    """
    height = int(await rpc.call("getblockcount"))
    target = height + blocks
    while height < target:
        try:
            await rpc.call("generatetoaddress", (target - height, address))
        except RemoteFault:
            if await rpc.call("getblockcount") == height:
                raise
        height = await rpc.call("getblockcount")
    return height


@asynccontextmanager
async def mining(daemons: Sequence[Litecoind]) -> AsyncIterator[None]:
    """Let the first daemon, if there is one, mine regular blocks inside the context."""

    async def mine() -> None:
        while daemons:
            await daemons[0].mine()
            await trio.sleep(BLOCK_S)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(mine)
        yield
        nursery.cancel_scope.cancel()


def find_litecoind() -> Path:
    """Return the daemon.

    Raises:
        UnreachableError: it is not installed.
    """
    on_path = shutil.which("litecoind")
    if on_path is None:
        raise UnreachableError(
            "litecoind is not installed",
            where="PATH",
            remedy="install it: apt-get install litecoind (Debian, Ubuntu)",
        )
    return Path(on_path)


@asynccontextmanager
async def run_litecoind(
    folder: Path,
    guard: RegisterChild | None = None,
    *extra: str,
    beside: Litecoind | None = None,
    history: int = 0,
) -> AsyncIterator[Litecoind]:
    """Run a daemon inside the context. The first daemon has coins to spend.

    Args:
        folder: where it keeps its chain; made if need be.
        guard: receives the process id, so that the process ends when this one does.
        extra: further flags.
        beside: a daemon whose chain it follows.
        history: the number of extra past blocks with which a new chain starts.

    Raises:
        UnreachableError: it is not installed, or does not come up.
    """
    binary, port, password = find_litecoind(), free_port(), secrets.token_hex(16)
    p2p_port = free_port()
    other = "0" if beside is None else f"127.0.0.1:{beside.port}"
    await trio.Path(folder).mkdir(parents=True, exist_ok=True)
    command = [
        str(binary), "-regtest", f"-datadir={folder}", "-server", "-listen=1",
        f"-bind=127.0.0.1:{p2p_port}", f"-connect={other}", "-listenonion=0",
        "-dnsseed=0", "-discover=0", "-upnp=0", "-rpcbind=127.0.0.1", "-rpcallowip=127.0.0.1",
        f"-rpcport={port}", "-rpcuser=devnet", f"-rpcpassword={password}", "-printtoconsole=0",
        "-fallbackfee=0.0001", "-acceptnonstdtxn=0", "-rpcthreads=8", "-rpcworkqueue=128",
        "-rpcservertimeout=3600", "-keypool=10", *extra,
    ]  # fmt: skip
    process = await trio.lowlevel.open_process(
        command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
    )
    url = f"http://devnet:{password}@127.0.0.1:{port}"
    daemon = Litecoind(url, process, HttpRpc(url), p2p_port)
    try:
        if guard is not None:
            await guard(process.pid)
        await _wait_until_ready(daemon)
        if beside is not None:
            await _wait_until_synced(daemon, beside)
        elif await daemon.call("getblockcount") == 0:
            await _mine_initial_blocks(daemon, history)
        yield daemon
    finally:
        with trio.CancelScope(shield=True):
            await daemon.rpc.aclose()
            await daemon.stop()


async def _wait_until_ready(daemon: Litecoind) -> None:
    with trio.move_on_after(_START_S):
        while daemon.process.poll() is None:
            try:
                await daemon.call("getblockcount")
            except RemoteFault:
                await trio.sleep(0.05)
            else:
                return
    raise UnreachableError("litecoind does not answer", where=daemon.rpc.name)


async def _wait_until_synced(daemon: Litecoind, other: Litecoind) -> None:
    """Wait until a daemon has the other's blocks, for as long as it makes progress."""
    target, height = await other.call("getblockcount"), 0
    while height < target:
        reached = await daemon.call("waitforblockheight", target, int(1000 * _START_S))
        if reached["height"] <= height:
            raise UnreachableError(
                "a second litecoind does not follow the first", where=daemon.rpc.name
            )
        height = reached["height"]


async def _mine_initial_blocks(daemon: Litecoind, history: int) -> None:
    """Mine past coinbase maturity and the extension block, with timestamps some hours ago.

    The median-time rule advances timestamps by a second every six blocks. Many blocks mined at the
    present time would therefore lie in the future, and keepers would have to wait for them.
    """
    await daemon.call("createwallet", "devnet")
    daemon.wallet = await daemon.call("getnewaddress")
    await daemon.call("setmocktime", int(time.time()) - 4 * 3600)
    await daemon.mine(_EXTENSION_HEIGHT - 1)
    await daemon.pay(await daemon.call("getnewaddress", "", "mweb"), 50 * UNITS_PER_COIN)
    await daemon.mine(10)
    # These rewards go to a script outside the wallet, which would slow down with each of them.
    await mine_blocks(daemon.rpc, history, (await daemon.call("decodescript", _OP_TRUE))["p2sh"])
    await daemon.call("setmocktime", 0)
    await daemon.mine()
