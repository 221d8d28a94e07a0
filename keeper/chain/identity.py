"""Check that an endpoint serves the chain that it was configured for."""

from collections.abc import Sequence
from typing import Any

import trio

from keeper.chain.provider_limits import NEEDS_COOLDOWN
from keeper.chain.rpc import Request, Rpc, RpcError, malformed
from keeper.common.errors import Failure, RemoteFault
from keeper.common.reasons import Reason
from keeper.common.units import ChainId

_METHOD = "eth_chainId"


class WrongChain(RemoteFault):
    """An endpoint serves another chain, so it gets no other request."""

    def __init__(self, endpoint: str, served: ChainId, expected: ChainId) -> None:
        detail = f"it serves chain {served}, not {expected}"
        super().__init__(endpoint, Reason.ENDPOINT_DOWN, detail, failure=Failure.UNREACHABLE)
        self.served = served


async def served_chain(rpc: Rpc) -> ChainId:
    """Return the chain that an endpoint says it serves."""
    answer = await rpc.call(_METHOD)
    try:
        return ChainId(int(answer, 16))
    except TypeError, ValueError:
        raise malformed(rpc.name, f"{str(answer)[:80]!r} is not a chain id") from None


class IdentifiedEndpoint:
    """An endpoint that is asked for its chain id before its first request.

    Requests raise `WrongChain` while the id differs, and each asks again. A gateway that never
    serves the id is trusted.
    """

    def __init__(self, rpc: Rpc, chain: ChainId) -> None:
        self.name, self.run, self.aclose = rpc.name, rpc.run, rpc.aclose
        self._rpc, self._chain, self._asking = rpc, chain, trio.Lock()
        self._is_identified = False

    async def call(self, method: str, params: Sequence[Any] = ()) -> Any:
        """Return the result of one call. A call for the chain id serves as the check."""
        if method == _METHOD:
            await self._check()
            return hex(self._chain)
        await self._identify()
        return await self._rpc.call(method, params)

    async def batch(self, requests: Sequence[Request]) -> list[Any]:
        """Return results in order; a failed one is its `RpcError`."""
        await self._identify()
        return await self._rpc.batch(requests)

    async def _identify(self) -> None:
        if not self._is_identified:
            async with self._asking:
                await self._check_if_needed()

    async def _check_if_needed(self) -> None:
        try:
            if not self._is_identified:
                await self._check()
        except RemoteFault as fault:
            if fault.failure is Failure.UNSUPPORTED:
                self._is_identified = True
            elif isinstance(fault, RpcError) and not _asks_for_pause(fault):
                # The caller would take an `RpcError` for the answer to its own request.
                raise RemoteFault(
                    self.name, Reason.ENDPOINT_DOWN, fault.detail, failure=Failure.FAILED
                ) from fault
            else:
                raise

    async def _check(self) -> None:
        served = await served_chain(self._rpc)
        self._is_identified = served == self._chain
        if not self._is_identified:
            raise WrongChain(self.name, served, self._chain)


def _asks_for_pause(error: RpcError) -> bool:
    return error.refusal in NEEDS_COOLDOWN or bool(error.retry_after_s)
