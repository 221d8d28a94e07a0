"""Give a rescue's stored time an age, although the system clock can be wrong or can step."""

from keeper.common.timing.clock import Clock


class StoredTime:
    """A unix time from a rescue's record, and when this process first saw it."""

    __slots__ = ("_clock", "_estimated", "_seen", "_stored_s")

    def __init__(self, stored_s: int, clock: Clock) -> None:
        self._stored_s, self._clock = stored_s, clock
        self._seen, self._estimated = clock.now(), clock.instant_of(stored_s)

    @property
    def age_s(self) -> float:
        """Its age by the system clock, but at least the time since it was first seen.

        A clock that is set back therefore prolongs nothing. One that jumps ahead is believed,
        because it may have been corrected, or its machine may have slept.
        """
        return max(self._clock.unix() - self._stored_s, self._clock.age_s(self._seen))

    @property
    def certain_age_s(self) -> float:
        """The age on which the monotonic clock agrees, so that no jump makes a rescue late."""
        return min(self.age_s, self._clock.age_s(self._estimated))
