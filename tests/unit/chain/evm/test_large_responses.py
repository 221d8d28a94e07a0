"""Very large responses get more time and are requested in smaller parts."""

from collections.abc import Sequence
from typing import Any

import pytest
import trio
import trio.testing

from keeper.chain.evm import codec, receipts
from keeper.chain.evm.client import EvmChain
from keeper.chain.rpc import Request, RpcError
from keeper.common.errors import RemoteFault
from keeper.common.hashing import keccak
from keeper.common.units import ChainId
from tests.support.chains.light_client import execution_block, from_hex

CHAIN, VAULT, BLOCKS = ChainId(7), b"\xaa" * 20, 70


def full_block(number: int, parent: bytes) -> tuple[dict[str, Any], list[dict[str, Any]]]:
    """Return a block and its one receipt, which has one log."""
    block = execution_block(number, parent, 1_700_000_000 + number)
    log = {"address": codec.to_hex(VAULT), "topics": [], "data": hex(0xAA00 + number)}
    receipt = {
        "status": "0x1",
        "cumulativeGasUsed": "0x5208",
        "logsBloom": "0x" + bytes(256).hex(),
        "logs": [log],
    }
    root = receipts.ordered_root([receipts.receipt_rlp(receipt)])
    block |= {"receiptsRoot": codec.to_hex(root)}
    block |= {"hash": codec.to_hex(keccak(codec.header_rlp(block)))}
    place = {"blockHash": block["hash"], "blockNumber": block["number"]}
    log |= place | {"logIndex": "0x0", "transactionHash": "0x" + bytes(32).hex()}
    return block, [receipt]


class Slow:
    """An endpoint that takes three seconds for large requests and limits its response size."""

    name = "slow"

    def __init__(self) -> None:
        self.blocks = list[tuple[dict[str, Any], list[dict[str, Any]]]]()
        parent = bytes(32)
        for number in range(BLOCKS):
            self.blocks.append(full_block(number, parent))
            parent = from_hex(self.blocks[-1][0]["hash"])

    async def run(self) -> None: ...

    async def aclose(self) -> None: ...

    async def call(self, method: str, params: Sequence[Any] = ()) -> Any:
        (result,) = await self.batch([(method, params)])
        return result

    async def batch(self, requests: Sequence[Request]) -> list[Any]:
        await trio.sleep(3.0)
        by_hash = {block["hash"]: entries for block, entries in self.blocks}
        replies: list[Any] = []
        for method, params in requests:
            if method == "eth_getBlockByNumber":
                replies.append(self.blocks[int(params[0], 16)][0])
            elif len(replies) < 3:
                replies.append(by_hash[params[0]])
            else:
                replies.append(RpcError(self.name, -32003, "response too large"))
        return replies


async def test_receipts_and_headers_of_many_blocks_are_read(
    autojump_clock: trio.testing.MockClock,
) -> None:
    """Otherwise a keeper on a slow link, or on a chain with full blocks, never catches up."""
    endpoint = Slow()
    chain = EvmChain(CHAIN, [endpoint], prove_logs=True)
    last = codec.header(CHAIN, endpoint.blocks[-1][0])
    headers = await chain.ancestors(last.ref, 1)
    assert [header.ref.number for header in headers] == list(range(1, BLOCKS))
    logs = await chain.stretch([VAULT], headers)
    assert [log.block.number for log in logs] == list(range(1, BLOCKS))


async def test_a_lagging_endpoint_is_asked_for_one_header_until_it_has_it(autojump_clock):
    endpoint, sizes = Slow(), []
    chain, known = EvmChain(CHAIN, [endpoint]), {}
    last = codec.header(CHAIN, endpoint.blocks[-1][0])

    async def lagging(requests):
        sizes.append(len(requests))
        return [known.get(params[0]) for _, params in requests]

    endpoint.batch = lagging
    for _ in range(3):
        with pytest.raises(RemoteFault):
            await chain.ancestors(last.ref, 1)
    assert sizes == [BLOCKS - 1, 1, 1]
    known |= {block["number"]: block for block, _ in endpoint.blocks}
    assert len(await chain.ancestors(last.ref, 1)) == BLOCKS - 1
