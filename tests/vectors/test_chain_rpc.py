"""The published JSON-RPC request/response pairs are decoded or rejected correctly.

The pairs were recorded on one chain that passes through every fork up to Osaka. A fake endpoint
serves that chain's blocks and answers all other requests from the pairs.
"""

import json
from collections.abc import Callable, Sequence
from functools import cache
from typing import Any

import pytest
import rlp
import trio
import trio.testing

from keeper.chain.evm import codec
from keeper.chain.evm.client import EvmChain
from keeper.chain.port import Advance, BlockRef, ChainEvent, FinalizedBlock, Level
from keeper.chain.provider_limits import EndpointRefusal
from keeper.chain.rpc import Request, RpcError, outcome
from keeper.common.errors import RemoteFault
from keeper.common.hashing import keccak
from keeper.common.reasons import Reason
from keeper.common.units import BlockNumber, ChainId
from tests.support.shared_data import shared_path

CHAIN = ChainId(3503995874084926)
HEAD = 54


@cache
def pairs() -> dict[str, tuple[Any, Any]]:
    """Return (request, response) by the name of the pair."""
    by_name = {}
    for path in sorted(shared_path("vectors/jsonrpc").glob("*/*.io")):
        lines = [line for line in path.read_text().splitlines() if line[:2] in (">>", "<<")]
        request, response = (json.loads(line[3:]) for line in lines[:2])
        by_name[f"{path.parent.name}/{path.stem}"] = request, response
    return by_name


def result(name: str) -> Any:
    return outcome("vector", pairs()[name][1])


@cache
def blocks() -> tuple[dict[str, Any], ...]:
    """Return the chain's blocks in JSON-RPC form, built from their RLP."""
    raw, at = shared_path("vectors/jsonrpc/chain.rlp").read_bytes(), 0
    chain_blocks = [result("eth_getBlockByNumber/get-genesis")]
    while at < len(raw):
        (header, *_), _, at = rlp.codec.consume_item(raw, at)
        fields = [*codec._HEADER, *codec._FORKS][: len(header)]
        block = {
            name: codec.to_hex(value) if length != 0 else hex(int.from_bytes(value, "big"))
            for (name, length), value in zip(fields, header, strict=True)
        }
        chain_blocks.append({**block, "hash": codec.to_hex(keccak(codec.header_rlp(block)))})
    return tuple(chain_blocks)


class Replayed:
    """An endpoint that serves this chain and replays the recorded responses."""

    name = "replayed"

    async def run(self) -> None:
        await trio.sleep_forever()

    async def call(self, method: str, params: Sequence[Any] = ()) -> Any:
        await trio.lowlevel.checkpoint()
        answer = self._answer(method, list(params))
        if isinstance(answer, RpcError):
            raise answer
        return answer

    async def batch(self, requests: Sequence[Request]) -> list[Any]:
        return [self._answer(method, list(params)) for method, params in requests]

    async def aclose(self) -> None: ...

    def _answer(self, method: str, params: list[Any]) -> Any:
        if method == "eth_getBlockByNumber":
            tags = {"latest": HEAD, "safe": HEAD - 2, "finalized": HEAD - 4}
            number = tags[params[0]] if params[0] in tags else int(params[0], 16)
            return blocks()[number] if number <= HEAD else None
        if method == "eth_getBlockByHash":
            return next((block for block in blocks() if block["hash"] == params[0]), None)
        for request, response in pairs().values():
            if request["method"] == method and _same(method, request["params"], params):
                return outcome(self.name, response)
        return RpcError(self.name, -32601, f"nothing is known of {method} {params}")


def _same(method: str, known: list[Any], request: list[Any]) -> bool:
    """Return whether a recorded request matches one that is pinned to the newest block."""
    if method == "eth_getProof":
        slots = [int(slot, 16) for slot in request[1]]
        return known[0] == request[0] and [int(slot, 16) for slot in known[1]] == slots
    if method == "eth_getLogs":
        query = request[0]
        return all(query.get(key) == value for key, value in known[0].items() if key != "address")
    return bool(known[:1] == request[:1])


