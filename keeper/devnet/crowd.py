"""Act for thousands of traders with few transactions.

A local chain mines too few transactions to give each of 20,000 traders its own five. The traders of
a crowd are therefore margin accounts of the batching contract (multicall.py), which makes their
calls. To the keepers, they are accounts like any other.
"""

from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import asynccontextmanager

import trio

from keeper.chain.evm.codec import to_hex
from keeper.chain.evm.multicall import MULTICALL3
from keeper.chain.rpc import Rpc
from keeper.contracts.port import Call
from keeper.contracts.records.events import unsigned
from keeper.contracts.records.perps import CREDIT_SET_TOPIC
from keeper.devnet.batch_sender import BatchSender, head_number
from keeper.network.duties.batches import aggregate3
from keeper.transactions.calls import BatchCall

CROWD_OWNER = MULTICALL3
CALLS_PER_TRANSACTION, CALL_GAS = 40, 400_000
BLOCK_GAS = 600_000_000
"""The block gas limit while a crowd acts. Full blocks would raise the base fee without bound."""
CALLS_PER_BLOCK = 1_000
"""They use less than half of `BLOCK_GAS`, and their logs fit into one answer."""


async def send_for_crowd(
    wallet: BatchSender, calls: Sequence[BatchCall], *, may_fail: bool = False
) -> None:
    """Make calls as `CROWD_OWNER`."""
    targeted = [Call(wallet.chain, call.to, call.data) for call in calls if call.to]
    for start in range(0, len(targeted), CALLS_PER_BLOCK):
        block, size = targeted[start : start + CALLS_PER_BLOCK], CALLS_PER_TRANSACTION
        batches = [block[at : at + size] for at in range(0, len(block), size)]
        await wallet.send(
            *(
                BatchCall(MULTICALL3, aggregate3(it, may_fail=may_fail), gas=len(it) * CALL_GAS)
                for it in batches
            ),
        )


@asynccontextmanager
async def large_blocks(anvils: Sequence[Rpc]) -> AsyncIterator[None]:
    """Raise the chains' block gas limits to `BLOCK_GAS` inside the context."""
    heads = [await rpc.call("eth_getBlockByNumber", ["latest", False]) for rpc in anvils]
    for rpc in anvils:
        await rpc.call("evm_setBlockGasLimit", [hex(BLOCK_GAS)])
    yield
    for rpc, head in zip(anvils, heads, strict=True):
        await rpc.call("evm_setBlockGasLimit", [head["gasLimit"]])


async def granted_credits(rpc: Rpc, venue: bytes, first: int) -> AsyncGenerator[dict[bytes, int]]:
    """Yield account → limit for the credits that a venue applies from a block on, as they come."""
    while True:
        head = await head_number(rpc)
        query = {"address": to_hex(venue), "topics": [to_hex(CREDIT_SET_TOPIC)]}
        query |= {"fromBlock": hex(first), "toBlock": hex(head)}
        rows = await rpc.call("eth_getLogs", [query]) if first <= head else []
        first = head + 1
        yield {
            bytes.fromhex(row["topics"][1][2:]): unsigned(bytes.fromhex(row["data"][2:]), 0)
            for row in rows
        }
        await trio.sleep(0.5)
