"""Real chains for tests: one cached binary per session, one fresh chain per `with`.

    @pytest.mark.anvil
    async def test_x(anvil_binary):
        async with chain_of(anvil_binary, 31501) as anvil: ...

Import `anvil_binary` into the test module (or a conftest) to use it as a fixture.

Anvil differs from a real node:

- With automatic mining, empty blocks can follow a batch of transactions after all its receipts
  exist.
- The genesis state root is the empty one, so nothing can be proven at block 0.
- RPC methods such as `anvil_setBalance` change state without a new header. Mine a block after each,
  or proofs of that block fail.
- The `finalized` block is 2 · `--slots-in-an-epoch` blocks below the head. `anvil_reorg` can revert
  it, and a keeper reports that.
- Anvil can drop a transaction, or leave it queued forever. Keepers and `BatchSender` send it again.
- A saved chain (`AnvilSpec.state`) has all blocks and receipts, but only the newest state.
- Anvil keeps every block and receipt in memory, and a full state for each of the last
  `AnvilSpec.history` blocks: 128, like a default geth. With `--finality` of 26 blocks or more, the
  final block has none. A devnet's chains therefore grow for as long as it runs.
- Anvil's own interval mining keeps 1,500 states, so the process that starts a chain mines it. Use
  `Anvil.block_s` and `Anvil.is_paused`, not `evm_setIntervalMining`.
- Anvil has no Multicall3, so the devnet places a stand-in at its address
  (`keeper/devnet/protocols/multicall.py`).
"""

import os
import signal
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import replace
from functools import cache
from pathlib import Path
from typing import Any

import pytest
import trio

from keeper.common.errors import UnreachableError
from keeper.common.units import ChainId
from keeper.devnet.batch_sender import resend
from keeper.devnet.chains import Anvil, AnvilSpec, ensure_anvil, run_anvil

CACHE = Path.home() / ".cache" / "flowkeeper"
"""The cache of `keeper devnet`, so that nothing is fetched or compiled twice."""


@cache
def pinned_anvil() -> Path:
    """Return the pinned binary. Its digest takes longer to check than a chain takes to start."""
    return ensure_anvil(CACHE)


@pytest.fixture(scope="session")
def anvil_binary() -> Path:
    """Return the pinned binary, or skip saying why there is none."""
    try:
        return pinned_anvil()
    except UnreachableError as error:
        pytest.skip(f"no anvil here: {error}")


@asynccontextmanager
async def chain_of(binary: Path, chain: int = 31501, **changes: Any) -> AsyncIterator[Anvil]:
    """Run a chain that mines a block per transaction unless `changes` say otherwise."""
    spec = replace(AnvilSpec(ChainId(chain), block_time_s=None), **changes)
    async with run_anvil(binary, spec) as anvil:
        yield anvil


async def resend_stuck_transactions(anvil: Anvil) -> None:
    """Until cancelled, send the queued transactions of an account again if no nonce is missing.

    `resend` describes the cause. The executor replaces such a transaction after some blocks, but a
    chain that mines a block per transaction makes none.
    """
    call = anvil.rpc.call
    while True:
        await trio.sleep(1)
        for account, queued in (await call("txpool_content"))["queued"].items():
            nonce = int(await call("eth_getTransactionCount", [account, "latest"]), 16)
            if str(nonce) in queued:
                hashes = [queued[key]["hash"] for key in sorted(queued, key=int)]
                signed = [await call("debug_getRawTransaction", [one]) for one in hashes]
                await resend(anvil.rpc, signed)


async def transaction_count(anvil: Anvil) -> int:
    """Count all mined transactions. The height can still grow by empty blocks after a batch."""
    height = int(await anvil.rpc.call("eth_blockNumber"), 16)
    method = "eth_getBlockTransactionCountByNumber"
    counts = await anvil.rpc.batch([(method, [hex(number)]) for number in range(height + 1)])
    return sum(int(count, 16) for count in counts)


@contextmanager
def frozen(anvil: Anvil) -> Iterator[None]:
    """Stop the process inside; it has stopped, all threads of it, when the block begins."""
    anvil.process.send_signal(signal.SIGSTOP)
    os.waitid(os.P_PID, anvil.process.pid, os.WSTOPPED | os.WNOWAIT)
    try:
        yield
    finally:
        anvil.process.send_signal(signal.SIGCONT)