def test_headers_of_every_fork_are_decoded() -> None:
    """Covers the recorded responses, the chain's RLP, and a real Amsterdam header."""
    for name, (_, response) in pairs().items():
        if name.startswith("eth_getBlockBy") and response.get("result"):
            header = codec.header(CHAIN, response["result"])
            assert blocks()[header.ref.number]["hash"] == response["result"]["hash"]
    for parent, child in zip(blocks(), blocks()[1:], strict=False):
        assert codec.header(CHAIN, child).parent == codec.header(CHAIN, parent).ref.hash
    amsterdam = json.loads(shared_path("cases/chains/sepolia.json").read_text())
    assert codec.header(ChainId(11155111), amsterdam).ref.number == 11_856_337
    assert codec.NEWEST_FIELD in amsterdam
    for field in ("blockAccessListHash", "slotNumber"):
        with pytest.raises(ValueError, match=r"hash to|without an earlier"):
            codec.header(ChainId(11155111), {**amsterdam, field: None})


READ: dict[str, Callable[[Any], object]] = {
    "eth_blockNumber": codec.count,
    "eth_chainId": codec.quantity,
    "eth_baseFee": codec.quantity,
    "eth_blobBaseFee": codec.quantity,
    "eth_getBalance": codec.quantity,
    "eth_getTransactionCount": codec.count,
    "eth_estimateGas": codec.count,
    "eth_getCode": codec.data,
    "eth_call": codec.data,
    "eth_getStorageAt": lambda found: codec.data(found, 32),
    "eth_sendRawTransaction": lambda found: codec.data(found, 32),
    "eth_getLogs": lambda found: codec.logs(CHAIN, found),
    "eth_getTransactionReceipt": lambda found: found and codec.receipt(CHAIN, found),
}
REFUSED = {
    "eth_getLogs/filter-error-future-block-range": EndpointRefusal.NO_BLOCK,
    "eth_getLogs/filter-error-reversed-block-range": None,
    "eth_getLogs/filter-error-invalid-blockHash-and-range": None,
    "eth_getStorageAt/get-storage-invalid-key": None,
    "eth_getStorageAt/get-storage-invalid-key-too-large": None,
}


def test_every_response_is_decoded_or_refused() -> None:
    seen = set()
    for name in pairs():
        response, method = result(name), name.split("/")[0]
        if isinstance(response, RpcError):
            reverted = response.reason is Reason.REVERTED
            assert reverted or response.refusal is REFUSED[name], name
            seen.add(name)
        elif method == "eth_getTransactionReceipt" and response and "root" in response:
            with pytest.raises(ValueError, match="status"):  # pre-Byzantium receipts have no status
                codec.receipt(CHAIN, response)
        elif method in READ:
            READ[method](response)
    assert seen >= REFUSED.keys()


async def test_the_chain_is_followed_and_its_state_proofs_verify(
    autojump_clock: trio.testing.MockClock,
) -> None:
    chain, events = EvmChain(CHAIN, [Replayed()]), list[ChainEvent]()
    final = trio.Event()

    async def emit(event: ChainEvent) -> None:
        events.append(event)
        if isinstance(event, FinalizedBlock):
            final.set()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(chain.run, emit)
        with trio.fail_after(20):
            await final.wait()
        heads = [event.ref.number for event in events if isinstance(event, Advance)]
        assert heads == list(range(HEAD - 4, HEAD + 1))
        head = await chain.head()
        assert (await chain.head(Level.FINAL)).ref.number == HEAD - 4
        assert len(await chain.ancestors(head.ref, 0)) == HEAD + 1
        (request, response) = pairs()["eth_getProof/get-account-proof-with-storage"]
        address, slots = (
            codec.data(request["params"][0]),
            [int(s, 16) for s in request["params"][1]],
        )
        proof = await chain.proof(address, slots, head)
        shown = response["result"]
        assert proof.balance == int(shown["balance"], 16)
        assert [value for _, value in proof.slots] == [
            int(slot["value"], 16) for slot in shown["storageProof"]
        ]
        older = (await chain.ancestors(head.ref, HEAD - 1))[0]
        with pytest.raises(RemoteFault) as caught:
            await chain.proof(address, slots, older)
        assert caught.value.reason is Reason.BAD_PROOF, "another block's state"
        gone = BlockRef(CHAIN, BlockNumber(HEAD), b"\x01" * 32)
        with pytest.raises(RemoteFault) as caught:
            await chain.logs([address], gone)
        assert caught.value.reason is Reason.MISSING_BLOCK
        nursery.cancel_scope.cancel()
