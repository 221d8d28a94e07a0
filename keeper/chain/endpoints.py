"""The RPC endpoints of one chain: ranking, hedged requests, circuit breakers and quorum reads.

    first_answer  the best endpoint first; the next joins if it is late; the first good answer wins
    agree         all endpoints; `quorum` equal decoded answers win, and a different one is counted
    poll          all endpoints; once there are enough answers, the others get only a short time
    all_answers   like `poll`, but at least one answer is required
    broadcast     send to all endpoints; one acceptance is enough

Endpoints are ranked by the moving average of their response times. After several failures in a row
the circuit opens, and the endpoint is asked last for a while. If the answers contradict each other
and none has a quorum, nothing is returned.

A rate-limit, quota or key error (`provider_limits.py`) does not count toward the quorum, and the
endpoint is not marked as faulty. It gets a cooldown: its Retry-After, or an exponential backoff.
"""

import math
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, TypeVar

import structlog
import trio

from keeper.chain.batching import AdaptiveBatcher, request_timeout_s
from keeper.chain.provider_limits import RESTS, EndpointRefusal
from keeper.chain.rate_limit import Priority, current_priority
from keeper.chain.rpc import Request, Rpc, RpcError
from keeper.common.errors import ConfigError, RemoteFault
from keeper.common.reasons import Reason

log = structlog.get_logger(__name__)

T = TypeVar("T")

_LATENCY_EWMA_WEIGHT = 0.2
_OPEN_AFTER = 3
"""The failures in a row that open an endpoint's circuit."""
_OPEN_S = 5.0
_HEDGE_FACTOR = 3.0
_HEDGE_FLOOR_S = 0.05
"""A request is hedged after three times the usual latency, and never sooner than this."""
_BACKOFF_S = {EndpointRefusal.RATE: 1.0, EndpointRefusal.QUOTA: 600.0, EndpointRefusal.KEY: 600.0}
"""The first cooldown when there is no Retry-After. It doubles each time, up to the longest."""
HEAVY_S = 15.0
"""Timeout for wide log queries, receipts and proofs. Providers themselves give up after 10 s."""
_MAX_BACKOFF_S = 3600.0
"""An endpoint is used again within an hour after its plan was topped up."""
_SLOW_S = 0.5
"""A longer response time is named among the causes of slow reading."""
_PROBE_S = 30.0
"""With failover, a failing endpoint is probed this often, so that its recovery is noticed."""
_UNUSED_S = 1200.0
"""With failover, a spare endpoint is probed this often, so that its failure is noticed."""


class TooFewAnswers(RemoteFault):
    """There is no quorum, and some endpoints refused because of their own limits."""

    def __init__(self, detail: str, refusals: frozenset[EndpointRefusal]) -> None:
        super().__init__("endpoints", Reason.NO_QUORUM, detail)
        self.refusals = refusals


@dataclass(slots=True)
class EndpointHealth:
    """Measurements of one endpoint. Its cooldown ("rest") ends at `backoff_until`."""

    rpc: AdaptiveBatcher
    latency_s: float = 0.05
    failures: int = 0
    open_until: float = 0.0
    requests: int = 0
    failed: int = 0
    lies: int = 0
    last_error: str = ""
    backoff_until: float = 0.0
    backoff_reason: str = ""
    rest_for: EndpointRefusal | None = None
    backoffs: int = 0
    answered_at: float = -math.inf

    @property
    def rests_s(self) -> float:
        """Return the remaining cooldown, or 0."""
        return max(0.0, self.backoff_until - trio.current_time())

    @property
    def problem(self) -> str:
        """Return why the endpoint is unusable now, or an empty string."""
        if self.rests_s:
            return self.backoff_reason
        return self.last_error if self.failures else ""


