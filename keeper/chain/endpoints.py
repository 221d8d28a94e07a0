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
A backoff only ranks endpoints: one that a read cannot do without is probed every few seconds. Only
a Retry-After stops all requests.
"""

import math
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from statistics import median_low
from typing import Any

import structlog
import trio

from keeper.chain.batching import AdaptiveBatcher, request_timeout_s
from keeper.chain.identity import IdentifiedEndpoint
from keeper.chain.provider_limits import NEEDS_COOLDOWN, EndpointRefusal
from keeper.chain.rate_limit import Priority, current_priority
from keeper.chain.rpc import LONGEST_PAUSE_S, Request, Rpc, RpcError, malformed
from keeper.common.errors import ConfigError, Failure, RemoteFault
from keeper.common.reasons import Reason
from keeper.common.schedule import URGENT, Backoff
from keeper.common.units import ChainId

log = structlog.get_logger(__name__)


_LATENCY_EWMA_WEIGHT = 0.2
_QUORUM_LATENCY_SAMPLES = 3
"""The fewest whose median ignores one slow request."""
_CIRCUIT_OPEN_FAILURES = 3
"""The failures in a row that open an endpoint's circuit."""
_CIRCUIT_OPEN_S = 5.0
_HEDGE_FACTOR = 3.0
_HEDGE_FLOOR_S = 0.05
"""A request is hedged after three times the usual latency, and never sooner than this."""
_COOLDOWNS = {
    EndpointRefusal.RATE: Backoff(1, LONGEST_PAUSE_S),
    EndpointRefusal.QUOTA: Backoff(600, LONGEST_PAUSE_S),
    EndpointRefusal.KEY: Backoff(600, LONGEST_PAUSE_S),
}
"""The cooldowns when there is no Retry-After. A needed endpoint is probed by `URGENT` meanwhile."""
HEAVY_TIMEOUT_S = 15.0
"""Timeout for wide log queries, receipts and proofs. Providers themselves give up after 10 s."""
_SLOW_RESPONSE_S = 0.5
"""A longer response time is named among the causes of slow reading."""
_PROBE_INTERVAL_S = 30.0
"""With failover, a failing endpoint is probed this often, so that its recovery is noticed."""
_SPARE_PROBE_INTERVAL_S = 1200.0
"""With failover, a spare endpoint is probed this often, so that its failure is noticed."""
_UNEVEN_REPEATS = 7
"""If half of an endpoint's nodes lag, one request in 256 then still reaches only those. That must
be rare, because a job of ten reads starts again if one of them fails."""


class TooFewAnswers(RemoteFault):
    """There is no quorum, and some endpoints refused because of their own limits."""

    def __init__(self, detail: str, refusals: frozenset[EndpointRefusal]) -> None:
        super().__init__("endpoints", Reason.NO_QUORUM, detail)
        self.refusals = refusals


def was_refused(outcome: object, refusal: EndpointRefusal) -> bool:
    """Return whether an outcome is a fault to which an endpoint's refusal of this kind has led."""
    if isinstance(outcome, TooFewAnswers):
        return refusal in outcome.refusals
    return isinstance(outcome, RpcError) and outcome.refusal is refusal


def lacks_state(fault: RemoteFault) -> bool:
    """Return whether a read has failed because a node lacks its block, or has pruned that state."""
    return fault.reason is Reason.MISSING_BLOCK or was_refused(fault, EndpointRefusal.PRUNED)


@dataclass(slots=True)
class EndpointHealth:
    """One endpoint (`rpc`) with its measurements. Times are on trio's clock.

    `failures` and `backoffs` count consecutive faults and cooldowns, `failed` all faults, and
    `lies` disproven or outvoted answers. The circuit is open until `open_until`, and the cooldown
    ends at `backoff_until`. During a cooldown, a needed endpoint is asked again from `probe_at`,
    unless it has asked for a pause. `lag_s` is how far its newest block is behind another's.
    """

    rpc: AdaptiveBatcher
    latency_s: float = 0.05
    failures: int = 0
    open_until: float = 0.0
    requests: int = 0
    failed: int = 0
    lies: int = 0
    last_error: str = ""
    backoff_until: float = 0.0
    probe_at: float = 0.0
    refused_at: float = -math.inf
    backoff_reason: str = ""
    cooldown_cause: EndpointRefusal | None = None
    backoffs: int = 0
    answered_at: float = -math.inf
    lag_s: int = 0
    has_erred: bool = False
    """Whether its last answer was an error other than a revert."""

    @property
    def cooldown_s(self) -> float:
        """Return the remaining cooldown, or 0."""
        return max(0.0, self.backoff_until - trio.current_time())

    @property
    def problem(self) -> str:
        """Return why the endpoint is unusable now, or an empty string."""
        if self.backoffs:  # also after the cooldown, until it has answered
            return self.backoff_reason
        if self.lag_s and not self.failures:
            return f"its newest block is {self.lag_s} s behind another endpoint"
        return self.last_error if self.failures else ""


