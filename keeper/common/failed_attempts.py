"""Report work that a component attempts only while it is wanted, and that keeps failing.

Such work has no record of its own from which it could be listed as pending. It is pending from a
failure until the next success, or until the component no longer repeats it. It becomes overdue only
through repeated failures, because after a single one it may not be wanted any more.
"""

import math
from collections.abc import Iterator
from contextlib import contextmanager

import trio

from keeper.common.errors import RemoteFault
from keeper.common.pending_work import READ_S, PendingWork
from keeper.common.schedule import Schedule
from keeper.common.timing.clock import CLOCK, Clock
from keeper.common.units import ChainId

REPEAT_S = 900.0
"""Work that is still wanted must fail again within this time, with its pause and its attempt."""
MIN_FAILURES = 3
"""Work is overdue after so many failures in a row, if they span `READ_S`."""


class FailedAttempts:
    """The failures of one kind of work on each chain. `name` is that of its `PendingWork`."""

    def __init__(self, name: str, clock: Clock = CLOCK) -> None:
        self._name = name
        self._clock = clock
        self._failing: dict[ChainId, Schedule] = {}

    def finish(self, chain: ChainId, failure: str = "") -> None:
        """Record the end of an attempt, and why it failed if it did."""
        attempts = self._failing.pop(chain, None)
        if failure:
            if attempts is None or attempts.idle_s >= REPEAT_S:
                attempts = Schedule(clock=self._clock)
            attempts.fail(failure)
            self._failing[chain] = attempts

    def note_unwanted(self) -> None:
        """Record that no such work is wanted or under way. A pause below `READ_S` ends nothing."""
        self._failing = {chain: one for chain, one in self._failing.items() if one.idle_s < READ_S}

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
        for chain, attempts in self._failing.items():
            if attempts.idle_s < REPEAT_S:
                is_lasting = attempts.failures >= MIN_FAILURES and attempts.failing_s >= READ_S
                expected_s = READ_S if is_lasting else math.inf
                yield PendingWork(self._name, chain, None, expected_s, attempts.failure)
