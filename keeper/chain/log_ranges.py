"""Read logs in block ranges that a provider accepts.

    accepted ─▶ doubled     too many results ─▶ halved     too wide ─▶ the next lower round number

The event index, the commands and the traders' client all size their queries with `LogSpan`.
Anyone can put more logs into one block than a query returns. They are then read from its receipts.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from keeper.chain.endpoints import Endpoints
from keeper.chain.provider_limits import NEEDS_SMALLER_RANGE, QUERY_TIMEOUT, EndpointRefusal
from keeper.chain.rpc import Rpc, RpcError, malformed

_ROUND_SPANS = tuple(digit * 10**power for power in range(9) for digit in (1, 2, 3, 5))
"""Providers use round limits, so these are tried after a refusal."""
_RETEST_QUERIES = 1_000
"""A limit is tested again after this many queries of its width, because a plan can change."""


@dataclass(slots=True)
class LogSpan:
    """The number of blocks in the next log query, and the limit to which it may grow."""

    blocks: int
    max_blocks: int = 1 << 32
    accepted_at_limit: int = 0

    def end(self, first: int, last: int) -> int:
        """Return the last block of the next query for first..last."""
        return min(first + self.blocks - 1, last)

    def accepted(self, blocks: int) -> None:
        """Double the span after a successful query of its full width."""
        if blocks == self.blocks == self.max_blocks:
            self.accepted_at_limit += 1
            if self.accepted_at_limit >= _RETEST_QUERIES:
                self.max_blocks, self.accepted_at_limit = 1 << 32, 0
        if blocks == self.blocks:
            self.blocks = min(2 * blocks, self.max_blocks)

    def narrow(self, blocks: int, refusals: Collection[EndpointRefusal] = ()) -> None:
        """Halve a failed query. If its width was refused, stay at the next lower round number."""
        self.blocks = max(1, blocks // 2)
        if EndpointRefusal.RANGE in refusals:
            self.blocks = self.max_blocks = max(span for span in _ROUND_SPANS if span < blocks)


async def logs_from_receipts(rpc: Rpc, query: Mapping[str, Any], error: RpcError) -> list[Any]:
    """Return the answer to a query of one block that an endpoint refused for its many results.

    Raises:
        RemoteFault: `error` itself for any other query or cause, or if no receipt has such a log.
    """
    is_full = error.refusal is EndpointRefusal.RESULTS and not QUERY_TIMEOUT.search(error.message)
    if not is_full or query.get("fromBlock") != query.get("toBlock"):
        raise error
    receipts = await rpc.call("eth_getBlockReceipts", [query.get("blockHash") or query["toBlock"]])
    try:
        logs = [log for one in receipts or () for log in one["logs"] if _matches(query, log)]
    except (AttributeError, KeyError, TypeError) as cause:
        raise malformed(rpc.name, f"a receipt lacks a field: {cause}") from cause
    if not logs:
        raise error
    return logs


def _matches(query: Mapping[str, Any], log: Mapping[str, Any]) -> bool:
    """Return whether a log passes a filter, whose places each hold one value, a list or nothing."""
    places = [query.get("address"), *(query.get("topics") or ())]
    values = [log["address"], *log["topics"]]
    return len(values) >= len(places) and all(
        value.lower() in map(str.lower, [wanted] if isinstance(wanted, str) else wanted)
        for wanted, value in zip(places, values, strict=False)
        if wanted
    )


async def read_logs[T](
    endpoints: Endpoints,
    query: Mapping[str, Any],
    first: int,
    last: int,
    decode: Callable[[Any], Iterable[T]],
    span: LogSpan | None = None,
) -> list[T]:
    """Return any one endpoint's logs of first..last that match a filter without a range.

    The callers check the result against a root that the committee signed or use it as a hint, so
    no quorum is needed. A caller that repeats the query passes its `span`, which keeps the limit.
    If `decode` raises `ValueError` for an answer, that endpoint has failed and the next is asked.
    """
    logs: list[T] = []
    span = span or LogSpan(last - first + 1)
    while first <= last:
        end = span.end(first, last)
        if (answer := await query_logs(endpoints, query, first, end, decode, span)) is not None:
            logs += answer
            first = end + 1
    return logs


async def query_logs[T](
    endpoints: Endpoints,
    query: Mapping[str, Any],
    first: int,
    last: int,
    decode: Callable[[Any], Iterable[T]],
    span: LogSpan,
) -> Iterable[T] | None:
    """Make one query of `read_logs`, and adjust `span`. Return None if the range was too large."""
    ranged = {**query, "fromBlock": hex(first), "toBlock": hex(last)}

    async def fetch(rpc: Rpc) -> Iterable[T]:
        try:
            answer = await rpc.call("eth_getLogs", [ranged])
        except RpcError as error:
            answer = await logs_from_receipts(rpc, ranged, error)
        try:
            return decode(answer)
        except ValueError as error:
            raise malformed(rpc.name, str(error)) from error

    try:
        logs = await endpoints.first_answer(fetch)
    except RpcError as error:
        if error.refusal not in NEEDS_SMALLER_RANGE or last == first:
            raise
        span.narrow(last - first + 1, {error.refusal})
        return None
    span.accepted(last - first + 1)
    return logs
