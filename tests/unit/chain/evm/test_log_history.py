"""A long history is read once: refusals and restarts repeat only the affected requests."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing

from keeper.chain.evm import codec
from keeper.chain.evm.client import EvmChain
from keeper.chain.index.store import IndexStore
from keeper.chain.index.watcher import Watcher
from keeper.chain.provider_limits import EndpointRefusal, refusal_of
from keeper.chain.rpc import Request, RpcError
from keeper.common.storage.store import Store
from keeper.common.units import BlockNumber, ChainId
from keeper.settings.network import ChainSpec
from tests.support.chains.light_client import execution_block

CHAIN, BLOCKS, SPAN, REFUSED_EVERY = ChainId(7), 500_000, 1_000, 300
VAULT, TOPIC = b"\xaa" * 20, b"\x07" * 32
LAST = execution_block(BLOCKS, bytes(32), 1_700_000_000)


class Provider:
    """A provider that serves up to 1,000 blocks per request and refuses one request in 300."""

    name, span = "provider", SPAN

    def __init__(self, refusal_text: str = "range exceeds limit") -> None:
        self.asked, self.words = 0, refusal_text

    async def run(self) -> None: ...

    async def aclose(self) -> None: ...

    async def call(self, method: str, params: Sequence[Any] = ()) -> Any:
        (result,) = await self.batch([(method, params)])
        return result

    async def batch(self, requests: Sequence[Request]) -> list[Any]:
        await trio.sleep(0.05)
        self.asked += 1
        if self.asked % REFUSED_EVERY == 0:
            raise RpcError(self.name, -32005, "too many requests", status=429, retry_after_s=2)
        return [self._one(*request) for request in requests]

    def _one(self, method: str, params: Sequence[Any]) -> Any:
        if method != "eth_getLogs":
            return LAST
        first, last = (int(params[0][end], 16) for end in ("fromBlock", "toBlock"))
        if last - first + 1 > self.span:
            return RpcError(self.name, -32602, self.words)
        return [
            {
                "blockHash": LAST["hash"] if number == BLOCKS else "0x" + f"{number:064x}",
                "blockNumber": hex(number),
                "logIndex": "0x0",
                "transactionHash": "0x" + "aa" * 32,
                "address": codec.to_hex(VAULT),
                "topics": [codec.to_hex(TOPIC), f"0x{number % 7_000:064x}"],
                "data": f"0x{number:064x}",
            }
            for number in range(first, last + 1)
            if number % 1_000 == 0
        ]


async def test_a_long_history_is_read_once_across_a_restart(
    tmp_path: Path, autojump_clock: trio.testing.MockClock
) -> None:
    store, provider = Store(tmp_path / "keeper.db"), Provider()
    spec = ChainSpec(CHAIN, (("Vault", VAULT),), start_block=1)
    ref = codec.header(CHAIN, LAST).ref
    for stops_at in (BLOCKS // 2, BLOCKS):
        stored = IndexStore(store, spec)
        watcher = Watcher(spec, EvmChain(CHAIN, [provider], attempt_s=5), store=stored)
        with trio.CancelScope() as life:

            async def work(watcher: Watcher = watcher) -> None:
                while not await watcher._index_up_to(ref):
                    assert "too many requests" in watcher.last_error
                    await trio.sleep(0.5)

            async with trio.open_nursery() as nursery:
                nursery.start_soon(work)
                while stored.until < stops_at:  # noqa: ASYNC110 virtual time
                    await trio.sleep(0.1)
                if stops_at < BLOCKS:
                    life.cancel()
    assert provider.asked <= 1.05 * BLOCKS / SPAN
    newest = watcher.index.newest
    assert newest is not None
    assert (newest.number, len(newest.table)) == (BLOCKS, 7)
    last = newest.table.get(VAULT, TOPIC, (BLOCKS % 7_000).to_bytes(32, "big"))
    assert int.from_bytes(last or b"", "big") == BLOCKS


async def test_an_unrecognised_refusal_narrows_the_block_range(
    autojump_clock: trio.testing.MockClock,
) -> None:
    chain = EvmChain(CHAIN, [Provider("please upgrade")], attempt_s=5)
    logs = await chain.history([VAULT], BlockNumber(BLOCKS - 20_000), codec.header(CHAIN, LAST).ref)
    assert len(logs) == 21


async def test_an_endpoint_with_a_refused_key_does_not_prevent_narrowing(
    autojump_clock: trio.testing.MockClock,
) -> None:
    class Keyless(Provider):
        async def batch(self, requests: Sequence[Request]) -> list[Any]:
            raise RpcError(self.name, -32000, "invalid api key")

    class Generous(Provider):
        span = BLOCKS

    providers = [Keyless(), Generous(), Provider("please upgrade")]
    chain = EvmChain(CHAIN, providers, attempt_s=5)
    logs = await chain.history([VAULT], BlockNumber(BLOCKS - 20_000), codec.header(CHAIN, LAST).ref)
    assert len(logs) == 21


@pytest.mark.parametrize(
    ("text", "code", "status", "refusal"),
    [
        ("daily request count exceeded, request rate limited", -32005, 429, EndpointRefusal.QUOTA),
        (
            "50/second request limit reached - reduce calls per second",
            -32007,
            200,
            EndpointRefusal.RATE,
        ),
        ("Too Many Requests", 429, 429, EndpointRefusal.RATE),
        ("Must be authenticated!", -32600, 401, EndpointRefusal.KEY),
        ("invalid api key", -32000, 200, EndpointRefusal.KEY),
        ("query returned more than 10000 results", -32005, 200, EndpointRefusal.RESULTS),
        (
            "Log response size exceeded. Up to a 2K block range",
            -32602,
            400,
            EndpointRefusal.RESULTS,
        ),
        (
            "requests with up to a 500 block range. This should work",
            -32600,
            400,
            EndpointRefusal.RANGE,
        ),
        ("range 1000000 exceeds limit of 10000", -32602, 200, EndpointRefusal.RANGE),
        ("block range is larger than max block range", -32000, 200, EndpointRefusal.RANGE),
        (
            "ranges over 10000 blocks are not supported on free plan",
            35,
            400,
            EndpointRefusal.RANGE,
        ),
        (
            "eth_getLogs: ranges over 10000 blocks are not supported",
            -32602,
            200,
            EndpointRefusal.RANGE,
        ),
        (
            "logs matched by query exceeds limit of 10000",
            -32000,
            200,
            EndpointRefusal.RESULTS,
        ),
        ("log query timed out", -32000, 200, EndpointRefusal.RESULTS),
        ("Unknown state. First available state is 1", 27, 400, EndpointRefusal.PRUNED),
        ("No state available for block 7 (0xaa)", -32002, 200, EndpointRefusal.PRUNED),
        ("header not found", -32000, 200, EndpointRefusal.NO_BLOCK),
        ("block is not canonical", -32000, 200, EndpointRefusal.NO_BLOCK),
        ("missing trie node 0a", -32000, 200, EndpointRefusal.PRUNED),
        (
            "distance to target block exceeds maximum proof window",
            -32602,
            200,
            EndpointRefusal.PROOF_WINDOW,
        ),
        ("batch size exceeds 20", -32600, 200, EndpointRefusal.BATCH),
        ("nonce too low", -32000, 200, None),
        ("exceeds block gas limit", -32000, 200, None),
        ("transaction underpriced: gas tip cap 1, minimum needed 25000000000", -32000, 200, None),
        ("method not found", -32601, 200, None),
        ("API key is not allowed to access method", -32053, 403, EndpointRefusal.METHOD),
        ("rpc method is not whitelisted", -32601, 403, EndpointRefusal.METHOD),
        ("your IP address is not whitelisted", -32000, 403, EndpointRefusal.KEY),
        ("eth_getProof is not available on this plan", -32005, 403, EndpointRefusal.METHOD),
        (
            "the method eth_getProof does not exist/is not available",
            -32601,
            200,
            EndpointRefusal.METHOD,
        ),
    ],
)
def test_provider_errors_are_classified(
    text: str, code: int, status: int, refusal: EndpointRefusal | None
) -> None:
    assert refusal_of(code, text, status) is refusal
