"""Keep the requests to one endpoint within its batch size and rate limit, and count every call.

    batch of 100 ─▶ refused as a whole ─▶ 50 + 50 ─▶ refused ─▶ 4 × 25 ─▶ results in order

An error that does not name the batch size is first checked with one call, and the batch is then
sent once more. A learned batch size is kept for an hour and then doubled. Providers bill each call
of a batch, and may refuse single calls of it. Only the refused calls are sent again.
"""

import math
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextvars import ContextVar
from functools import partial
from typing import Any

import structlog
import trio

from keeper.chain.concurrent import gather
from keeper.chain.http import HttpRpc
from keeper.chain.port import Chain
from keeper.chain.provider_limits import NEEDS_COOLDOWN, EndpointRefusal
from keeper.chain.rate_limit import Priority, RateLimiter, current_priority
from keeper.chain.rpc import LONGEST_PAUSE_S, HttpStatusError, Request, Rpc, RpcError, endpoint_down
from keeper.common.metrics import Metrics
from keeper.common.schedule import Schedule
from keeper.common.timing.timeouts import AdaptiveTimeout
from keeper.common.units import ChainId
from keeper.web.pause import Pause

log = structlog.get_logger(__name__)

MAX_BATCH = 100
"""The initial batch size, which most providers accept over HTTP."""
_LEARNED_SIZE_TTL_S = 3600.0
"""How long a learned batch size is kept. A permanent limit costs one refused batch per period."""
_MAX_TIMEOUT_S = 8.0
"""A slow endpoint gets up to this time. A lost request delays a recovery by as much."""
_WARM_UP_S = 300.0
"""No daily figure is reported before this time, because a keeper makes many calls at startup."""

request_timeout_s: ContextVar[float] = ContextVar("rpc_request_timeout_s", default=math.inf)
"""Timeout of each request of the running task, from when it has passed the rate limiter and a
connection is free."""


