"""An endpoint that answers with too few logs does not make the index skip an event."""

import math
from collections.abc import Sequence
from typing import Any

import pytest

from keeper.chain.evm import codec
from keeper.chain.evm.bloom import bloom_bits
from keeper.chain.evm.client import EvmChain
from keeper.chain.index.watcher import Watcher
from keeper.chain.rpc import Request, RpcError
from keeper.common.hashing import keccak
from keeper.common.units import ChainId
from keeper.settings.network import ChainSpec
from tests.support.light_client import execution_block

pytestmark = pytest.mark.usefixtures("autojump_clock")

CHAIN, LAST, VAULT, OTHER = ChainId(7), 90, b"\xaa" * 20, b"\xbb" * 20
FULL_BLOOM = 2**2048 - 1


class Node:
    """A node with one log in each block but the last. In the blocks `events`, it is the vault's."""

    name = "node"

    def __init__(self, events: Sequence[int], bloom: int = 0) -> None:
        self.indexed, self.empty_answers, self.needs_address, self.queries = math.inf, 0, False, 0
        self.emitters = [VAULT if number in events else OTHER for number in range(LAST)]
        self.blocks: list[dict[str, Any]] = []
        parent = bytes(32)
        for number in range(LAST + 1):
            bits = bloom | bloom_bits(self.emitters[number]) if number < LAST else 0
            block = execution_block(number, parent, number) | {"logsBloom": f"0x{bits:0512x}"}
            parent = keccak(codec.header_rlp(block))
            self.blocks.append(block | {"hash": codec.to_hex(parent)})

    async def run(self) -> None: ...

    async def aclose(self) -> None: ...

    async def call(self, method: str, params: Sequence[Any] = ()) -> Any:
        if method != "eth_getLogs":
            return self.blocks[self._number(params[0])]
        (query,) = params
        self.queries += 1
        self.empty_answers -= 1
        if self.needs_address and "address" not in query:
            return RpcError(self.name, -32701, "Please specify an address in your request")
        first, last = (
            self._number(query.get("blockHash") or query[end]) for end in ("fromBlock", "toBlock")
        )
        return [
            {
                "blockHash": self.blocks[number]["hash"],
                "blockNumber": hex(number),
                "logIndex": "0x0",
                "transactionHash": "0x" + "aa" * 32,
                "address": codec.to_hex(emitter),
                "topics": ["0x" + "07" * 32, f"0x{number:064x}"],
                "data": f"0x{number:064x}",
            }
            for number, emitter in enumerate(self.emitters)
            if first <= number <= min(last, self.indexed) and self.empty_answers < 0
            if emitter == VAULT or "address" not in query
        ]

    async def batch(self, requests: Sequence[Request]) -> list[Any]:
        return [await self.call(*request) for request in requests]

    def _number(self, name: str) -> int:
        return next(at for at, one in enumerate(self.blocks) if name in (one["hash"], hex(at)))


async def started(node: Node) -> Watcher:
    spec = ChainSpec(CHAIN, (("Vault", VAULT),), start_block=1)
    watcher = Watcher(spec, EvmChain(CHAIN, [node], attempt_s=5))
    assert await watcher._index_up_to(codec.header(CHAIN, node.blocks[1]).ref)
    node.queries = 0
    return watcher


async def follow(watcher: Watcher, node: Node) -> tuple[int, int]:
    """Try to index all blocks. Return the newest indexed block, and the number of events."""
    await watcher._index_up_to(codec.header(CHAIN, node.blocks[LAST]).ref)
    assert watcher.index.newest is not None
    return watcher.index.newest.number, len(watcher.index.newest.table)


@pytest.mark.parametrize("is_sampled", [False, True])
@pytest.mark.parametrize("indexed", [0, 15])
async def test_the_index_waits_for_an_endpoint_whose_logs_are_behind_its_blocks(
    monkeypatch: pytest.MonkeyPatch, is_sampled: bool, indexed: int
) -> None:
    monkeypatch.setattr(EvmChain, "is_sampled", is_sampled)
    node = Node([10, 20])
    watcher, node.indexed = await started(node), indexed
    assert await follow(watcher, node) == (1, 0)
    assert watcher.last_error
    node.indexed = LAST
    assert await follow(watcher, node) == (LAST, 2)


@pytest.mark.parametrize("needs_address", [False, True])
async def test_one_empty_answer_loses_no_event(needs_address: bool) -> None:
    node = Node([10])
    watcher = await started(node)
    node.empty_answers, node.needs_address = 1, needs_address
    assert await follow(watcher, node) == (LAST, 1)


@pytest.mark.parametrize(("bloom", "queries"), [(0, 1), (FULL_BLOOM, 3)], ids=["quiet", "busy"])
async def test_a_truly_empty_answer_costs_at_most_two_more_calls(bloom: int, queries: int) -> None:
    node = Node([], bloom)
    assert await follow(await started(node), node) == (LAST, 0)
    assert node.queries == queries
