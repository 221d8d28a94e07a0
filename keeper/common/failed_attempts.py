"""Report work that a component attempts only while it is wanted, and that keeps failing.

Such work has no record of its own from which it could be listed as pending. It is pending from a
failure until the next success, or until the component no longer repeats it. A single failure
therefore never becomes overdue.
"""

from collections.abc import Iterator
from contextlib import contextmanager

import trio

from keeper.common.clock import CLOCK, Clock, Instant
from keeper.common.errors import RemoteFault
from keeper.common.pending_work import READ_S, PendingWork
from keeper.common.units import ChainId

REPEAT_S = 60.0
"""By default, work that is still wanted fails again within this time."""


class FailedAttempts:
    """The last failure of one kind of work on each chain.

    Args:
        name: the work's name; see `PendingWork`.
        repeat_s: the longest time between two failures while the work is wanted.
        clock: measures the ages.
    """

    def __init__(self, name: str, repeat_s: float = REPEAT_S, clock: Clock = CLOCK) -> None:
        self._name = name
        self._repeat_s = repeat_s
        self._clock = clock
        self._failures: dict[ChainId, tuple[Instant, str]] = {}

    def finish(self, chain: ChainId, failure: str = "") -> None:
        """Record the end of an attempt, and why it failed if it did."""
        if failure:
            self._failures[chain] = self._clock.now(), failure
        else:
            self._failures.pop(chain, None)

    @contextmanager
    def attempt(self, chain: ChainId) -> Iterator[None]:
        """Record the outcome of the enclosed requests. A fault or a timeout is not raised."""
        try:
            yield
        except (RemoteFault, trio.TooSlowError) as fault:
            self.finish(chain, str(fault) or "the chain does not answer in time")
        else:
            self.finish(chain)

    def pending(self) -> Iterator[PendingWork]:
        """Yield the work on each chain on which it has failed recently."""
        for chain, (failed_at, cause) in self._failures.items():
            if self._clock.age_s(failed_at) < self._repeat_s:
                yield PendingWork(self._name, chain, None, self._repeat_s + READ_S, cause)