class AdaptiveBatcher:
    """An endpoint whose batch size and rate limit are learned from its errors."""

    def __init__(self, rpc: Rpc) -> None:
        self.inner, self.name, self.max_batch = rpc, rpc.name, MAX_BATCH
        self.transport = rpc
        """The connection itself. Requests go through `inner`, which adds checks to it."""
        self.pause: Pause = getattr(rpc, "pause", None) or Pause(object(), LONGEST_PAUSE_S)
        """The transport's pause, which all clients of its URL share."""
        self.is_last_resort: Callable[[], bool] = lambda: False
        """Returns True if a CLI command has no fallback endpoint; it then waits and retries."""
        self.limiter = RateLimiter(self.name, self.pause, lambda: self.is_last_resort())
        self.timeout = AdaptiveTimeout(_MAX_TIMEOUT_S)
        self.calls: Counter[str] = Counter()
        """Calls sent, by method."""
        self._slots = trio.CapacityLimiter(
            rpc.connections if isinstance(rpc, HttpRpc) else math.inf
        )
        """Requests wait for a connection here, where their timeout does not run yet."""
        self._since: float | None = None
        self._calls_before = 0
        self._size_changes = Schedule()

    @property
    def calls_a_day(self) -> int:
        """Return the calls per day at the average rate so far; 0 in the first minutes."""
        elapsed = 0.0 if self._since is None else trio.current_time() - self._since
        calls = self.calls.total() - self._calls_before
        return int(calls * 86_400 / elapsed) if elapsed >= _WARM_UP_S else 0

    def restart_average(self) -> None:
        """Leave the calls so far out of `calls_a_day`, because they will not recur."""
        self._since, self._calls_before = None, self.calls.total()

    async def run(self) -> None:
        """Keep the connection alive."""
        await self.inner.run()

    async def aclose(self) -> None:
        """Close open connections."""
        await self.inner.aclose()

    async def call(self, method: str, params: Sequence[Any] = ()) -> Any:
        """Return the result of one call."""

        async def send(_: Sequence[Request]) -> list[Any]:
            return [await self.inner.call(method, params)]

        return (await self._send_rate_limited([(method, params)], send))[0]

    async def batch(self, requests: Sequence[Request]) -> list[Any]:
        """Return results in order, using as many batches as necessary.

        Raises:
            RemoteFault: the endpoint does not answer, or refuses even a single call.
        """
        if self.max_batch < MAX_BATCH and self._size_changes.is_due(_LEARNED_SIZE_TTL_S):
            self._set_max_batch(2 * self.max_batch)
        initial_size = size = self.max_batch
        has_repeated = False
        while True:
            jobs = [
                partial(self._send_rate_limited, requests[at : at + size], self.inner.batch)
                for at in range(0, len(requests), size)
            ]
            try:
                return [result for part in await gather(jobs) for result in part]
            except RpcError as error:
                if size == 1 and len(requests) > 1:
                    self._set_max_batch(initial_size)  # the size was not the cause
                if size == 1 or len(requests) == 1 or error.refusal in NEEDS_COOLDOWN:
                    raise  # a smaller batch cannot help, as with a rate limit, quota or bad key
                if error.retry_after_s:
                    raise
                if error.refusal is not EndpointRefusal.BATCH and not has_repeated:
                    # This raises if the endpoint fails whatever the size.
                    await self._send_rate_limited(requests[:1], self.inner.batch)
                    has_repeated = True
                    continue
                size = max(1, min(size, len(requests)) // 2)
                self._set_max_batch(min(size, self.max_batch))

    def _set_max_batch(self, max_batch: int) -> None:
        self.max_batch = min(max_batch, MAX_BATCH)
        self._size_changes.start()

    async def _send_rate_limited(
        self,
        requests: Sequence[Request],
        send: Callable[[Sequence[Request]], Awaitable[list[Any]]],
    ) -> list[Any]:
        """Send requests at the learned rate, and repeat those that hit the rate limit."""
        results: list[Any] = [None] * len(requests)
        waiting, failures, max_size = list(range(len(requests))), 0, len(requests)
        while waiting:
            # Some providers refuse a whole batch that exceeds the rest of their limit.
            size = min(len(waiting), max_size)
            # Work that is less urgent than the guard's (a higher number) sends at most one second's
            # calls, to leave capacity for others.
            if current_priority() > Priority.GUARD:
                size = int(min(size, self.limiter.rate))
            sent, waiting = waiting[:size], waiting[size:]
            try:
                answers = await self._send([requests[index] for index in sent], send)
            except RpcError as error:
                if not _rate_limited(error):
                    raise
                answers = [error] * len(sent)
            for index, answer in zip(sent, answers, strict=True):
                results[index] = answer
            refused = [index for index in sent if _rate_limited(results[index])]
            self.limiter.accepted(len(sent) - len(refused))
            if refused:
                last: RpcError = results[refused[-1]]
                failures = failures + 1 if len(refused) == len(sent) else 0
                max_size = (len(sent) + 1) // 2 if failures else max_size
                self._obey(last)
                was_paced = self.limiter.rate < math.inf
                if not self.limiter.refused(failures, last.retry_after_s):
                    raise last
                is_paced = self.limiter.rate < math.inf
                if is_paced and not was_paced and not self.is_last_resort():
                    log.warning("endpoint_rate_limited", endpoint=self.name)
                waiting = refused + waiting
        return results

    async def _send(
        self,
        requests: Sequence[Request],
        send: Callable[[Sequence[Request]], Awaitable[list[Any]]],
    ) -> list[Any]:
        await self.limiter.acquire(len(requests))
        try:
            self._slots.acquire_nowait()  # `acquire` lets every other task run first
        except trio.WouldBlock:
            await self._slots.acquire()
        if self.pause.left_s:  # it began while this request waited for a connection
            self._slots.release()
            return await self._send(requests, send)
        self._since = trio.current_time() if self._since is None else self._since
        self.calls.update(method for method, _ in requests)
        timeout_s, started = request_timeout_s.get(), trio.current_time()
        try:
            with trio.move_on_after(timeout_s):
                return await send(requests)
        except (RpcError, HttpStatusError) as error:
            self._obey(error)
            raise
        finally:
            self._slots.release()
            self.timeout.record(started)
        raise endpoint_down(self.name, f"no answer within {round(timeout_s, 2)} s")

    def _obey(self, error: RpcError | HttpStatusError) -> None:
        if error.retry_after_s:
            self.pause.begin(error.retry_after_s, error.detail)


def _rate_limited(answer: Any) -> bool:
    return isinstance(answer, RpcError) and answer.refusal is EndpointRefusal.RATE


def register_call_metrics(metrics: Metrics, chains: Mapping[ChainId, Chain]) -> None:
    """Export the calls per day of each chain's busiest endpoint."""
    calls = metrics.gauge(
        "keeper_endpoint_calls_a_day",
        "Current calls a day to a chain's busiest endpoint; 0 in the first minutes.",
        ("chain",),
    )
    for chain, client in chains.items():
        calls.labels(str(chain)).set_function(partial(getattr, client, "calls_a_day"))
