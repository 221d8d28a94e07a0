"""The keeper's two kinds of time.

An *instant* is a time on trio's monotonic clock. Ages, pauses and deadlines use instants, so a
correction of the system clock does not change them. *Unix time* is for storing, signing and
showing a time, and for comparing it with the time of a block or a service. A stored time becomes
an instant once, when it is loaded.
"""

import math
import time
from typing import NewType

import trio

from keeper.common.units import Instant as Instant

UnixTime = NewType("UnixTime", float)
NEVER = Instant(-math.inf)
"""The instant of something that has not happened. Its age is infinite."""


class Clock:
    """Reads both kinds of time. A test overrides `now` and `unix`."""

    def now(self) -> Instant:
        """Return the current instant. Only code that trio runs can call this."""
        return Instant(trio.current_time())

    def unix(self) -> UnixTime:
        """Return the system's time in unix seconds."""
        return UnixTime(time.time())

    def unix_s(self) -> int:
        """Return the system's time in whole unix seconds."""
        return int(self.unix())

    def unix_ms(self) -> int:
        """Return the system's time in whole unix milliseconds."""
        return int(self.unix() * 1000)

    def age_s(self, instant: Instant) -> float:
        """Return the seconds since an instant."""
        return self.now() - instant

    def instant_of(self, stored: float) -> Instant:
        """Return the instant of a past event from its stored unix time.

        A time in the future was stored under a clock that has been corrected, and counts as now.
        """
        return Instant(self.now() - max(0.0, self.unix() - stored))


CLOCK = Clock()
