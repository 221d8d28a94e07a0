"""One endpoint within its own limits: batches no larger than it takes, and every call counted.

    batch of 100 ─▶ refused as a whole ─▶ 50 + 50 ─▶ refused ─▶ 4 × 25 ─▶ answers in order

What was learned stays for an hour; then twice as many are tried, for some refuse a batch because of
a fault that passes. Providers charge each call of a batch on its own.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from typing import Any

import trio

from keeper.chain.port import Chain
from keeper.chain.provider_limits import RESTS
from keeper.chain.rpc import Request, Rpc, RpcError
from keeper.common.errors import RemoteFault
from keeper.common.metrics import Metrics
from keeper.common.units import ChainId

MOST = 100
"""Calls in one batch to begin with: what most providers take over HTTP."""
_LEARNED_S = 3600.0
"""A limit that stands costs one refused batch an hour."""
_SETTLED_S = 300.0
"""A start reads much at once; what follows says how a day will be."""


class AdaptiveBatcher:
    """An endpoint that is asked as much at once as it takes."""

    def __init__(self, rpc: Rpc) -> None:
        self.inner, self.name, self.most = rpc, rpc.name, MOST
        self.calls: Counter[str] = Counter()
        """Method → how often it was asked."""
        self._since: float | None = None
        self._learned = 0.0
        """When `most` was last changed."""

    def _count(self, methods: Iterable[str]) -> None:
        self._since = trio.current_time() if self._since is None else self._since
        self.calls.update(methods)

    @property
    def calls_a_day(self) -> int:
        """Return how many calls a day this pace makes; 0 in the first minutes."""
        elapsed = 0.0 if self._since is None else trio.current_time() - self._since
        return int(self.calls.total() * 86_400 / elapsed) if elapsed >= _SETTLED_S else 0

    async def run(self) -> None:
        """Keep the connection alive."""
        await self.inner.run()

    async def aclose(self) -> None:
        """Close what is open."""
        await self.inner.aclose()

    async def call(self, method: str, params: Sequence[Any] = ()) -> Any:
        """Return the result of one call."""
        self._count([method])
        return await self.inner.call(method, params)

    async def batch(self, requests: Sequence[Request]) -> list[Any]:
        """Return results in order, in as many batches as it takes.

        Raises:
            RemoteFault: the endpoint does not answer, or refuses even a single call.
        """
        if self.most < MOST and trio.current_time() >= self._learned + _LEARNED_S:
            self._learn(2 * self.most)
        known = size = self.most
        while True:
            parts = [requests[at : at + size] for at in range(0, len(requests), size)]
            try:
                return [one for part in await self._parts(parts) for one in part]
            except RpcError as error:
                if size == 1 and len(requests) > 1:
                    self._learn(known)  # their number was not the reason
                if size == 1 or len(requests) == 1 or error.refusal in RESTS:
                    raise
                size = max(1, min(size, len(requests)) // 2)
                self._learn(min(size, self.most))

    def _learn(self, most: int) -> None:
        self.most, self._learned = min(most, MOST), trio.current_time()

    async def _parts(self, parts: Sequence[Sequence[Request]]) -> list[list[Any]]:
        if len(parts) == 1:  # as nearly always: there is nothing to do beside it
            self._count(method for method, _ in parts[0])
            return [await self.inner.batch(parts[0])]
        found: dict[int, list[Any]] = {}
        faults: list[RemoteFault] = []

        async def one(at: int, scope: trio.CancelScope) -> None:
            self._count(method for method, _ in parts[at])
            try:
                found[at] = await self.inner.batch(parts[at])
            except RemoteFault as fault:
                faults.append(fault)
                scope.cancel()

        async with trio.open_nursery() as nursery:
            for at in range(len(parts)):
                nursery.start_soon(one, at, nursery.cancel_scope)
        if faults:
            raise faults[0]
        return [found[at] for at in range(len(parts))]


def count_calls(metrics: Metrics, chains: Mapping[ChainId, Chain]) -> None:
    """Export how many calls a day each chain's busiest endpoint gets."""
    calls = metrics.gauge(
        "keeper_endpoint_calls_a_day",
        "Calls a day that a chain's busiest endpoint gets at this pace; 0 in the first minutes.",
        ("chain",),
    )
    for chain, port in chains.items():
        calls.labels(str(chain)).set_function(partial(getattr, port, "calls_a_day"))
