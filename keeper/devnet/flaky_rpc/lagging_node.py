"""A node that is behind its chain while it still shows new blocks."""

from collections.abc import Sequence
from typing import Any

from keeper.chain.evm.decoding import result_or_raise
from keeper.chain.rpc import Request, Rpc
from keeper.devnet.flaky_rpc.pruning_node import STATE_PARAMETER

_BLOCK_PARAMETER = STATE_PARAMETER | {"eth_getBlockByNumber": 0, "eth_feeHistory": 1}
"""The position of each method's block parameter."""


class LaggingNode:
    """Answers as `chain` did `lag_blocks` ago. It still forwards transactions at once."""

    def __init__(self, chain: Rpc) -> None:
        self._chain, self.name, self.lag_blocks = chain, chain.name, 0

    async def run(self) -> None:
        """Return at once; the chain's owner keeps its connection."""

    async def aclose(self) -> None:
        """Return at once; the chain's owner closes its connection."""

    async def call(self, method: str, params: Sequence[Any] = ()) -> Any:
        """Return the result of one call."""
        return result_or_raise((await self.batch([(method, params)]))[0])

    async def batch(self, requests: Sequence[Request]) -> list[Any]:
        """Return the results at the node's own head; newer blocks and receipts are null."""
        if not self.lag_blocks:
            return await self._chain.batch(requests)
        head = max(1, int(await self._chain.call("eth_blockNumber"), 16) - self.lag_blocks)
        results = await self._chain.batch([_at(head, *request) for request in requests])
        return [
            hex(head) if method == "eth_blockNumber" else _unless_newer(head, result)
            for (method, _), result in zip(requests, results, strict=True)
        ]


def _at(head: int, method: str, params: Sequence[Any]) -> Request:
    position = _BLOCK_PARAMETER.get(method, len(params))
    return method, [
        hex(head) if index == position and value in ("latest", "pending") else value
        for index, value in enumerate(params)
    ]


def _unless_newer(head: int, result: Any) -> Any:
    number = result.get("number") or result.get("blockNumber") if isinstance(result, dict) else None
    return None if number and int(number, 16) > head else result
