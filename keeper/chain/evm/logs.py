"""Read the logs of one block, of a range of blocks, or of the whole history in spans.

    first ──────── span ──────── span ──────── last       one eth_getLogs each, a quorum agrees

A span is the block range of one query. It grows and shrinks with the provider's limits.

A node whose log index is behind its blocks answers with too few logs and no error. The event index
reads each block once, so its queries, which name no topics, are confirmed. If the blocks after the
last returned log may hold another (by its bloom), the query is repeated in one batch with a control
query, which must return a known log of the newest such block (`control_logs.py`).

With proven logs, a block's receipts are verified against its header's root (`receipts.py`). This
covers the new blocks that the event index follows; older history relies on the endpoints' quorum.
"""

from collections import defaultdict
from collections.abc import Sequence

from keeper.chain.endpoints import HEAVY_TIMEOUT_S, Endpoints, TooFewAnswers
from keeper.chain.evm import codec, mpt, receipts
from keeper.chain.evm.control_logs import LogControl
from keeper.chain.evm.decoding import decoded, missing_block, result_or_raise
from keeper.chain.evm.headers import HeaderCache
from keeper.chain.log_ranges import LogSpan, logs_from_receipts
from keeper.chain.port import BlockRef, Header, Log
from keeper.chain.provider_limits import NEEDS_SMALLER_RANGE, TRANSIENT_REFUSALS
from keeper.chain.rpc import Request, Rpc, RpcError
from keeper.common.errors import RemoteFault
from keeper.common.hashing import keccak
from keeper.common.reasons import Reason
from keeper.common.units import ChainId

FIRST_SPAN = 1_000
"""Blocks in the first query. The range then grows until the provider refuses it."""
_RECEIPT_BATCH_BLOCKS = 8
"""Blocks whose receipts are read at once: a full block's are a few MB."""
_CONTROL_BLOCKS = 10_000
"""A block that is further below the head gets no control query, because nodes prune receipts."""


