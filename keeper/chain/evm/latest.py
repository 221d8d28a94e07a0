"""Track the newest block that any request has seen, without making requests for it.

A keeper that does not follow headers derives a chain's status from this. It also detects an
endpoint that still answers but no longer advances, so that reads move to another endpoint.
"""

import math
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager

import trio

from keeper.chain.endpoints import EndpointHealth, Endpoints
from keeper.chain.port import Header
from keeper.chain.reads import ReadResults
from keeper.chain.rpc import Rpc
from keeper.common.errors import RemoteFault

STALE_S = 15
"""An endpoint is stale if its block is older than another's by more than this, which exceeds
Ethereum's block time."""


class LatestBlock:
    """The newest block seen on one chain. Times other than `timestamp` are trio times."""

    def __init__(self, endpoints: Endpoints) -> None:
        self._endpoints = endpoints
        self.number: int | None = None
        self.timestamp = 0
        self.seen_at = self.advanced_at = self._compared_at = -math.inf
        self.error, self.failing_since = "", math.inf
        """The error of the last request for the newest block, and the time of the first failure."""

    def observe(self, number: int, timestamp: int) -> None:
        """Record a block that an endpoint reported as its newest."""
        self.seen_at, self.error, self.failing_since = trio.current_time(), "", math.inf
        if number != self.number:
            self.number, self.timestamp, self.advanced_at = number, timestamp, self.seen_at

    @contextmanager
    def recording_failures(self) -> Iterator[None]:
        """Record a failure of the request that is made inside this context."""
        try:
            yield
        except RemoteFault as fault:
            self.error = str(fault)
            self.failing_since = min(self.failing_since, trio.current_time())
            raise

    async def read(
        self, fetch: Callable[[Rpc], Awaitable[ReadResults]], timeout_s: float
    ) -> ReadResults:
        """Run `fetch` on the best endpoint, and on all if that one has stopped advancing."""
        with self.recording_failures():
            reading = await self._endpoints.first_answer(fetch, timeout_s)
        now = trio.current_time()
        stuck = reading.number == self.number and now - self.advanced_at > STALE_S
        fell_back = reading.timestamp < self.timestamp - STALE_S
        due = fell_back or (stuck and now - self._compared_at > STALE_S)
        if due and len(self._endpoints.health) > 1:
            self._compared_at = now
            answers = await self._endpoints.poll(fetch, enough=self._endpoints.quorum)
            reading = max(
                [reading, *(answer for _, answer in answers)], key=lambda answer: answer.number
            )
            for endpoint, answer in answers:
                self._is_stale(endpoint, answer.timestamp, reading.timestamp)
        self.observe(reading.number, reading.timestamp)
        return reading

    def without_stale(
        self, answers: Sequence[tuple[EndpointHealth, Header]], heads: Sequence[Header]
    ) -> list[Header]:
        """Return the heads, newest first, that are not stale compared with the upper median."""
        reference = heads[(len(heads) - 1) // 2].timestamp
        stale = [
            head
            for endpoint, head in answers
            if self._is_stale(endpoint, head.timestamp, reference)
        ]
        return [head for head in heads if head not in stale]

    def _is_stale(self, endpoint: EndpointHealth, timestamp: int, reference: int) -> bool:
        lag = reference - timestamp
        if lag > STALE_S:
            self._endpoints.record_failure(
                endpoint, f"its newest block is {lag} s behind another endpoint"
            )
        return lag > STALE_S
