"""Read logs for a command from any one endpoint, in ranges that its provider accepts.

The callers check the result against a certified root or use it as a hint, so no quorum is needed.
"""

from collections.abc import Mapping
from typing import Any

from keeper.chain.endpoints import Endpoints
from keeper.chain.provider_limits import NEEDS_SMALLER_RANGE
from keeper.chain.rpc import RpcError

NARROWEST = 10
"""Blocks per query on the most limited known provider plan. It is tried before anything less."""


def narrower(blocks: int) -> int:
    """Return the range to try after one of this many blocks was refused."""
    return max(NARROWEST, blocks // 5) if blocks > NARROWEST else max(1, blocks // 2)


async def raw_logs(rpc: Endpoints, query: Mapping[str, Any], first: int, last: int) -> list[Any]:
    """Return the JSON logs of first..last that match a filter without a block range."""
    rows: list[Any] = []
    width = last - first + 1
    while first <= last:
        end = min(last, first + width - 1)
        block_range = {"fromBlock": hex(first), "toBlock": hex(end)}
        try:
            answer = await rpc.call("eth_getLogs", [{**query, **block_range}])
        except RpcError as error:
            if error.refusal not in NEEDS_SMALLER_RANGE or end == first:
                raise
            width = narrower(end - first + 1)
            continue
        rows += answer if isinstance(answer, list) else [answer]  # the caller rejects a non-log
        first = end + 1
    return rows