class Logs:
    """The logs of one chain.

    Args:
        chain: its id.
        endpoints: the endpoints to read from.
        headers: the chain's headers.
        prove: verify receipts against the header's root instead of trusting a quorum.
    """

    def __init__(
        self, chain: ChainId, endpoints: Endpoints, headers: HeaderCache, prove: bool
    ) -> None:
        self._chain, self._endpoints, self._headers, self._prove = chain, endpoints, headers, prove
        self._span = LogSpan(FIRST_SPAN)
        self._controls = defaultdict[Rpc, LogControl](LogControl)

    def warnings(self) -> list[str]:
        """Return one sentence for each endpoint whose logs are used without a control query."""
        return [control.warning for control in self._controls.values() if control.warning]

    @property
    def blocks_per_query(self) -> int:
        """Return the current width of a query."""
        return self._span.blocks

    async def of_block(
        self, addresses: Sequence[bytes], at: BlockRef, topics: Sequence[bytes] = ()
    ) -> tuple[Log, ...]:
        """Return the logs of one block in order."""
        if self._prove:
            header = await self._headers.block(at.hash)
            if header is None:
                raise RemoteFault("endpoints", Reason.MISSING_BLOCK, str(at))
            return await self._proven(addresses, [header], topics)
        return await self._read_range(addresses, at.number, at.number, topics, at)

    async def of_receipts(self, at: BlockRef) -> tuple[Log, ...]:
        """Return all logs in a quorum's receipts of one block, whatever their encoding."""

        async def fetch(rpc: Rpc) -> tuple[Log, ...]:
            entries = await rpc.call("eth_getBlockReceipts", [codec.to_hex(at.hash)])
            if entries is None:
                raise missing_block(rpc, at)
            logs = decoded(rpc, lambda: receipts.logs_of(self._chain, entries))
            if any(log.block != at for log in logs):
                raise RemoteFault(rpc.name, Reason.ENDPOINT_LIED, "logs of another block")
            return logs

        return await self._endpoints.agree(fetch, attempt_s=HEAVY_TIMEOUT_S)

    async def of_blocks(
        self, addresses: Sequence[bytes], headers: Sequence[Header]
    ) -> tuple[Log, ...]:
        """Return the logs of consecutive blocks in order; a block without receipts has none."""
        headers = [header for header in headers if header.receipts_root != mpt.EMPTY_ROOT]
        if not headers:
            return ()
        if self._prove:
            return await self._proven(addresses, headers, ())
        known = {header.ref for header in headers}
        logs: list[Log] = []
        first, last = int(headers[0].ref.number), headers[-1].ref
        while first <= last.number:
            end, span_logs = await self.span(addresses, first, last)
            if any(log.block not in known for log in span_logs):
                raise RemoteFault("endpoints", Reason.ENDPOINT_LIED, "logs of another branch")
            first, logs = end + 1, logs + list(span_logs)
        return tuple(logs)

    async def span(
        self,
        addresses: Sequence[bytes],
        first: int,
        last: BlockRef,
        topics: Sequence[bytes] = (),
        *,
        checks_last: bool = True,
    ) -> tuple[int, tuple[Log, ...]]:
        """Return (end, logs of first..end). If `end` is `last`, that block must be canonical."""
        while True:
            end = self._span.end(first, last.number)
            try:
                logs = await self._read_range(addresses, first, end, topics, last, checks_last)
            except TooFewAnswers as fault:
                if fault.refusals & NEEDS_SMALLER_RANGE and end > first:
                    self._span.narrow(end - first + 1, fault.refusals)
                    continue
                # A rate limit or a lagging endpoint says nothing about the width of the range.
                if not fault.refusals & TRANSIENT_REFUSALS:
                    self._span.narrow(end - first + 1)
                raise
            except RemoteFault as fault:
                # A timeout or an unknown error may also mean that the range is too large.
                if fault.reason in (Reason.NO_QUORUM, Reason.RPC_ERROR):
                    self._span.narrow(end - first + 1)
                raise
            self._span.accepted(end - first + 1)
            return end, logs

    async def _read_range(
        self,
        addresses: Sequence[bytes],
        first: int,
        end: int,
        topics: Sequence[bytes],
        last: BlockRef,
        checks_last: bool = True,
    ) -> tuple[Log, ...]:
        """Return a quorum's logs of first..end. If `end` is `last`, each must have that block."""
        at = last if checks_last and end == last.number else None
        block_filter: dict[str, str] = {"fromBlock": hex(first), "toBlock": hex(end)}
        check: list[Request] = []
        if at is not None:
            check = [("eth_getBlockByNumber", [hex(at.number), False])]
        if at is not None and first == end:
            block_filter = {"blockHash": codec.to_hex(at.hash)}
            check = [("eth_getBlockByHash", [codec.to_hex(at.hash), False])]
        log_filter = {**codec.log_filter(addresses, topics), **block_filter}
        query: Request = ("eth_getLogs", [log_filter])

        async def fetch(rpc: Rpc) -> tuple[Log, ...]:
            try:
                *blocks, result = await rpc.batch([*check, query])
                logs = checked(rpc, blocks, result)
            except RpcError as error:
                return checked(rpc, (), await logs_from_receipts(rpc, log_filter, error))
            if topics:
                return logs
            empty = range(logs[-1].block.number + 1 if logs else first, end + 1)
            headers = self._headers.cached_ancestors(last, empty.start)
            control = control_block(addresses, empty, headers)
            if control is None:
                return logs
            known: tuple[Log, ...] = ()
            newest, repeat = self._endpoints.newest_block, [*check, query]
            if newest - control.number <= _CONTROL_BLOCKS:
                block = blocks[0] if control == at else None
                known, answers = await self._controls[rpc].run(rpc, control, block, newest, repeat)
            else:
                answers = await rpc.batch(repeat)
            if answers:  # either answer can come from a node that lags, which only omits logs
                logs = max(logs, checked(rpc, answers[:-1], answers[-1]), key=len)
            own = {log.transaction for log in known if log.address in addresses}
            if not own <= {log.transaction for log in logs}:
                raise missing_block(rpc, f"the endpoint omits a log of {control}")
            return logs

        def checked(rpc: Rpc, blocks: Sequence[object], result: object) -> tuple[Log, ...]:
            for block in blocks:
                if result_or_raise(block) is None or self._headers.read(rpc, block).ref != at:
                    raise missing_block(rpc, at)
            result_or_raise(result)
            logs = decoded(rpc, lambda: codec.logs(self._chain, result))
            if any(not first <= log.block.number <= end for log in logs):
                raise RemoteFault(rpc.name, Reason.ENDPOINT_LIED, "logs of other blocks")
            if at is not None and any(log.block != at for log in logs if log.block.number == end):
                raise RemoteFault(rpc.name, Reason.ENDPOINT_LIED, "logs of another block")
            return _checked_against_filter(rpc, logs, addresses, topics)

        return await self._endpoints.agree(fetch, attempt_s=HEAVY_TIMEOUT_S)

    async def _proven(
        self, addresses: Sequence[bytes], headers: Sequence[Header], topics: Sequence[bytes]
    ) -> tuple[Log, ...]:
        """Return the logs of these blocks from their verified receipts."""
        address_set, topic_set = frozenset(addresses), frozenset(topics)
        logs: list[Log] = []
        at, size = 0, _RECEIPT_BATCH_BLOCKS
        while at < len(headers):
            batch = headers[at : at + size]
            try:
                logs += await self._receipts(batch)
            except RemoteFault:
                if len(batch) == 1:
                    raise
                size = len(batch) // 2  # the receipts may exceed the response size limit
                continue
            at += len(batch)
        return tuple(
            [
                log
                for log in logs
                if log.address in address_set
                and (not topic_set or topic_set.intersection(log.topics[:1]))
            ]
        )

    async def _receipts(self, headers: Sequence[Header]) -> list[Log]:
        """Return all logs of some blocks, proven by their receipts."""
        requests = [("eth_getBlockReceipts", [codec.to_hex(header.ref.hash)]) for header in headers]

        async def fetch(rpc: Rpc) -> list[Log]:
            results = await rpc.batch(requests)
            if None in results:
                raise missing_block(rpc, headers[results.index(None)].ref)
            proven = map(receipts.proven_logs, headers, map(result_or_raise, results), strict=True)
            return decoded(rpc, lambda: [log for logs in proven for log in logs])

        return await self._endpoints.first_answer(fetch, HEAVY_TIMEOUT_S)


