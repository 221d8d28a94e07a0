"""Track the newest block that any request has seen and its age, without making requests for it.

A keeper that does not follow headers derives a chain's status from this. When a reading is stale or
no longer advances, all endpoints are compared, and those that lag are asked last. A standalone
keeper with one endpoint has nothing to compare, so it repeats a request whose block has gone back.
"""

import math
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from typing import Protocol

import trio

from keeper.chain.endpoints import EndpointHealth, Endpoints
from keeper.chain.head_age import STALE_S, HeadAge, HeadClock
from keeper.chain.port import Header
from keeper.chain.reads import ReadResults
from keeper.chain.rpc import Rpc
from keeper.common.chains.facts import FACTS
from keeper.common.errors import RemoteFault
from keeper.common.schedule import Backoff, Schedule
from keeper.common.timing.clock import CLOCK, NEVER

LAG_S = 12
"""An endpoint lags if its block is older than another's by more than one block of Ethereum."""
_FAST_LAG_S = 6
"""The same on a built-in chain with faster blocks, so that reads move before they are stale."""
_COMPARE_S = 5.0
"""While the newest block is older than usual at every endpoint, they are compared this often."""
_UNEVEN_S = 30.0
"""How long an endpoint's nodes count as being at different heights after an answer has shown it."""


class Fetch(Protocol):
    """An aggregated read."""

    async def __call__(self, rpc: Rpc, at: int | None = None) -> ReadResults:
        """Read one endpoint at a block number, or at its latest block."""


class LatestBlock:
    """The newest block seen on one chain. Times other than `timestamp` are trio times."""

    def __init__(self, chain: int, endpoints: Endpoints) -> None:
        self._endpoints, self._clock = endpoints, HeadClock(chain)
        facts = FACTS.get(chain)
        self._max_lag_s = max(_FAST_LAG_S, facts.block_s) if facts else LAG_S
        self._usual_age_s = (facts.block_s if facts else 0) + self._max_lag_s + 1
        self.age = HeadAge()
        """The age of the newest block when it was last seen."""
        self.number: int | None = None
        self.timestamp = 0
        self.avoids_older = False
        """Whether a reading that precedes a known block is repeated at that block. A command acts
        on a single reading, and a cached one may lack a transaction that the command has seen."""
        self.mined = 0
        """The newest block of the receipts since the last reading."""
        self.reads = Schedule(Backoff(1, 5, share=1 / 8))
        """The requests for the newest block, whoever has made them."""
        self.advanced_at, self._comparisons = NEVER, Schedule()

    @property
    def unchanged_s(self) -> float:
        """For how long the answers have shown the same block."""
        return CLOCK.age_s(self.advanced_at) - self.reads.age_s if self.number is not None else 0

    def observe(self, number: int, timestamp: int) -> None:
        """Record a block that an endpoint reported as its newest."""
        self.reads.succeed()
        self.age = self._clock.observe(number, timestamp, now := CLOCK.now(), CLOCK.unix())
        self._endpoints.newest_block = number
        self._endpoints.is_behind = self.age.seconds > self._usual_age_s
        if number != self.number:
            self.number, self.timestamp, self.advanced_at = number, timestamp, now

    @contextmanager
    def recording_failures(self) -> Iterator[None]:
        """Record a failure of the request that is made inside this context."""
        try:
            yield
        except RemoteFault as fault:
            self.reads.fail(str(fault))
            raise

    async def newest[T](
        self,
        request: Callable[[], Awaitable[T]],
        timestamp_of: Callable[[T], int],
        recent: T | None = None,
    ) -> T:
        """Make a request at the latest block, and repeat it if that block has gone back.

        A load balancer can pass the next request to a node that does not lag. Once it is known to
        have such nodes, `recent`, an earlier answer, saves that request unless it is old too.
        """
        endpoints, known = self._endpoints, self.timestamp

        def is_current(answer: T) -> bool:
            return not self._lag_s(timestamp_of(answer), known)

        first = await request()
        if is_current(first) or not endpoints.failover or len(endpoints.health) > 1:
            return first
        if endpoints.repeats and recent is not None and is_current(recent):
            return recent
        with suppress(RemoteFault):
            for _ in range(endpoints.repeats or 1):
                if is_current(answer := await request()):
                    endpoints.uneven_until = trio.current_time() + _UNEVEN_S
                    return answer
        endpoints.uneven_until = -math.inf
        return first

    def learn_uneven(self, missed: int) -> bool:
        """Note that the endpoint has denied a block and then shown it; return if a repeat helps."""
        endpoints = self._endpoints
        is_alone = endpoints.failover and len(endpoints.health) == 1
        if not is_alone or endpoints.repeats or missed != self.number:
            return False
        endpoints.uneven_until = trio.current_time() + _UNEVEN_S
        return True

    async def read(self, fetch: Fetch, timeout_s: float) -> ReadResults:
        """Run `fetch` on the best endpoint, and on all if its block is old or does not advance."""
        known, self.mined = max(self.number or 0, self.mined), 0
        with self.recording_failures():
            request = partial(self._endpoints.first_answer, fetch, timeout_s)
            reading = await self.newest(request, lambda answer: answer.timestamp)
        if self.avoids_older and reading.number < known:
            with suppress(RemoteFault):
                reading = await self._endpoints.first_answer(partial(fetch, at=known), timeout_s)
        fell_back = reading.timestamp < self.timestamp - STALE_S
        self.observe(reading.number, reading.timestamp)
        is_old = self._endpoints.is_behind
        is_suspect = is_old or self.unchanged_s > STALE_S
        every_s = _COMPARE_S if is_old else STALE_S
        is_due = fell_back or (is_suspect and self._comparisons.is_due(every_s))
        if is_due and len(self._endpoints.health) > 1:
            self._comparisons.start()
            answers = await self._endpoints.poll(fetch)
            reading = max(
                [reading, *(answer for _, answer in answers)], key=lambda answer: answer.number
            )
            self.observe(reading.number, reading.timestamp)
            is_comparable = len(answers) > 1 or not self._endpoints.is_behind
            for endpoint, answer in answers if is_comparable else ():
                self._endpoints.record_lag(
                    endpoint, self._lag_s(answer.timestamp, reading.timestamp)
                )
        return replace(reading, age=self.age)

    def without_stale(
        self, answers: Sequence[tuple[EndpointHealth, Header]], heads: Sequence[Header]
    ) -> list[Header]:
        """Return the heads, newest first, that do not lag behind the upper median.

        If that median is itself older than the newest head and stale, the newest head decides.
        """
        reference = heads[(len(heads) - 1) // 2].timestamp
        if self.age.stale and heads[0].timestamp <= CLOCK.unix() + STALE_S:
            reference = heads[0].timestamp
        for endpoint, head in answers:
            self._endpoints.record_lag(endpoint, self._lag_s(head.timestamp, reference))
        return [head for head in heads if not self._lag_s(head.timestamp, reference)]

    def clear_lags(
        self, answers: Sequence[tuple[EndpointHealth, Header]], heads: Sequence[Header]
    ) -> None:
        """Clear the lag of endpoints that have reached the upper median and the last read."""
        reference = max(heads[(len(heads) - 1) // 2].timestamp, self.timestamp)
        for endpoint, head in answers:
            if not self._lag_s(head.timestamp, reference):
                self._endpoints.record_lag(endpoint, 0)

    def _lag_s(self, timestamp: int, reference: int) -> int:
        """Return how far a block is behind another endpoint's, or 0 if that is usual."""
        return reference - timestamp if reference - timestamp > self._max_lag_s else 0
