"""A node that answers from the states of its own newest 128 blocks only, as geth does."""

from collections.abc import Sequence
from typing import Any

from keeper.chain.evm.decoding import result_or_raise
from keeper.chain.port import RECENT_STATES
from keeper.chain.rpc import Request, Rpc, RpcError
from keeper.chain.simulated import PRUNED_STATE

STATE_PARAMETER = {
    "eth_call": 1, "eth_estimateGas": 1, "eth_getBalance": 1, "eth_getCode": 1,
    "eth_getTransactionCount": 1, "eth_getStorageAt": 2, "eth_getProof": 2,
}  # fmt: skip
"""The methods that read state, and the position of their block parameter."""


class PruningNode:
    """Refuses the older states of a chain that has to keep them for a lagging node."""

    def __init__(self, chain: Rpc) -> None:
        self._chain = chain
        self.name = chain.name

    async def run(self) -> None:
        """Return at once; the chain's owner keeps its connection."""

    async def aclose(self) -> None:
        """Return at once; the chain's owner closes its connection."""

    async def call(self, method: str, params: Sequence[Any] = ()) -> Any:
        """Return the result of one call."""
        return result_or_raise((await self.batch([(method, params)]))[0])

    async def batch(self, requests: Sequence[Request]) -> list[Any]:
        """Return the chain's results, or geth's error for a state that is too old."""
        blocks = [_state_block(*request) for request in requests]
        named = sorted(set(filter(None, blocks)))
        if not named:
            return await self._chain.batch(requests)
        lookups = [("eth_blockNumber", ()), *map(_header_request, named)]
        answers = await self._chain.batch([*requests, *lookups])
        head, *headers = answers[len(requests) :]
        oldest = int(result_or_raise(head), 16) - RECENT_STATES + 1
        pruned = {
            block
            for block, header in zip(named, headers, strict=True)
            if isinstance(header, dict) and int(header["number"], 16) < oldest
        }
        return [
            RpcError(self.name, -32000, PRUNED_STATE) if block in pruned else answer
            for block, answer in zip(blocks, answers, strict=False)
        ]


def _state_block(method: str, params: Sequence[Any]) -> str:
    """Return the hash, number or tag of the past state that a request reads, or an empty text."""
    position = STATE_PARAMETER.get(method, len(params))
    block = params[position] if position < len(params) else ""
    if isinstance(block, dict):
        block = block.get("blockHash") or block.get("blockNumber")
    return "" if block in ("latest", "pending") else str(block)


def _header_request(block: str) -> Request:
    is_hash = len(block) == 2 + 64
    return "eth_getBlockByHash" if is_hash else "eth_getBlockByNumber", [block, False]
