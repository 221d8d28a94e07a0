"""An endpoint that answers with too few logs does not make the index skip an event."""

import math
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

import pytest
import trio

from keeper.chain.evm import codec
from keeper.chain.evm.client import EvmChain
from keeper.chain.evm.control_logs import HOLD_S
from keeper.chain.evm.logs import FIRST_SPAN, bloom_bits
from keeper.chain.index.watcher import Watcher
from keeper.chain.log_ranges import read_logs
from keeper.chain.rpc import Request, RpcError, endpoint_down
from keeper.common.errors import RemoteFault
from keeper.common.hashing import keccak
from keeper.common.units import ChainId
from keeper.settings.network import ChainSpec
from tests.support.chains.light_client import execution_block

pytestmark = pytest.mark.usefixtures("autojump_clock")

CHAIN, LAST, VAULT, OTHER = ChainId(7), 90, b"\xaa" * 20, b"\xbb" * 20
FULL_BLOOM = 2**2048 - 1


class Node:
    """A node with one log in each block but the last. In the blocks `events`, it is the vault's.

    Only ranges use its log index, as in Erigon. It refuses queries without an address.
    """

    name = "node"

    def __init__(self, events: Sequence[int], bloom: int = 0) -> None:
        self.indexed, self.queries, self.receipts, self.has_receipts = math.inf, 0, 0, True
        self.answers: dict[int, object] = {}
        """Replaces the answers to log queries: 1 is the first, 2 the control and 3 the repeat."""
        self.transaction_with_log, self.loses_blocks = 1, False
        self.emitters = [VAULT if number in events else OTHER for number in range(LAST)]
        self.blocks: list[dict[str, Any]] = []
        parent = bytes(32)
        for number in range(LAST + 1):
            bits = bloom | bloom_bits(self.emitters[number]) if number < LAST else 0
            block = execution_block(number, parent, number) | {"logsBloom": f"0x{bits:0512x}"}
            parent = keccak(codec.header_rlp(block))
            block["transactions"] = [f"0x{100 * number + at:064x}" for at in range(100)]
            self.blocks.append(block | {"hash": codec.to_hex(parent)})

    async def run(self) -> None: ...

    async def aclose(self) -> None: ...

    async def call(self, method: str, params: Sequence[Any] = ()) -> Any:
        if method == "eth_getTransactionReceipt":
            self.receipts += 1
            number, at = divmod(int(params[0], 16), 100)
            logs = [self._log(number)] if at == self.transaction_with_log else []
            return {"logs": logs} if self.has_receipts else None
        if method == "eth_getBlockByNumber" and self.loses_blocks and self.queries:
            return None
        if method != "eth_getLogs":
            return self.blocks[self._number(params[0])]
        (query,) = params
        self.queries += 1
        if "address" not in query:
            raise RpcError(self.name, -32602, "Request blocked", status=403)
        if self.queries in self.answers:
            return self.answers[self.queries]
        first, last = (
            self._number(query.get("blockHash") or query[end]) for end in ("fromBlock", "toBlock")
        )
        indexed = LAST if "blockHash" in query else self.indexed
        logs = (self._log(at) for at in range(LAST) if first <= at <= min(last, indexed))
        return [log for log in logs if log["address"] in query["address"]]

    def _log(self, number: int) -> dict[str, Any]:
        return {
            "blockHash": self.blocks[number]["hash"],
            "blockNumber": hex(number),
            "logIndex": "0x0",
            "transactionHash": self.blocks[number]["transactions"][self.transaction_with_log],
            "address": codec.to_hex(self.emitters[number]),
            "topics": ["0x" + "07" * 32, f"0x{number:064x}"],
            "data": f"0x{number:064x}",
        }

    async def batch(self, requests: Sequence[Request]) -> list[Any]:
        return [await self.call(*request) for request in requests]

    def _number(self, name: str) -> int:
        return next(at for at, one in enumerate(self.blocks) if name in (one["hash"], hex(at)))


async def started(node: Node) -> Watcher:
    spec = ChainSpec(CHAIN, (("Vault", VAULT),), start_block=1)
    watcher = Watcher(spec, EvmChain(CHAIN, [node], attempt_s=5))
    assert await watcher._index_up_to(codec.header(CHAIN, node.blocks[1]).ref)
    node.queries = node.receipts = 0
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


@pytest.mark.parametrize("query", [1, 3])
async def test_one_empty_answer_loses_no_event(query: int) -> None:
    node = Node([10], FULL_BLOOM)
    watcher, node.answers = await started(node), {query: []}
    assert await follow(watcher, node) == (LAST, 1)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("bloom", "name", "value"),
    [
        (FULL_BLOOM, "answers", {1: [], 2: RpcError("node", -32000, "unknown block"), 3: []}),
        (FULL_BLOOM, "answers", {1: [], 2: RpcError("node", -32000, "it failed"), 3: []}),
        (0, "answers", {1: [], 3: []}),
        (FULL_BLOOM, "has_receipts", False),
        (FULL_BLOOM, "loses_blocks", True),
    ],
    ids=["control lags", "control fails", "event in receipt", "no receipt", "repeat lags"],
)
async def test_the_index_waits_until_an_answer_is_confirmed(
    bloom: int, name: str, value: object
) -> None:
    node = Node([10], bloom)
    watcher, usual = await started(node), getattr(node, name)
    setattr(node, name, value)
    assert await follow(watcher, node) == (1, 0)
    setattr(node, name, usual)
    assert await follow(watcher, node) == (LAST, 1)


async def test_old_blocks_need_no_receipts() -> None:
    node = Node([10], FULL_BLOOM)
    watcher, node.has_receipts = await started(node), False
    assert isinstance(watcher.chain, EvmChain)
    watcher.chain.endpoints.newest_block = 20_000
    assert await follow(watcher, node) == (LAST, 1)