class Endpoints:
    """The endpoints of one chain.

    Args:
        rpcs: at least one.
        quorum: equal answers needed where endpoints vote; a majority by default.
        attempt_s: the timeout of one request to one endpoint.
        failover: lower the quorum to the number of endpoints that work. Contradicting answers
            still give no result.
    """

    def __init__(
        self,
        rpcs: Sequence[Rpc],
        *,
        quorum: int | None = None,
        attempt_s: float = 2.0,
        failover: bool = False,
    ) -> None:
        if not rpcs:
            raise ConfigError("a chain needs at least one endpoint")
        self._quorum = len(rpcs) // 2 + 1 if quorum is None else quorum
        if not 1 <= self._quorum <= len(rpcs):
            raise ConfigError(f"quorum {self._quorum} is not within 1 to {len(rpcs)} endpoints")
        self.health = tuple(EndpointHealth(AdaptiveBatcher(rpc)) for rpc in rpcs)
        self.failover, self._attempt_s = failover, attempt_s

    @property
    def quorum(self) -> int:
        """Return how many equal answers are needed now."""
        if not self.failover:
            return self._quorum
        return max(1, min(self._quorum, sum(not each.problem for each in self.health)))

    def warnings(self) -> list[str]:
        """Return one sentence for each endpoint that is unusable now."""
        return [
            f"endpoint {each.rpc.name} is not usable: {problem.removeprefix(each.rpc.name + ': ')}"
            for each in self.health
            if (problem := each.problem)
        ]

    def bottlenecks(self) -> list[str]:
        """Return one clause for each endpoint that is rate limited, unusable or slow now."""
        causes = []
        for each in self.health:
            name = each.rpc.name
            if each.rpc.limiter.is_limiting or (
                each.rests_s and each.rest_for is EndpointRefusal.RATE
            ):
                causes.append(f"the provider {name} is rate-limiting")
            elif each.problem:
                causes.append(f"{name} fails: {each.problem.removeprefix(name + ': ')}")
            elif each.latency_s >= _SLOW_S:
                causes.append(f"{name} takes {each.latency_s:.1f} s to answer")
        return causes

    def wait_for_rate_limits(self) -> None:
        """Let the last usable endpoint wait out its rate limit, for callers that do not retry."""
        for each in self.health:
            each.rpc.is_last_resort = partial(self._is_last_usable, each)

    def _is_last_usable(self, endpoint: EndpointHealth) -> bool:
        others = [other for other in self.health if other is not endpoint]
        return all(other.failures or other.backoffs for other in others)

    @property
    def batch_size(self) -> int:
        """Return how many calls every endpoint takes at once, as far as that is known."""
        return min(endpoint.rpc.max_batch for endpoint in self.health)

    async def run(self) -> None:
        """Keep the endpoints' connections alive until cancelled."""
        async with trio.open_nursery() as nursery:
            for endpoint in self.health:
                nursery.start_soon(endpoint.rpc.run)
                if self.failover and len(self.health) > 1:
                    nursery.start_soon(self._probe, endpoint)

    async def _probe(self, each: EndpointHealth) -> None:
        while True:
            await trio.sleep(_PROBE_S)
            if each.failures or trio.current_time() - each.answered_at > _UNUSED_S:
                with suppress(RemoteFault):
                    await self._attempt(each, lambda rpc: rpc.call("eth_blockNumber"))

    async def aclose(self) -> None:
        """Close all connections."""
        for endpoint in self.health:
            await endpoint.rpc.aclose()

    def ranked(self) -> list[EndpointHealth]:
        """Return the endpoints, best first; those with an open circuit last."""
        now = trio.current_time()
        return sorted(
            self.health,
            key=lambda each: (max(each.open_until, now), each.latency_s * (1 + each.failures)),
        )

    async def _attempt(
        self,
        each: EndpointHealth,
        action: Callable[[Rpc], Awaitable[T]],
        attempt_s: float | None = None,
    ) -> T:
        """Ask one endpoint, and update its health."""
        urgent = each.rest_for is EndpointRefusal.RATE and current_priority() is Priority.EXECUTOR
        if each.rests_s and not urgent:
            detail = f"rests for {each.rests_s:.0f} s: {each.backoff_reason}"
            raise RemoteFault(each.rpc.name, Reason.ENDPOINT_DOWN, detail)
        started = trio.current_time()
        each.requests += 1
        token = request_timeout_s.set(attempt_s or self._attempt_s)
        try:
            answer = await action(each.rpc)
        except RpcError as error:
            each.failures = 0
            if error.refusal in RESTS:
                self._back_off(each, error)
            raise
        except RemoteFault as error:
            if error.reason is not Reason.MISSING_BLOCK:
                self.failed(each, str(error))
            raise
        finally:
            request_timeout_s.reset(token)
        each.failures = each.backoffs = 0
        each.answered_at = trio.current_time()
        each.latency_s += _LATENCY_EWMA_WEIGHT * (trio.current_time() - started - each.latency_s)
        return answer

    def failed(self, each: EndpointHealth, why: str) -> None:
        """Count a failure of an endpoint, and open its circuit after several in a row."""
        if self.failover and len(self.health) > 1 and not each.failures:
            log.warning("endpoint_failover", endpoint=each.rpc.name, error=why)
        each.failures += 1
        each.failed += 1
        each.last_error = why
        if each.failures >= _OPEN_AFTER:
            each.open_until = trio.current_time() + _OPEN_S

    def _back_off(self, each: EndpointHealth, error: RpcError) -> None:
        """Start a cooldown: the Retry-After, or an exponential backoff."""
        if error.refusal is None or each.rests_s:
            return
        pause = (
            _BACKOFF_S[error.refusal] * 2**each.backoffs if error.rest_s is None else error.rest_s
        )
        each.backoffs, each.backoff_reason = min(each.backoffs + 1, 12), error.detail
        each.rest_for = error.refusal
        each.backoff_until = trio.current_time() + min(pause, _MAX_BACKOFF_S)

    def mark_dishonest(self, each: EndpointHealth, why: str) -> None:
        """Count an endpoint whose answer was disproven or outvoted, and ask it last."""
        each.lies += 1
        each.last_error = why
        each.open_until = trio.current_time() + _OPEN_S

    async def first_answer(
        self, action: Callable[[Rpc], Awaitable[T]], attempt_s: float | None = None
    ) -> T:
        """Return the first good answer; the next endpoint joins when one fails or is late.

        Safe where the answer proves itself (a header by its hash, a state proof) or is a hint.

        Args:
            action: what to ask.
            attempt_s: how long one endpoint may take, where that is more than usual.

        Raises:
            RemoteFault: all failed; the fault is the last one, an execution that reverted first.
        """
        answers: list[T] = []
        faults: list[RemoteFault] = []
        progress = trio.Event()

        async def one(each: EndpointHealth, scope: trio.CancelScope) -> None:
            nonlocal progress
            try:
                answers.append(await self._attempt(each, action, attempt_s))
                scope.cancel()
            except RemoteFault as fault:
                faults.append(fault)
                progress.set()
                progress = trio.Event()
                if fault.reason is Reason.REVERTED:
                    scope.cancel()

        if len(self.health) == 1:  # a nursery would be most of the CPU time of a call
            return await self._attempt(self.health[0], action, attempt_s)
        async with trio.open_nursery() as nursery:
            for each in self.ranked():
                failed_before, late = progress, max(_HEDGE_FLOOR_S, _HEDGE_FACTOR * each.latency_s)
                nursery.start_soon(one, each, nursery.cancel_scope)
                with trio.move_on_after(late):
                    await failed_before.wait()
        if answers:
            return answers[0]
        raise next((f for f in faults if f.reason is Reason.REVERTED), faults[-1])

    async def agree(
        self,
        action: Callable[[Rpc], Awaitable[T]],
        merge: Callable[[T, T], T] = lambda first, _: first,
        attempt_s: float | None = None,
    ) -> T:
        """Return the answer that a quorum of endpoints gives.

        An error about the request counts as an answer by its reason: a quorum of "reverted" is a
        revert. One about the endpoint's own limits does not count.

        Args:
            action: what to ask.
            merge: makes one of two equal answers that may differ in what `==` leaves out.
            attempt_s: how long one endpoint may take, where that is more than usual.

        Raises:
            RemoteFault: NO_QUORUM, or the fault a quorum agreed on; `TooFewAnswers` where limits of
                endpoints stand in the way.
        """
        votes: dict[Any, list[EndpointHealth]] = {}
        values: dict[Any, T] = {}
        errors: dict[Any, RpcError] = {}
        faults: list[RemoteFault] = []
        won: list[Any] = []
        refusals: set[EndpointRefusal] = set()

        async def one(each: EndpointHealth, scope: trio.CancelScope) -> None:
            await vote(each)
            needed = self.quorum  # with failover, this endpoint's failure may have lowered it
            if len(votes) > 1:
                needed = self._quorum
            won.extend(key for key, voters in votes.items() if len(voters) >= needed)
            if won:
                scope.cancel()

        async def vote(each: EndpointHealth) -> None:
            key: Any
            try:
                key = value = await self._attempt(each, action, attempt_s)
                values[key] = merge(values[key], value) if key in values else value
            except RpcError as error:
                if error.refusal is not None:
                    refusals.add(error.refusal)
                    faults.append(error)
                    return
                key = error.reason, error.code
                errors.setdefault(key, error)
            except RemoteFault as fault:
                if each.rests_s and each.rest_for is not None:
                    refusals.add(each.rest_for)
                faults.append(fault)
                return
            votes.setdefault(key, []).append(each)

        asked = self.ranked()
        if len(asked) == 1:
            await one(asked[0], trio.CancelScope())
        else:
            async with trio.open_nursery() as nursery:
                for each in asked:
                    nursery.start_soon(one, each, nursery.cancel_scope)
        if not won and self.failover and len(votes) == 1:  # the others lag or lack that state
            won.extend(votes)
        if not won:
            seen = [f"{len(voters)}×{_short(key)}" for key, voters in votes.items()]
            detail = f"need {self._quorum}: {', '.join(seen + [str(fault) for fault in faults])}"
            if refusals:
                raise TooFewAnswers(detail, frozenset(refusals))
            raise RemoteFault("endpoints", Reason.NO_QUORUM, detail)
        for key, voters in votes.items():
            for each in voters if key != won[0] else ():
                self.mark_dishonest(each, f"outvoted: said {_short(key)}")
        if won[0] in errors:
            raise errors[won[0]]
        return values[won[0]]

    async def poll(
        self,
        action: Callable[[Rpc], Awaitable[T]],
        enough: int | None = None,
        *,
        skip_open: bool = True,
    ) -> list[tuple[EndpointHealth, T]]:
        """Return the answers of all endpoints, or `enough` of them and any that follow soon.

        Args:
            action: what to ask.
            enough: answers after which the others get only the delay of a hedged request.
            skip_open: endpoints whose circuit is open are not waited for even so long.
        """
        answers: list[tuple[EndpointHealth, T]] = []
        now = trio.current_time()
        waited = {
            id(endpoint) for endpoint in self.health if endpoint.open_until <= now or not skip_open
        }
        needed = len(self.health) if enough is None else enough
        full, all_in = trio.Event(), trio.Event()

        async def one(each: EndpointHealth) -> None:
            try:
                answers.append((each, await self._attempt(each, action)))
            except RemoteFault as fault:
                each.last_error = str(fault)
            waited.discard(id(each))
            if len(answers) >= (min(needed, self.quorum) if self.failover and enough else needed):
                full.set()
                if not waited:
                    all_in.set()

        async def hurry(scope: trio.CancelScope) -> None:
            await full.wait()
            slowest = max(each.latency_s for each, _ in answers)
            with trio.move_on_after(max(_HEDGE_FLOOR_S, _HEDGE_FACTOR * slowest)):
                await all_in.wait()
            scope.cancel()

        if len(self.health) == 1:
            await one(self.health[0])
            return answers
        async with trio.open_nursery() as hurried:
            hurried.start_soon(hurry, hurried.cancel_scope)
            async with trio.open_nursery() as asked:
                for each in self.health:
                    asked.start_soon(one, each)
            hurried.cancel_scope.cancel()
        for each in self.health:
            if id(each) not in waited:
                continue
            if self.failover and not each.failures:
                each.answered_at = -math.inf  # slow is not unusable; the next probe decides
            else:
                self.failed(each, "answers later than the others")
        return answers

    async def all_answers(
        self, action: Callable[[Rpc], Awaitable[T]], enough: int | None = None
    ) -> list[tuple[EndpointHealth, T]]:
        """Return the result of `poll`, which must not be empty.

        Raises:
            RemoteFault: no endpoint answers.
        """
        answers = await self.poll(action, enough)
        if not answers:
            raise RemoteFault(
                "endpoints", Reason.ENDPOINT_DOWN, f"no endpoint answers: {self.last_errors}"
            )
        return answers

    @property
    def last_errors(self) -> str:
        """The last error of each endpoint."""
        return "; ".join(each.last_error for each in self.health if each.last_error)

    async def broadcast(self, method: str, params: Sequence[Any]) -> list[Any]:
        """Send a call to every endpoint; return each one's result or fault.

        After the first acceptance, the others get the same short time as in `poll`. The request has
        reached them by then, and only their answers are missing.
        """
        faults: list[RemoteFault] = []

        async def one(rpc: Rpc) -> Any:
            try:
                return await rpc.call(method, params)
            except RemoteFault as fault:
                faults.append(fault)
                raise

        answers = await self.poll(one, enough=1, skip_open=False)
        return [answer for _, answer in answers] + faults

    async def call(self, method: str, params: Sequence[Any] = ()) -> Any:
        """Return the first good raw result: for hints, tools and plug-ins."""
        return await self.first_answer(lambda rpc: rpc.call(method, params))

    async def batch(self, requests: Sequence[Request]) -> list[Any]:
        """Return the first good batch."""
        return await self.first_answer(lambda rpc: rpc.batch(requests))


def _short(key: Any) -> str:
    text = repr(key)
    return text if len(text) <= 60 else text[:57] + "..."
