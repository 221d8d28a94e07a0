"""Repeat a command's failed request, so that the user need not repeat the whole command.

A request whose repeat fails too is left to outages.py. A running keeper uses neither, because its
next reading repeats every request.
"""

from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, TypeVar

import trio

from keeper.chain.batching import AdaptiveBatcher
from keeper.chain.endpoints import HEAVY_TIMEOUT_S
from keeper.chain.evm import aggregator
from keeper.chain.evm.client import EvmChain
from keeper.chain.evm.connect import with_chains
from keeper.chain.provider_limits import EndpointRefusal
from keeper.chain.rpc import Request, Rpc, RpcError, malformed
from keeper.common.errors import RemoteFault
from keeper.common.formatting import chain_name
from keeper.common.reasons import Reason
from keeper.common.units import ChainId
from keeper.guard.outages import FailedRequest, Outages, failed_requests, is_timeout, waiting_out

T = TypeVar("T")
PAUSES_S, LAG_PAUSES_S = (1.0,), (1.0, 2.0, 4.0)
"""The pause before each repeat: usually, and while a node lacks a block that it has announced."""
MAX_PAUSE_S = 10.0
"""A command does not wait for a longer Retry-After."""
_SEARCH_REPEAT_S = HEAVY_TIMEOUT_S + 25
"""The time for a second timeout of a log query, and for the reads that follow it."""
_PASSING = (None, EndpointRefusal.KEY, EndpointRefusal.QUOTA, EndpointRefusal.PRUNED)
"""One server of a provider can give these. `AdaptiveBatcher` itself waits out a rate limit."""
_UNSUPPORTED_CODES = (-32601, -32602, -32701)
"""An unknown method, invalid parameters, and PublicNode's code for a query without an address."""
_AGGREGATOR = "0x" + aggregator.ADDRESS.hex()
RESULT_TYPES: dict[str, type | tuple[type, ...]] = {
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


def is_unsupported(fault: RemoteFault) -> bool:
    """Return whether the refusal of a request shows that the endpoint never serves it."""
    return (
        isinstance(fault, RpcError)
        and fault.code in _UNSUPPORTED_CODES
        and fault.refusal not in (EndpointRefusal.RATE, EndpointRefusal.NO_BLOCK)
    )


def _pauses_after_search(fault: RemoteFault) -> tuple[float, ...]:
    """A log query over all blocks is optional, so its repeat must leave time for the rest."""
    if is_unsupported(fault):
        return ()
    left_s = trio.current_effective_deadline() - trio.current_time()
    return () if is_timeout(fault) and left_s < _SEARCH_REPEAT_S else _pauses_after(fault)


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


def _failed(requests: Sequence[Request], results: Sequence[Any]) -> Iterator[tuple[str, Any]]:
    """Yield the method and the result of each failed call that `Multicaller` does not handle.

    It repeats an aggregated call after an unknown error itself, and then reads in another way.
    """
    for (method, params), result in zip(requests, results, strict=True):
        is_unknown = not isinstance(result, RemoteFault) or (
            isinstance(result, RpcError) and not (result.refusal or result.retry_after_s)
        )
        is_aggregated = method == "eth_call" and params and params[0].get("to") == _AGGREGATOR
        if not (isinstance(result, RESULT_TYPES[method]) or (is_aggregated and is_unknown)):
            yield method, result


def _pauses_for(requests: Sequence[Request], results: Sequence[Any]) -> tuple[float, ...]:
    pauses = (
        _pauses_after(result) if isinstance(result, RpcError) else PAUSES_S
        for _, result in _failed(requests, results)
    )
    return max(pauses, default=())


def outage_in(requests: Sequence[Request], results: Sequence[Any], name: str) -> RemoteFault | None:
    """Return the first failure among some results that the same request may not have later."""
    for method, result in _failed(requests, results):
        if not isinstance(result, RemoteFault):
            return malformed(name, f"no result of {method}")
        if method == "eth_getLogs" and is_unsupported(result):
            continue
        refusal = result.refusal if isinstance(result, RpcError) else None
        if result.reason is not Reason.REVERTED and refusal in (*_PASSING, EndpointRefusal.RATE):
            return result
    return None


class RetryingEndpoint(AdaptiveBatcher):
    """An endpoint that repeats a failed read, unless another endpoint can take it."""

    def __init__(self, rpc: Rpc, chain: EvmChain, outages: Outages | None) -> None:
        super().__init__(rpc)
        self._endpoints, self._service = chain.endpoints, chain_name(chain.id)
        self._outages = outages
        self._failing: set[frozenset[str]] = set()
        """The methods of requests whose repeat failed too. They get none until they succeed."""

    async def call(self, method: str, params: Sequence[Any] = ()) -> Any:
        """Return the result of one call."""
        call = super().call

        async def request() -> list[Any]:
            return [await call(method, params)]

        if method != "eth_getLogs" or not any(one.get("fromBlock") == "0x0" for one in params):
            return (await self._retrying([(method, params)], request))[0]
        # An endpoint may never serve all blocks. It has an outage only if one block fails too.
        narrow = [(method, [params[0] | {"fromBlock": "latest"}])]
        failures, probe = failed_requests(), partial(self._probe, narrow)
        try:
            return (await self._retrying(narrow, request, probe))[0]
        except RemoteFault:
            if any(failed.probe is probe and not failed.retry_after_s for failed in failures):
                try:
                    await call(*narrow[0])
                except RemoteFault as fault:
                    has_outage = outage_in(narrow, [fault], self.name) is not None
                else:
                    has_outage = False
                if not has_outage:
                    failures[:] = [failed for failed in failures if failed.probe is not probe]
            raise

    async def batch(self, requests: Sequence[Request]) -> list[Any]:
        """Return results in order; a failed one is its `RpcError`."""
        return await self._retrying(requests, partial(super().batch, requests))

    async def _probe(self, requests: Sequence[Request]) -> None:
        """Make a failed request once more, at any endpoint of the chain."""

        async def ask(rpc: Rpc) -> None:
            assert isinstance(rpc, AdaptiveBatcher)
            if fault := outage_in(requests, await AdaptiveBatcher.batch(rpc, requests), rpc.name):
                raise fault

        await self._endpoints.first_answer(ask)

    async def _retrying(
        self,
        requests: Sequence[Request],
        send: Callable[[], Awaitable[list[Any]]],
        search_probe: Callable[[], Awaitable[None]] | None = None,
    ) -> list[Any]:
        is_search = search_probe is not None
        pauses_after = _pauses_after_search if is_search else _pauses_after
        methods = [method for method, _ in requests]
        kind, pauses_for = frozenset(methods), partial(_pauses_for, requests)
        if not kind.issubset(RESULT_TYPES):
            return await send()
        failures, probe = failed_requests(), search_probe or partial(self._probe, requests)

        def record(results: Sequence[Any]) -> None:
            """Record each attempt at once, because a caller's timeout may cancel the next."""
            failures[:] = [failed for failed in failures if failed.probe is not probe]
            fault = outage_in(requests, results, self.name)
            if fault and self._outages and self.is_last_resort():
                failures.append(FailedRequest(self._service, fault, probe, is_search))
            elif (
                self._outages
                and methods != ["eth_chainId"]  # a gateway answers it without its node
                and not any(isinstance(one, RemoteFault) for one in results)
            ):
                self._outages.answered.add(self._service)

        async def request() -> list[Any]:
            try:
                results = await send()
            except RemoteFault as fault:
                record([fault] * len(requests))
                raise
            record(results)
            return results

        if not self.is_last_resort():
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


async def retrying_api(service: str, request: Callable[[], Awaitable[T]]) -> T:
    """Make a request to an HTTP service, and treat its failure like an endpoint's."""
    try:
        return await retrying(request)
    except RemoteFault as fault:
        failed_requests().append(FailedRequest(service, fault, request))
        raise


async def with_retrying_chains(
    endpoints: Mapping[ChainId, Sequence[str | Rpc]],
    work: Callable[[dict[ChainId, EvmChain]], Awaitable[T]],
    outages: Outages | None = None,
) -> T:
    """Run `work` as `with_chains` does, on endpoints that repeat a failed read.

    With `outages`, the steps that `work` passes to `outlasting` also wait out a longer failure.
    """

    async def run(chains: dict[ChainId, EvmChain]) -> T:
        for chain in chains.values():
            for endpoint in chain.endpoints.health:
                endpoint.rpc = RetryingEndpoint(endpoint.rpc.inner, chain, outages)
            chain.endpoints.wait_for_rate_limits()
        with waiting_out(outages):
            result = await work(chains)
        # The command's next clients know no Retry-After, so it is waited out here.
        for chain in chains.values() if outages else ():
            for endpoint in chain.endpoints.health:
                if endpoint.rpc.is_last_resort():
                    await endpoint.rpc.limiter.acquire(0)
        return result

    return await with_chains(endpoints, run)
