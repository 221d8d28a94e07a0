"""A clock for tests, whose two kinds of time the test sets."""

from dataclasses import dataclass

from keeper.common.timing.clock import Clock, Instant, UnixTime


@dataclass
class ManualClock(Clock):
    """Time passes when `elapsed_s` grows. A change of `start_s` corrects only the system clock."""

    start_s: float = 1_800_000_000.0
    elapsed_s: float = 0.0

    def now(self) -> Instant:
        return Instant(self.elapsed_s)

    def unix(self) -> UnixTime:
        return UnixTime(self.start_s + self.elapsed_s)


@dataclass
class TrioClock(Clock):
    """Unix time follows trio's clock, for tests on virtual time. `start_s` corrects it."""

    start_s: float = 1_800_000_000.0

    def unix(self) -> UnixTime:
        return UnixTime(self.start_s + self.now())