@pytest.mark.parametrize(("transaction", "receipts"), [(1, 2), (5, 6), (99, 16)])
async def test_the_search_for_a_log_reads_few_receipts(transaction: int, receipts: int) -> None:
    node = Node([10], FULL_BLOOM)
    watcher, node.transaction_with_log = await started(node), transaction
    assert await follow(watcher, node) == (LAST, 1)
    assert node.receipts == receipts


@pytest.mark.parametrize(("bloom", "queries"), [(0, 1), (FULL_BLOOM, 3)], ids=["quiet", "busy"])
async def test_a_truly_empty_answer_costs_at_most_two_more_queries(
    bloom: int, queries: int
) -> None:
    node = Node([], bloom)
    assert await follow(await started(node), node) == (LAST, 0)
    assert node.queries == queries


class OddNode(Node):
    """A node that gives one answer to the receipts or the control queries of some blocks."""

    def __init__(self, method: str, answer: object, odd: Sequence[int]) -> None:
        super().__init__([], FULL_BLOOM)
        self.method, self.answer, self.odd = method, answer, odd
        self.chain = EvmChain(CHAIN, [self], attempt_s=5)
        self.chain.endpoints.newest_block = LAST

    async def call(self, method: str, params: Sequence[Any] = ()) -> Any:
        number = None
        if method == "eth_getTransactionReceipt":
            number = int(params[0], 16) // 100
        elif method == "eth_getLogs" and params[0].get("topics"):
            number = int(params[0]["fromBlock"], 16)
        if method != self.method or number not in self.odd:
            return await super().call(method, params)
        if self.answer == "oversized":
            raise endpoint_down(self.name, "the response is too large")
        return self.answer

    async def delay_s(self) -> float:
        """Return how long the logs up to block 12 cannot be read, with an attempt every 10 s."""
        for delay_s in range(0, 600, 10):
            with suppress(RemoteFault):
                await self.chain.span([VAULT], 1, codec.header(CHAIN, self.blocks[12]).ref)
                return delay_s
            assert self.chain._logs.blocks_per_query == FIRST_SPAN
            await trio.sleep(10)
        return math.inf


@pytest.mark.slow
@pytest.mark.parametrize(
    ("method", "answer", "one_s", "all_s"),
    [
        ("eth_getLogs", RpcError("node", -32005, "query returned more than 10000 results"), 0, 0),
        ("eth_getLogs", RpcError("node", -32000, "it failed"), 10, HOLD_S),
        ("eth_getLogs", "oversized", 10, HOLD_S),
        ("eth_getLogs", RpcError("node", -32000, "query timeout exceeded"), 10, HOLD_S),
        ("eth_getLogs", RpcError("node", -32000, "unknown block"), 10, math.inf),
        ("eth_getLogs", [], 10, math.inf),
        ("eth_getTransactionReceipt", "oversized", 10, HOLD_S),
        ("eth_getTransactionReceipt", None, 10, HOLD_S),
    ],
)
async def test_only_omitted_logs_in_all_blocks_hold_the_index_for_long(
    autojump_clock: trio.abc.Clock, method: str, answer: object, one_s: float, all_s: float
) -> None:
    assert await OddNode(method, answer, [12]).delay_s() == one_s
    node = OddNode(method, answer, range(LAST))
    assert await node.delay_s() == all_s
    assert bool(node.chain.warnings()) == (all_s == HOLD_S)
    node.odd = []
    assert (await node.delay_s(), node.chain.warnings()) == (0, [])


class CrowdedNode(Node):
    """It refuses every log query that includes one block, as Erigon does above 20,000 logs."""

    def __init__(self, crowded: int) -> None:
        super().__init__([10, crowded])
        self.crowded = self._log(crowded)
        foreign = self.crowded | {"address": codec.to_hex(OTHER), "logIndex": "0x1"}
        self.block_receipts: object = [{"logs": []}, {"logs": [self.crowded, foreign]}]

    async def call(self, method: str, params: Sequence[Any] = ()) -> Any:
        if method == "eth_getBlockReceipts":
            assert params[0] in (self.crowded["blockHash"], self.crowded["blockNumber"])
            return self.block_receipts
        answer = await super().call(method, params)
        if method == "eth_getLogs" and self.crowded in answer:
            raise RpcError(self.name, -32602, "query returns too many logs, narrow your filter")
        return answer

    async def batch(self, requests: Sequence[Request]) -> list[Any]:
        answers: list[Any] = []
        for request in requests:
            try:
                answers.append(await self.call(*request))
            except RpcError as error:
                answers.append(error)
        return answers


@pytest.mark.parametrize("crowded", [20, LAST - 1])
async def test_a_block_with_too_many_logs_does_not_stop_the_index(crowded: int) -> None:
    node = CrowdedNode(crowded)
    assert await follow(await started(node), node) == (LAST, 2)


@pytest.mark.parametrize("receipts", [None, [], [{}], [{"logs": []}]])
async def test_a_block_with_too_many_logs_is_not_taken_for_empty(receipts: object) -> None:
    node = CrowdedNode(20)
    node.block_receipts = receipts
    assert (await follow(await started(node), node))[0] < 20


async def test_a_command_reads_past_a_block_with_too_many_logs() -> None:
    node = CrowdedNode(20)
    query = codec.log_filter([VAULT], [b"\x07" * 32])
    logs: list[Any] = await read_logs(EvmChain(CHAIN, [node]).endpoints, query, 1, LAST, list)
    usual = await Node([10]).call(
        "eth_getLogs", [query | {"fromBlock": "0x1", "toBlock": hex(LAST)}]
    )
    assert logs == [*usual, node.crowded]
