"""Poll for new blocks with about 1.2 billed calls per block."""

import math
from collections import deque
from collections.abc import Awaitable, Callable
from statistics import median
from typing import Any

import trio

from keeper.chain.concurrent import gather
from keeper.chain.port import Chain, Header
from keeper.common.timing.clock import CLOCK

MAX_BLOCK_S = 12.0
"""Longer gaps between blocks are pauses of the chain, and are not waited for."""
FIRST_POLL_FRACTION, RETRY_FRACTION = 0.98, 0.1
"""Fractions of the block interval. The first poll moves earlier with each block until it finds no
new block (a miss), and is then retried."""
MAX_POLLS_BEHIND = 5
"""Polls that must return an older head before it is believed. One node of a provider can lag."""
LAG_SAMPLES, MIN_HEADS = 5, 16
"""The heads that measure the lag within a second on fast blocks, and by polls on slow ones."""
_SLACK_S = 1e-4
"""Keeps a rounding error from repeating a poll that began exactly on time."""


class HeadPoller:
    """Returns a chain's heads, at most one every `min_interval_s`.

    If that interval spans several blocks of `block_s`, polls are due at its multiples in unix time.
    Their times then depend neither on the start nor on earlier acts, so shadow mode sees each price
    when live mode would. Otherwise the polls follow the blocks.
    """

    def __init__(self, chain: Chain, min_interval_s: float, block_s: float = MAX_BLOCK_S) -> None:
        self._chain, self._min_interval_s = chain, min_interval_s
        self._block_s, self._sampled_age_s = block_s, math.inf
        self._follows_clock = 2 * block_s <= min_interval_s
        self._unix_offset_s: float | None = None
        self._spacings: deque[float] = deque(maxlen=8)
        self._trips: deque[float] = deque(maxlen=9)
        self._ahead: deque[float] = deque(maxlen=64)
        """By how much recent heads were ahead of this machine's clock when they arrived."""
        self._head: Header | None = None
        self._due = 0.0
        self._misses = 0
        self._woken = trio.Event()

    @property
    def interval_s(self) -> float:
        """The expected time between two examined blocks."""
        return max(self._min_interval_s, min(min(self._spacings, default=0.0), MAX_BLOCK_S))

    @property
    def round_trip_s(self) -> float:
        """The median duration of recent polls."""
        return median(self._trips or [0.0])

    @property
    def lag_s(self) -> float:
        """How much later than the chain the endpoints have a block: the youngest head's age.

        A single head can be a block older than that, so few heads give only a lower bound.
        """
        ages = [-ahead for ahead in self._ahead]
        is_certain = self._sampled_age_s < math.inf or (
            self._block_s >= 1 and len(ages) >= MIN_HEADS
        )
        age_s = min([self._sampled_age_s, *ages]) if ages else 0
        return max(0.0, age_s - self.round_trip_s - (0 if is_certain else self._block_s + 1))

    async def sample_lag(self) -> None:
        """Read heads for a second, because timestamps are whole seconds and polls are in step.

        Raises:
            RemoteFault: the chain cannot be read.
        """
        if self._block_s < 1:
            ages = []
            for _ in range(LAG_SAMPLES):
                due = trio.current_time() + 1 / LAG_SAMPLES
                ages.append(-(await self.read_head()).timestamp + CLOCK.unix())
                await trio.sleep_until(due)
            self._sampled_age_s = min(ages)

    async def read_head(self, beside: Callable[[], Awaitable[None]] | None = None) -> Header:
        """Return the head at once, and note the request's duration and the head's age."""
        began = trio.current_time()
        jobs: list[Callable[[], Awaitable[Any]]] = [self._chain.head, *filter(None, [beside])]
        head: Header = (await gather(jobs))[0]
        self._trips.append(trio.current_time() - began)
        self._ahead.append(head.timestamp - CLOCK.unix())
        return head

    def arrival_ms(self, built_at: float, simulated_at: float | None) -> int:
        """Return the unix time at which a call that is not sent would have reached the chain.

        The arguments are trio times. A simulation and the broadcast take a round trip each, and a
        slow simulation takes longer; None means that live mode would skip it. A block is not seen
        before its time, so a head from the future corrects a clock that is behind.
        """
        at = built_at + self.round_trip_s
        if simulated_at is not None:
            at = max(at + self.round_trip_s, simulated_at)
        return int(1_000 * (CLOCK.unix() + max([0.0, *self._ahead]) + at - trio.current_time()))

    def wake(self) -> None:
        """Make the next poll due now."""
        self._woken.set()

    async def poll(self, beside: Callable[[], Awaitable[None]] | None = None) -> Header:
        """Wait until a block is due, and return the head; it is the previous one after a miss.

        `beside` runs concurrently with the request for the head.

        Raises:
            RemoteFault: the chain cannot be read.
        """
        with trio.move_on_at(self._due):
            await self._woken.wait()
        self._woken = trio.Event()
        began, last = trio.current_time(), self._head
        self._misses += 1
        share = min(1.0, RETRY_FRACTION * 2 ** max(0, min(self._misses, 8) - 3))
        self._due = began + share * self.interval_s
        head = await self.read_head(beside)
        if last is not None:
            blocks = head.ref.number - last.ref.number
            if head.ref == last.ref or (blocks < 0 and self._misses <= MAX_POLLS_BEHIND):
                return last
            if blocks > 0:
                self._spacings.append(max(0, head.timestamp - last.timestamp) / blocks)
        self._head, self._misses, self._due = head, 0, began + self._pause_s(began)
        return head

    def _pause_s(self, began: float) -> float:
        """Return the time from a poll that found a block to the next one."""
        if not self._follows_clock or self.interval_s > self._min_interval_s:
            return FIRST_POLL_FRACTION * self.interval_s
        if self._unix_offset_s is None:
            self._unix_offset_s = CLOCK.unix() - trio.current_time()
        past_s = (began + self._unix_offset_s + _SLACK_S) % self._min_interval_s - _SLACK_S
        return self._min_interval_s - past_s