class Endpoints:
    """The endpoints of one chain.

    Args:
        rpcs: at least one.
        quorum: equal answers needed where endpoints vote; a majority by default.
        attempt_s: the timeout of one request to one endpoint. It grows while the endpoint is slow.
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
        self.newest_block = 0
        """The number of the head that was read last. An endpoint that has it no longer lags."""
        self.is_behind = False
        """Whether that head was old. Every endpoint is then needed, and none has caught up."""
        self.uneven_until = -math.inf
        """Until then, the only endpoint is taken to answer from nodes at different heights."""
        self._quorum_latencies = deque[float](maxlen=_QUORUM_LATENCY_SAMPLES)

    @property
    def quorum_latency_s(self) -> float:
        """Return the median time for which the latest polls waited for a quorum, or 0."""
        return median_low(self._quorum_latencies or [0.0])

    @property
    def repeats(self) -> int:
        """Return how often to repeat a request that a lagging node may have answered."""
        return _UNEVEN_REPEATS if trio.current_time() < self.uneven_until else 0

    @property
    def quorum(self) -> int:
        """Return how many equal answers are needed now."""
        if not self.failover:
            return self._quorum
        return max(1, min(self._quorum, sum(not endpoint.problem for endpoint in self.health)))

    def warnings(self) -> list[str]:
        """Return one sentence for each endpoint that is unusable now."""
        return [
            f"endpoint {endpoint.rpc.name} is not usable: "
            f"{problem.removeprefix(endpoint.rpc.name + ': ')}"
            for endpoint in self.health
            if (problem := endpoint.problem)
        ]

    def bottlenecks(self) -> list[str]:
        """Return one clause for each endpoint that is rate limited, unusable or slow now."""
        causes = []
        for endpoint in self.health:
            name = endpoint.rpc.name
            if endpoint.rpc.limiter.is_limiting or (
                endpoint.cooldown_s and endpoint.cooldown_cause is EndpointRefusal.RATE
            ):
                causes.append(f"the provider {name} is rate-limiting")
            elif endpoint.problem:
                causes.append(f"{name} fails: {endpoint.problem.removeprefix(name + ': ')}")
            elif endpoint.latency_s >= _SLOW_RESPONSE_S:
                causes.append(f"{name} takes {endpoint.latency_s:.1f} s to answer")
        return causes

    @property
    def are_unusably_slow(self) -> bool:
        """Return whether a rate limit has left no endpoint with more than a few calls a second."""
        return all(endpoint.rpc.limiter.is_unusably_slow for endpoint in self.health)

    def require_chain(self, chain: ChainId) -> None:
        """Let no endpoint get a request before it has said that it serves this chain."""
        for endpoint in self.health:
            endpoint.rpc.inner = IdentifiedEndpoint(endpoint.rpc.inner, chain)

    def wait_for_rate_limits(self) -> None:
        """Let the last usable endpoint wait out its rate limit, for callers that do not retry."""
        for endpoint in self.health:
            endpoint.rpc.is_last_resort = partial(self._is_last_usable, endpoint)

    def _is_last_usable(self, endpoint: EndpointHealth) -> bool:
        others = [other for other in self.health if other is not endpoint]
        return all(other.failures or other.backoffs for other in others)

    @property
    def batch_size(self) -> int:
        """Return the largest batch that every endpoint accepts, as far as that is known."""
        return min(endpoint.rpc.max_batch for endpoint in self.health)

    async def run(self) -> None:
        """Keep the endpoints' connections alive until cancelled."""
        async with trio.open_nursery() as nursery:
            for endpoint in self.health:
                nursery.start_soon(endpoint.rpc.run)
                if self.failover and len(self.health) > 1:
                    nursery.start_soon(self._probe, endpoint)

    async def _probe(self, endpoint: EndpointHealth) -> None:
        while True:
            await trio.sleep(_PROBE_INTERVAL_S)
            if (
                endpoint.problem
                or trio.current_time() - endpoint.answered_at > _SPARE_PROBE_INTERVAL_S
            ):
                newest = self.newest_block
                with suppress(RemoteFault, TypeError, ValueError):
                    number = await self._attempt(endpoint, lambda rpc: rpc.call("eth_blockNumber"))
                    if int(number, 16) >= newest and not self.is_behind:
                        endpoint.lag_s = 0

    async def aclose(self) -> None:
        """Close all connections."""
        for endpoint in self.health:
            await endpoint.rpc.aclose()

    def ranked(self) -> list[EndpointHealth]:
        """Return the endpoints, best first; those that lag or have an open circuit last."""
        now = trio.current_time()
        return sorted(
            self.health,
            key=lambda endpoint: (
                bool(endpoint.lag_s),
                bool(endpoint.cooldown_s),
                max(endpoint.open_until, now),
                endpoint.latency_s * (1 + endpoint.failures),
            ),
        )

    async def _attempt[T](
        self,
        endpoint: EndpointHealth,
        action: Callable[[Rpc], Awaitable[T]],
        attempt_s: float | None = None,
    ) -> T:
        """Ask one endpoint, and again if another of its nodes may have a missing block."""
        for _ in range(self.repeats):
            try:
                return await self._attempt_once(endpoint, action, attempt_s)
            except RpcError as error:
                if error.refusal is not EndpointRefusal.NO_BLOCK:
                    raise
        return await self._attempt_once(endpoint, action, attempt_s)

    async def _attempt_once[T](
        self,
        endpoint: EndpointHealth,
        action: Callable[[Rpc], Awaitable[T]],
        attempt_s: float | None,
    ) -> T:
        """Ask one endpoint, and update its health."""
        if endpoint.cooldown_s:
            self._admit_during_cooldown(endpoint)
        started = trio.current_time()
        endpoint.requests += 1
        timeout_s = attempt_s or self._attempt_s
        if not endpoint.failures or self._is_needed(endpoint):  # a silent spare gets no more time
            timeout_s = endpoint.rpc.timeout.seconds(timeout_s)
        token = request_timeout_s.set(timeout_s)
        try:
            answer = await action(endpoint.rpc)
        except RpcError as error:
            endpoint.failures, endpoint.has_erred = 0, error.reason is not Reason.REVERTED
            if error.refusal in NEEDS_COOLDOWN or error.retry_after_s:
                self._back_off(endpoint, error, error.refusal, started)
            else:
                self._end_cooldown(endpoint, started)
            raise
        except RemoteFault as error:
            is_waiting = error.failure is Failure.PAUSED and error.retry_after_s
            if error.reason is not Reason.MISSING_BLOCK and not is_waiting:
                self.record_failure(endpoint, str(error))
            if error.retry_after_s:
                self._back_off(endpoint, error, None, started)
            raise
        finally:
            request_timeout_s.reset(token)
        endpoint.failures, endpoint.has_erred = 0, False
        self._end_cooldown(endpoint, started)
        endpoint.answered_at = trio.current_time()
        endpoint.latency_s += _LATENCY_EWMA_WEIGHT * (
            trio.current_time() - started - endpoint.latency_s
        )
        return answer

    def record_failure(self, endpoint: EndpointHealth, reason: str) -> None:
        """Count a failure of an endpoint, and open its circuit after several in a row."""
        if self.failover and len(self.health) > 1 and not endpoint.failures:
            log.warning("endpoint_failover", endpoint=endpoint.rpc.name, error=reason)
        endpoint.failures += 1
        endpoint.failed += 1
        endpoint.last_error = reason
        if endpoint.failures >= _CIRCUIT_OPEN_FAILURES:
            endpoint.open_until = trio.current_time() + _CIRCUIT_OPEN_S

    def record_lag(self, endpoint: EndpointHealth, lag_s: int) -> None:
        """Record how far an endpoint is behind another one; 0 if it is not."""
        if lag_s and not endpoint.lag_s:
            endpoint.failed += 1
            log.warning("endpoint_failover", endpoint=endpoint.rpc.name, error=f"lags {lag_s} s")
        endpoint.lag_s = lag_s

    def _is_needed(self, endpoint: EndpointHealth) -> bool:
        others = [other for other in self.health if other is not endpoint]
        usable = sum(not (other.problem or other.has_erred) for other in others)
        return self.is_behind or usable < (1 if self.failover else self._quorum)

    def _admit_during_cooldown(self, endpoint: EndpointHealth) -> None:
        """Let a request through as a probe, or raise the cause of the cooldown."""
        now = trio.current_time()
        cannot_wait = (
            endpoint.cooldown_cause is EndpointRefusal.RATE
            and current_priority() is Priority.EXECUTOR
        )
        next_at = endpoint.backoff_until
        if self._is_needed(endpoint) or cannot_wait:
            due_at = now if cannot_wait else endpoint.probe_at
            next_at = min(next_at, max(endpoint.rpc.pause.end, due_at))
        if now < next_at:
            detail = f"in cooldown for {next_at - now:.0f} s: {endpoint.backoff_reason}"
            raise RemoteFault(
                endpoint.rpc.name, Reason.ENDPOINT_DOWN, detail,
                failure=Failure.PAUSED, retry_after_s=endpoint.rpc.pause.left_s or None,
            )  # fmt: skip
        endpoint.probe_at = now + URGENT.max_s

    @staticmethod
    def _back_off(
        endpoint: EndpointHealth,
        error: RemoteFault,
        cause: EndpointRefusal | None,
        started: float,
    ) -> None:
        """Start a cooldown: the Retry-After, or an exponential backoff."""
        now, paused_until = trio.current_time(), endpoint.rpc.pause.end
        if error.retry_after_s is not None:
            endpoint.backoff_until = max(paused_until, now)
        if started < endpoint.refused_at:
            return  # requests that were in flight together count as one refusal
        endpoint.backoffs, endpoint.backoff_reason = endpoint.backoffs + 1, error.detail
        if error.retry_after_s is None and cause is not None:
            pause_s = _COOLDOWNS[cause].pause_s(endpoint.backoffs)
            endpoint.backoff_until = max(paused_until, now + pause_s)
        endpoint.probe_at = now + URGENT.pause_s(endpoint.backoffs)
        endpoint.cooldown_cause, endpoint.refused_at = cause, now

    @staticmethod
    def _end_cooldown(endpoint: EndpointHealth, started: float) -> None:
        """End a cooldown if a request that began after the last refusal was answered."""
        if started >= endpoint.refused_at:
            endpoint.backoffs = 0
            endpoint.backoff_until = min(endpoint.backoff_until, endpoint.rpc.pause.end)

    def mark_dishonest(self, endpoint: EndpointHealth, reason: str) -> None:
        """Count an endpoint whose answer was disproven or outvoted, and ask it last."""
        endpoint.lies += 1
        endpoint.last_error = reason
        endpoint.open_until = trio.current_time() + _CIRCUIT_OPEN_S

    async def first_answer[T](
        self, action: Callable[[Rpc], Awaitable[T]], attempt_s: float | None = None
    ) -> T:
        """Return the first good answer; the next endpoint is also asked if one fails or is late.

        Use this only for answers that are verifiable (a header by its hash, a state proof) or are
        hints.

        Args:
            action: the request to make on an endpoint.
            attempt_s: the timeout per endpoint, if it differs from the default.

        Raises:
            RemoteFault: all endpoints failed. This is a revert if there was one, else the last
                fault.
        """
        answers: list[T] = []
        faults: list[RemoteFault] = []
        next_failure = trio.Event()

        async def ask(endpoint: EndpointHealth, scope: trio.CancelScope) -> None:
            nonlocal next_failure
            try:
                answers.append(await self._attempt(endpoint, action, attempt_s))
                scope.cancel()
            except RemoteFault as fault:
                faults.append(fault)
                next_failure.set()
                next_failure = trio.Event()
                if fault.reason is Reason.REVERTED:
                    scope.cancel()

        if len(self.health) == 1:  # a nursery would be most of the CPU time of a call
            return await self._attempt(self.health[0], action, attempt_s)
        async with trio.open_nursery() as nursery:
            for endpoint in self.ranked():
                failed_before = next_failure
                hedge_delay_s = max(_HEDGE_FLOOR_S, _HEDGE_FACTOR * endpoint.latency_s)
                nursery.start_soon(ask, endpoint, nursery.cancel_scope)
                with trio.move_on_after(hedge_delay_s):
                    await failed_before.wait()
        if answers:
            return answers[0]
        raise next((f for f in faults if f.reason is Reason.REVERTED), faults[-1])

    async def agree[T](
        self,
        action: Callable[[Rpc], Awaitable[T]],
        merge: Callable[[T, T], T] = lambda first, _: first,
        attempt_s: float | None = None,
    ) -> T:
        """Return the answer that a quorum of endpoints gives.

        An error about the request counts as a vote for its reason, so a quorum of "reverted" is a
        revert. An error about the endpoint's own limits is not a vote. With failover, any other
        error but a revert decides only if there is no vote, and endpoints that lag are left out.

        Args:
            action: the request to make on an endpoint.
            merge: combines two equal answers, which may differ in fields that `==` ignores.
            attempt_s: the timeout per endpoint, if it differs from the default.

        Raises:
            RemoteFault: NO_QUORUM, or the fault that a quorum agreed on. It is `TooFewAnswers` if
                endpoints refused because of their limits.
        """
        votes: dict[Any, list[EndpointHealth]] = {}
        values: dict[Any, T] = {}
        errors: dict[Any, RpcError] = {}
        faults: list[RemoteFault] = []
        unexplained: list[RpcError] = []
        winners: list[Any] = []
        refusals: set[EndpointRefusal] = set()

        async def ask(endpoint: EndpointHealth, scope: trio.CancelScope) -> None:
            await vote(endpoint)
            needed = self.quorum  # with failover, this endpoint's failure may have lowered it
            if len(votes) > 1:
                needed = self._quorum
            winners.extend(key for key, voters in votes.items() if len(voters) >= needed)
            if winners and any(other.backoffs for other in ranked):
                # The first answer after a cooldown shows whether the endpoint asks for another.
                scope.deadline = min(scope.deadline, trio.current_time() + _HEDGE_FLOOR_S)
            elif winners:
                scope.cancel()

        async def vote(endpoint: EndpointHealth) -> None:
            key: Any
            try:
                key = value = await self._attempt(endpoint, action, attempt_s)
                values[key] = merge(values[key], value) if key in values else value
            except RpcError as error:
                if error.refusal is not None:
                    refusals.add(error.refusal)
                    faults.append(error)
                    return
                if self.failover and error.reason is not Reason.REVERTED:
                    unexplained.append(error)
                    return
                key = error.reason, error.code
                errors.setdefault(key, error)
            except RemoteFault as fault:
                if endpoint.cooldown_s and endpoint.cooldown_cause is not None:
                    refusals.add(endpoint.cooldown_cause)
                faults.append(fault)
                return
            if not (winners and self.failover):  # a single answer must not outvote a late one
                votes.setdefault(key, []).append(endpoint)

        ranked = self.ranked()
        if self.failover and not all(endpoint.problem for endpoint in ranked):
            ranked = [endpoint for endpoint in ranked if not endpoint.lag_s]
        if len(ranked) == 1:
            await ask(ranked[0], trio.CancelScope())
        else:
            async with trio.open_nursery() as nursery:
                for endpoint in ranked:
                    nursery.start_soon(ask, endpoint, nursery.cancel_scope)
        if not winners and self.failover and len(votes) == 1:  # the others lag or lack that state
            winners.extend(votes)
        if unexplained and not votes:
            raise unexplained[0]
        if not winners:
            seen = [f"{len(voters)}×{_short_repr(key)}" for key, voters in votes.items()]
            detail = f"need {self._quorum}: {', '.join(seen + [str(fault) for fault in faults])}"
            if refusals:
                raise TooFewAnswers(detail, frozenset(refusals))
            raise RemoteFault("endpoints", Reason.NO_QUORUM, detail)
        for key, voters in votes.items():
            for endpoint in voters if key != winners[0] else ():
                self.mark_dishonest(endpoint, f"outvoted: returned {_short_repr(key)}")
        if winners[0] in errors:
            raise errors[winners[0]]
        return values[winners[0]]

    async def poll[T](
        self,
        action: Callable[[Rpc], Awaitable[T]],
        enough: int | None = None,
        *,
        skip_open: bool = True,
        is_timed: bool = True,
    ) -> list[tuple[EndpointHealth, T]]:
        """Return the answers of all endpoints, or `enough` of them and any that follow soon.

        Args:
            action: the request to make on an endpoint.
            enough: after this many answers, the other endpoints get only the hedging delay.
            skip_open: do not wait even that long for endpoints whose circuit is open.
            is_timed: False if the action may need no request, and so shows no latency.
        """
        answers: list[tuple[EndpointHealth, T]] = []
        now = trio.current_time()
        pending = {
            id(endpoint) for endpoint in self.health if endpoint.open_until <= now or not skip_open
        }
        needed = len(self.health) if enough is None else enough
        has_enough, all_answered = trio.Event(), trio.Event()

        async def ask(endpoint: EndpointHealth) -> None:
            try:
                answers.append((endpoint, await self._attempt(endpoint, action)))
            except RemoteFault as fault:
                endpoint.last_error = f"{fault.culprit}: {fault.detail or fault.reason.value}"
            pending.discard(id(endpoint))
            current = sum(not answered.lag_s for answered, _ in answers)
            if current >= (min(needed, self.quorum) if self.failover and enough else needed):
                if is_timed and enough == self.quorum and not has_enough.is_set():
                    self._quorum_latencies.append(trio.current_time() - now)
                has_enough.set()
                if not pending:
                    all_answered.set()

        async def cancel_stragglers(scope: trio.CancelScope) -> None:
            await has_enough.wait()
            slowest = max(endpoint.latency_s for endpoint, _ in answers)
            with trio.move_on_after(max(_HEDGE_FLOOR_S, _HEDGE_FACTOR * slowest)):
                await all_answered.wait()
            scope.cancel()

        if len(self.health) == 1:
            await ask(self.health[0])
            return answers
        async with trio.open_nursery() as outer:
            outer.start_soon(cancel_stragglers, outer.cancel_scope)
            async with trio.open_nursery() as requests:
                for endpoint in self.health:
                    requests.start_soon(ask, endpoint)
            outer.cancel_scope.cancel()
        if is_timed and enough == self.quorum and not has_enough.is_set():
            self._quorum_latencies.append(trio.current_time() - now)
        for endpoint in self.health:
            if id(endpoint) not in pending:
                continue
            if self.failover and not endpoint.failures:
                # A slow endpoint does not count as failed; the next probe decides.
                endpoint.answered_at = -math.inf
            else:
                self.record_failure(endpoint, "answers later than the others")
        return answers

    async def all_answers[T](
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
        return "; ".join(endpoint.last_error for endpoint in self.health if endpoint.last_error)

    async def broadcast(self, method: str, params: Sequence[Any]) -> list[Any]:
        """Send a call to every endpoint; return each one's result or fault.

        After the first acceptance, the others get the same short time as in `poll`. The request has
        reached them by then, and only their answers are missing.
        """
        faults: list[RemoteFault] = []

        async def ask(rpc: Rpc) -> Any:
            try:
                return await rpc.call(method, params)
            except RemoteFault as fault:
                faults.append(fault)
                raise

        answers = await self.poll(ask, enough=1, skip_open=False)
        return [answer for _, answer in answers] + faults

    async def call(self, method: str, params: Sequence[Any] = ()) -> Any:
        """Return the first good raw result: for hints, tools and plug-ins."""

        async def ask(rpc: Rpc) -> Any:
            result = await rpc.call(method, params)
            if method in ("eth_call", "eth_getCode") and not isinstance(result, str):
                raise malformed(rpc.name, f"no result of {method}")
            return result

        return await self.first_answer(ask)

    async def batch(self, requests: Sequence[Request]) -> list[Any]:
        """Return the first good batch."""
        return await self.first_answer(lambda rpc: rpc.batch(requests))


def _short_repr(key: Any) -> str:
    text = repr(key)
    return text if len(text) <= 60 else text[:57] + "..."
