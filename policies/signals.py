"""Outside signals: their limits, and the values that were known at a time."""

import math
import re
from bisect import bisect_right
from datetime import UTC, datetime

import msgspec

from policies.interface.view import MAX_SIGNALS, Signal

MAX_NAME = 32
MAX_TIME_MS = 1 << 53


class DatedValue(msgspec.Struct, frozen=True, gc=False):
    """A signal's value, and the unix time in ms from which it was known."""

    at_ms: int
    value: float

    def as_signal(self, name: str, now_ms: int) -> Signal:
        """Return it as a view shows it. A live view's clock may be behind the newest value."""
        return Signal(name, self.value, max(0, now_ms - self.at_ms))


def signal_name(text: str) -> str:
    """Return a name as policies read it: `Funding Rate` is `funding_rate`."""
    return "_".join(text.lower().split())


def check_signal(name: str, dated: DatedValue, count: int) -> None:
    """Refuse a signal that no view may hold as one of `count`.

    Raises:
        ValueError: a limit is exceeded.
    """
    if not re.fullmatch(rf"[\w./%()-]{{1,{MAX_NAME}}}", name):
        raise ValueError(
            f"a signal's name has 1 to {MAX_NAME} letters, digits or _.-/%(), unlike {name[:40]!r}"
        )
    if not math.isfinite(dated.value) or not 0 <= dated.at_ms < MAX_TIME_MS:
        raise ValueError(f"{name} needs a finite number and a time after 1970")
    if count > MAX_SIGNALS:
        raise ValueError(f"there may be at most {MAX_SIGNALS} signals")


class SignalHistory(msgspec.Struct, frozen=True):
    """The signals of a backtest. `series` has (name, ascending times in ms, values), by name."""

    file: str
    series: tuple[tuple[str, tuple[int, ...], tuple[float, ...]], ...] = ()

    def describe(self) -> str:
        """Return the names under which a policy reads the signals, and their period."""
        names = ", ".join(f"`{name}`" for name, _, _ in self.series)
        ends = sorted(at_ms for _, times, _ in self.series for at_ms in (times[0], times[-1]))
        first, last = (datetime.fromtimestamp(ends[at] / 1000, UTC) for at in (0, -1))
        return f"the signals {names} from {first:%Y-%m-%d %H:%M} to {last:%Y-%m-%d %H:%M}"

    def signals_at(self, now_ms: int) -> tuple[Signal, ...]:
        """Return the newest value of each signal that is not dated after a time."""
        return tuple(
            Signal(name, values[known - 1], now_ms - times[known - 1])
            for name, times, values in self.series
            if (known := bisect_right(times, now_ms))
        )
