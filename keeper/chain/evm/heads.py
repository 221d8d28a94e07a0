"""Find the newest block that a quorum of endpoints has, although their heads may differ."""

from collections.abc import Callable

from keeper.chain.endpoints import Endpoints
from keeper.chain.evm.decoding import missing_block, result_or_raise
from keeper.chain.evm.headers import HeaderCache
from keeper.chain.evm.latest import LatestBlock
from keeper.chain.port import (
    Header,
    Level,
)
from keeper.chain.rpc import Request, Rpc, RpcError
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason

_TAGS = {Level.UNSAFE: "latest", Level.SAFE: "safe", Level.FINAL: "finalized"}


def _tagged(tag: str) -> Request:
    return "eth_getBlockByNumber", [tag, False]


class QuorumHeads:
    """Reads the latest, safe or finalized block of one chain from several endpoints."""

    def __init__(self, endpoints: Endpoints, headers: HeaderCache, latest: LatestBlock) -> None:
        self._endpoints, self._headers, self._latest = endpoints, headers, latest
        self._finals: dict[Rpc, object] = {}
        """Endpoint → the final block that came with its head, until it is used."""

    async def agree(self, level: Level, with_final: Callable[[], bool]) -> Header:
        """Return the newest block of a level that a quorum has.

        If `with_final` returns true, a request for the latest block also fetches the finalized one,
        which saves the next round trip.

        Raises:
            RemoteFault: NO_QUORUM.
        """
        tag = _TAGS[level]

        async def newest(rpc: Rpc) -> Header:
            block = self._finals.pop(rpc, None) if level is Level.FINAL else None
            if level is Level.UNSAFE and with_final():
                block, final = await rpc.batch([_tagged(tag), _tagged(_TAGS[Level.FINAL])])
                if result_or_raise(block) is not None and not isinstance(final, RpcError):
                    self._finals[rpc] = final
            elif block is None:
                block = await rpc.call(*_tagged(tag))
            if block is None:
                raise RemoteFault(rpc.name, Reason.MISSING_BLOCK, f"it knows no {tag} block")
            return self._headers.read(rpc, block)

        is_timed = not (level is Level.FINAL and self._finals)
        answers = await self._endpoints.poll(newest, self._endpoints.quorum, is_timed=is_timed)
        quorum = self._endpoints.quorum
        if len(answers) < quorum:
            who = f"{len(answers)} of {quorum} answer" if answers else "no endpoint answers"
            detail = f"{who}: {self._endpoints.last_errors}"
            raise RemoteFault("endpoints", Reason.NO_QUORUM, detail)
        heads = sorted((header for _, header in answers), key=lambda h: -h.ref.number)
        # With `failover`, the quorum shrinks to the endpoints that work. An endpoint whose head is
        # much older than the median (stale) counts as failed.
        if self._endpoints.failover and len(heads) > 1:
            heads = self._latest.without_stale(answers, heads)
            quorum = min(quorum, len(heads))
        elif level is Level.UNSAFE and not self._endpoints.failover:
            self._latest.clear_lags(answers, heads)
        common = heads[quorum - 1]
        if sum(header.ref.hash == common.ref.hash for header in heads) >= quorum:
            return common
        return await self.at_height(common.ref.number)

    async def at_height(self, number: int) -> Header:
        """Return the header at a height, as a quorum has it now."""
        return await self._endpoints.agree(lambda rpc: self._numbered(rpc, number))

    async def _numbered(self, rpc: Rpc, number: int) -> Header:
        block = await rpc.call("eth_getBlockByNumber", [hex(number), False])
        if block is None:
            raise missing_block(rpc, number)
        return self._headers.read(rpc, block)
