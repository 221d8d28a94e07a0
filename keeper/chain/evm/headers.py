"""Fetch and cache one chain's headers, verified by their hashes and parent links.

    ref ─▶ cached? ─▶ its parent ─▶ … ─▶ the rest in batches, by number, from one endpoint
                                         └▶ must link to a known header, or the next one is tried

The ancestors of an agreed block therefore need no quorum, and are fetched once from one endpoint.
"""

from collections import OrderedDict, deque
from collections.abc import Sequence

import structlog

from keeper.chain.endpoints import HEAVY_TIMEOUT_S, Endpoints
from keeper.chain.evm import codec
from keeper.chain.evm.decoding import decoded, missing_block, result_or_raise
from keeper.chain.port import BlockRef, Header
from keeper.chain.provider_limits import EndpointRefusal
from keeper.chain.rpc import Rpc, RpcError
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.common.units import ChainId

log = structlog.get_logger(__name__)

UNVERIFIED = (
    "this release does not know the layout of the chain's headers, so it trusts the endpoints for"
    " them"
)
CACHE_SIZE = 8192
"""Headers cached (8 MB): 27 minutes of Base, which covers the time until finality."""
CACHE_S = 3600
"""The maximum age of a cached header. A slower chain is final by then, and needs less memory."""
_MAX_BATCH_HEADERS, _SMALL_BATCH_HEADERS = 100, 10
"""Batches above the small size get a longer timeout, because each block lists its transactions."""
_MAX_FAILED_BATCHES = 8
"""Failed batches that are remembered: more than a chain has concurrent readers of ancestors."""


class HeaderCache:
    """Headers that were verified by their hash.

    Args:
        chain: its id.
        endpoints: the endpoints to read from.
        trusting: accept a header that cannot be verified, as after a fork that adds a field.
    """

    def __init__(self, chain: ChainId, endpoints: Endpoints, *, trusting: bool = False) -> None:
        self._chain, self._endpoints, self._trusting = chain, endpoints, trusting
        self.warning = ""
        """Why the header that was read last is not verified, or an empty string."""
        self._cache: OrderedDict[bytes, Header] = OrderedDict()
        self._failed_tops: deque[bytes] = deque(maxlen=_MAX_FAILED_BATCHES)
        """The newest block of each failed batch. A retry asks for that block alone, because every
        call of a batch is billed, also at an endpoint that lags behind it."""

    def read(self, rpc: Rpc, block: object) -> Header:
        """Verify and cache the header of a JSON-RPC block; a bad one is the endpoint's fault.

        A cached header is not verified again, since heads are polled more often than they change.
        """
        cached = self._cache.get(codec.claimed_hash(block))
        if cached is not None:
            return cached
        header = decoded(rpc, lambda: self._decode(block))
        self._cache[header.ref.hash] = header
        oldest = next(iter(self._cache.values()))
        while len(self._cache) > CACHE_SIZE or oldest.timestamp < header.timestamp - CACHE_S:
            self._cache.popitem(last=False)
            oldest = next(iter(self._cache.values()))
        return header

    def _decode(self, block: object) -> Header:
        try:
            header, self.warning = codec.header(self._chain, block), ""
        except ValueError as error:
            if not self._trusting:
                raise
            header = codec.header(self._chain, block, verify=False)
            if not self.warning:
                log.warning("headers_unverified", chain=self._chain, why=str(error))
            self.warning = UNVERIFIED
        return header

    async def block(self, block_hash: bytes) -> Header | None:
        """Return the header with this hash, or None where no endpoint has it."""
        cached = self._cache.get(block_hash)
        if cached is not None:
            return cached

        async def fetch(rpc: Rpc) -> Header:
            raw_block = await rpc.call("eth_getBlockByHash", [codec.to_hex(block_hash), False])
            if raw_block is None:
                raise missing_block(rpc, codec.to_hex(block_hash))
            header = self.read(rpc, raw_block)
            if header.ref.hash != block_hash:
                raise RemoteFault(rpc.name, Reason.ENDPOINT_LIED, "another block's header")
            return header

        try:
            return await self._endpoints.first_answer(fetch)
        except RpcError as fault:
            if fault.refusal is EndpointRefusal.NO_BLOCK:
                return None
            raise

    def cached_ancestors(self, last: BlockRef, first: int) -> list[Header]:
        """Return the headers from a block down to a height, as far as they are cached."""
        headers: list[Header] = []
        block_hash = last.hash
        while len(headers) <= last.number - first and (header := self._cache.get(block_hash)):
            headers.append(header)
            block_hash = header.parent
        return headers

    async def at_heights(self, numbers: Sequence[int]) -> list[Header]:
        """Return the headers at these heights, as a quorum has them."""
        return list(await self._endpoints.agree(lambda rpc: self._by_number(rpc, numbers)))

    async def _by_number(self, rpc: Rpc, numbers: Sequence[int]) -> tuple[Header, ...]:
        blocks = await rpc.batch([("eth_getBlockByNumber", [hex(n), False]) for n in numbers])
        if None in blocks:
            raise missing_block(rpc, numbers[blocks.index(None)])
        return tuple([self.read(rpc, result_or_raise(block)) for block in blocks])

    async def ancestors(self, last: BlockRef, first: int) -> tuple[Header, ...]:
        """Return the headers from a height up to a block, each the parent of the next."""
        expected_hash, number = last.hash, int(last.number)
        headers: list[Header] = []
        while number >= first:
            cached = self._cache.get(expected_hash)
            if cached is None:
                # One request per batch, so that earlier batches stay cached if one fails.
                low = max(first, number - min(_MAX_BATCH_HEADERS, self._endpoints.batch_size) + 1)
                is_retry = expected_hash in self._failed_tops
                numbers = range(number if is_retry else low, number + 1)
                try:
                    below = await self._linked(expected_hash, numbers)
                except RemoteFault:
                    if not is_retry:
                        self._failed_tops.append(expected_hash)
                    raise
            elif cached.ref.number != number:
                detail = f"{cached.ref} is not block {number}"
                raise RemoteFault(f"chain {self._chain}", Reason.MALFORMED, detail)
            else:
                below = (cached,)
            headers += below
            expected_hash, number = below[-1].parent, number - len(below)
        headers.reverse()
        return tuple(headers)

    async def _linked(self, top: bytes, numbers: range) -> tuple[Header, ...]:
        """Return the headers of these heights that lead down from the block `top`, newest first."""

        async def fetch(rpc: Rpc) -> tuple[Header, ...]:
            headers = (await self._by_number(rpc, numbers))[::-1]
            expected_hash = top
            for header, number in zip(headers, reversed(numbers), strict=True):
                if header.ref.hash != expected_hash or header.ref.number != number:
                    detail = f"block {number} is not on the branch of 0x{top.hex()}"
                    raise RemoteFault(rpc.name, Reason.MISSING_BLOCK, detail)
                expected_hash = header.parent
            return headers

        return await self._endpoints.first_answer(
            fetch, HEAVY_TIMEOUT_S if len(numbers) > _SMALL_BATCH_HEADERS else None
        )