def _checked_against_filter(
    rpc: Rpc, logs: tuple[Log, ...], addresses: Sequence[bytes], topics: Sequence[bytes]
) -> tuple[Log, ...]:
    """Return the logs after checking that all of them match the filter."""
    if any(
        log.address not in addresses or (topics and log.topics[:1] not in [(t,) for t in topics])
        for log in logs
    ):
        raise RemoteFault(rpc.name, Reason.ENDPOINT_LIED, "logs that do not match the filter")
    return logs


def bloom_bits(address: bytes) -> int:
    """Return the bits that a log of this address sets in a bloom."""
    digest = keccak(address)
    return sum({1 << int.from_bytes(digest[at : at + 2]) % 2048 for at in (0, 2, 4)})


def control_block(
    addresses: Sequence[bytes], blocks: range, headers: Sequence[Header]
) -> BlockRef | None:
    """Return the newest of some blocks that has logs, unless the blooms exclude the addresses.

    A bloom never omits an address that has a log (yellow paper §4.4.1). A busy block's bloom
    matches most other addresses too, so a match proves only that the block has some log.

    `headers` are the known ones, newest first. If they cover all the blocks, the result is the
    newest block whose bloom matches an address.
    """
    known = [header for header in headers if header.ref.number in blocks]
    found = [header for header in known if header.gas_used and header.logs_bloom]
    if found and len(known) == len(blocks):
        masks = [bloom_bits(address) for address in addresses]
        found = [one for one in found if any(one.logs_bloom & mask == mask for mask in masks)]
    return found[0].ref if found else None
