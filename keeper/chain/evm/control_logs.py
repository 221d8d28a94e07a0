"""Find a log without an endpoint's log index, and build the query that must return it.

Receipts do not depend on that index. The query has a block range and an address, like those that
it tests, and all topics of the log, so that its answer is small.
"""

from functools import partial
from typing import Any

from keeper.chain.evm import codec
from keeper.chain.evm.decoding import decoded, missing_block, result_or_raise
from keeper.chain.port import BlockRef, Log
from keeper.chain.rpc import Request, Rpc

_RECEIPT_BATCHES = slice(0, 2), slice(2, 6), slice(6, 16)
"""The transactions that are searched. A rollup's first has no log, and most others have one."""


async def first_logs(rpc: Rpc, at: BlockRef, block: Any = None) -> tuple[Log, ...]:
    """Return the logs of a block's first transactions. `block` is its JSON, if that is known."""
    block = block or await rpc.call("eth_getBlockByHash", [codec.to_hex(at.hash), False])
    hashes = _list_in(rpc, at, block, "transactions")
    for part in _RECEIPT_BATCHES:
        requests = [("eth_getTransactionReceipt", [one]) for one in hashes[part]]
        receipts = await rpc.batch(requests) if requests else []
        entries = [entry for receipt in receipts for entry in _list_in(rpc, at, receipt, "logs")]
        if entries:
            return decoded(rpc, partial(codec.logs, at.chain, entries))
    return ()


def control_query(log: Log) -> Request:
    """Return the narrowest range query that matches a log."""
    number, topics = hex(log.block.number), [[codec.to_hex(topic)] for topic in log.topics]
    where = {"fromBlock": number, "toBlock": number, "topics": topics}
    return "eth_getLogs", [codec.log_filter([log.address], ()) | where]


def _list_in(rpc: Rpc, at: BlockRef, answer: Any, field: str) -> list[Any]:
    found = answer.get(field) if isinstance(result_or_raise(answer), dict) else None
    if not isinstance(found, list):
        raise missing_block(rpc, f"the endpoint returns no {field} of {at}")
    return found
