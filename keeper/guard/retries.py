"""Repeat a command's failed request, so that the user need not repeat the whole command.

A running keeper does not use this, because its next reading repeats every request.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Any, TypeVar

import trio

from keeper.chain.batching import AdaptiveBatcher
from keeper.chain.evm.client import EvmChain
from keeper.chain.evm.connect import with_chains
from keeper.chain.provider_limits import EndpointRefusal
from keeper.chain.rpc import Request, Rpc, RpcError
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.common.units import ChainId

T = TypeVar("T")
PAUSES_S, LAG_PAUSES_S = (1.0,), (1.0, 2.0, 4.0)
"""The pause before each repeat: usually, and while a node lacks a block that it has announced."""
MAX_PAUSE_S = 10.0
"""A command does not wait for a longer Retry-After."""
_PASSING = (None, EndpointRefusal.KEY, EndpointRefusal.QUOTA, EndpointRefusal.PRUNED)
"""One server of a provider can give these. `AdaptiveBatcher` itself waits out a rate limit."""
_RESULT_TYPES: dict[str, type | tuple[type, ...]] = {
    "eth_blockNumber": str,
    "eth_call": str,
    "eth_chainId": str,
    "eth_estimateGas": str,
    "eth_feeHistory": dict,
    "eth_gasPrice": str,
    "eth_getBalance": str,
    "eth_getBlockByHash": dict,
    "eth_getBlockByNumber": dict,
    "eth_getCode": str,
    "eth_getLogs": list,
    "eth_getTransactionByHash": dict,
    "eth_getTransactionCount": str,
    "eth_getTransactionReceipt": (dict, type(None)),
    "eth_maxPriorityFeePerGas": str,
}
"""The methods that are repeated. A broadcast is not, because the refusal of its repeat would hide
that the first one may have been accepted. `CliSender` can resume it."""


def _pauses_after(fault: RemoteFault) -> tuple[float, ...]:
    refusal = fault.refusal if isinstance(fault, RpcError) else None
    if refusal is EndpointRefusal.NO_BLOCK:
        return LAG_PAUSES_S
    if fault.reason is Reason.REVERTED or refusal not in _PASSING:
        return ()
    if asked_s := getattr(fault, "retry_after_s", None):
        return (asked_s,) if asked_s <= MAX_PAUSE_S else ()
    return PAUSES_S


def _pauses_after_search(fault: RemoteFault) -> tuple[float, ...]:
    """A log query over all blocks is optional, and would time out again."""
    return () if "no answer within" in str(fault) else _pauses_after(fault)


async def retrying(
    request: Callable[[], Awaitable[T]],
    pauses_for: Callable[[T], Sequence[float]] = lambda _: (),
    pauses_after: Callable[[RemoteFault], Sequence[float]] = _pauses_after,
) -> T:
    """Make a request, and repeat it after a fault that may pass, or an answer that has pauses.

    Raises:
        RemoteFault: that of the last attempt.
    """
    repeats = 0
    while True:
        try:
            answer = await request()
            if repeats >= len(pauses := pauses_for(answer)):
                return answer
        except RemoteFault as fault:
            if repeats >= len(pauses := pauses_after(fault)):
                raise
        await trio.sleep(pauses[repeats])
        repeats += 1


def _pauses_for(methods: Sequence[str], results: Sequence[Any]) -> tuple[float, ...]:
    pauses = (
        _pauses_after(result) if isinstance(result, RpcError) else PAUSES_S
        for method, result in zip(methods, results, strict=True)
        if not isinstance(result, _RESULT_TYPES[method])
    )
    return max(pauses, default=())


class RetryingEndpoint(AdaptiveBatcher):
    """An endpoint that repeats a failed read, unless another endpoint can take it."""

    def __init__(self, rpc: Rpc) -> None:
        super().__init__(rpc)
        self._failing: set[frozenset[str]] = set()
        """The methods of requests whose repeat failed too. They get none until they succeed."""

    async def call(self, method: str, params: Sequence[Any] = ()) -> Any:
        """Return the result of one call."""
        call = super().call

        async def request() -> list[Any]:
            return [await call(method, params)]

        searches = method == "eth_getLogs" and any(one.get("fromBlock") == "0x0" for one in params)
        pauses_after = _pauses_after_search if searches else _pauses_after
        return (await self._retrying([method], request, pauses_after))[0]

    async def batch(self, requests: Sequence[Request]) -> list[Any]:
        """Return results in order; a failed one is its `RpcError`."""
        methods = [method for method, _ in requests]
        return await self._retrying(methods, partial(super().batch, requests))

    async def _retrying(
        self,
        methods: Sequence[str],
        request: Callable[[], Awaitable[list[Any]]],
        pauses_after: Callable[[RemoteFault], Sequence[float]] = _pauses_after,
    ) -> list[Any]:
        kind, pauses_for = frozenset(methods), partial(_pauses_for, methods)
        if not (kind.issubset(_RESULT_TYPES) and self.is_last_resort()):
            return await request()
        try:
            results = await (
                request() if kind in self._failing else retrying(request, pauses_for, pauses_after)
            )
        except RemoteFault as fault:
            if pauses_after(fault):
                self._failing.add(kind)
            raise
        if pauses_for(results):
            self._failing.add(kind)
        else:
            self._failing.discard(kind)
        return results


async def with_retrying_chains(
    endpoints: Mapping[ChainId, Sequence[str | Rpc]],
    work: Callable[[dict[ChainId, EvmChain]], Awaitable[T]],
) -> T:
    """Run `work` as `with_chains` does, on endpoints that repeat a failed read."""

    async def run(chains: dict[ChainId, EvmChain]) -> T:
        for chain in chains.values():
            for endpoint in chain.endpoints.health:
                endpoint.rpc = RetryingEndpoint(endpoint.rpc.inner)
            chain.endpoints.wait_for_rate_limits()
        return await work(chains)

    return await with_chains(endpoints, run)
