"""Record the pause that a service has asked for, for every client of the same rate limit."""

import math
from collections.abc import Hashable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from email.utils import parsedate_to_datetime

import trio

from keeper.common.errors import Failure, RemoteFault
from keeper.common.reasons import Reason
from keeper.common.schedule import Backoff
from keeper.common.timing.clock import CLOCK

RATE_LIMITED = "its rate limit was reached"
LONGEST_OUTAGE_S = 60.0
"""After an error other than a rate limit, a service is asked again within this time. Such a
`Retry-After` is only an estimate, and asking earlier risks no ban."""


@dataclass(frozen=True, slots=True)
class _PauseRecord:
    end: float = -math.inf
    cause: str = ""
    refusals: int = 0


_NO_RECORD = _PauseRecord()
_records = trio.lowlevel.RunVar[dict[Hashable, _PauseRecord]]("pauses")


@dataclass(frozen=True, slots=True)
class Pause:
    """The pause of one rate limit. All objects with an equal `key` share it within a `trio.run`.

    Args:
        key: identifies the host, the credential and the rate limit.
        longest_s: a longer pause is cut to this, so that one wrong header cannot stop the keeper.
    """

    key: Hashable
    longest_s: float

    @property
    def _record(self) -> _PauseRecord:
        return _records.get({}).get(self.key, _NO_RECORD)

    @property
    def end(self) -> float:
        """The time on trio's clock at which the latest pause ends or has ended."""
        return self._record.end

    @property
    def left_s(self) -> float:
        """The time until requests may be sent again, or 0."""
        left_s = self._record.end - trio.current_time()
        return left_s if left_s > 1e-6 else 0.0  # less is a rounding error of a sleep

    @property
    def cause(self) -> str:
        """The cause of the latest pause, as a clause."""
        return self._record.cause

    def admit(self, name: str) -> None:
        """Raise a `RemoteFault` of the service `name` during a pause."""
        if left_s := self.left_s:
            detail = f"{self.cause}; requests pause for {math.ceil(left_s)} s"
            raise RemoteFault(
                name, Reason.ENDPOINT_DOWN, detail, failure=Failure.PAUSED, retry_after_s=left_s
            )

    def begin(self, seconds: float, cause: str = RATE_LIMITED) -> None:
        """Begin a pause. One that ends later stays in force."""
        self._extend(seconds, cause, self._record.refusals)

    def back_off(self, backoff: Backoff) -> None:
        """Begin a pause after a rate limit that names none. It grows while the limit recurs."""
        if self.left_s:  # requests that were in flight together count as one refusal
            return
        has_recurred = trio.current_time() < self.end + backoff.max_s
        refusals = self._record.refusals + 1 if has_recurred else 1
        self._extend(backoff.pause_s(refusals), RATE_LIMITED, refusals)

    def _extend(self, seconds: float, cause: str, refusals: int) -> None:
        if (end := trio.current_time() + min(seconds, self.longest_s)) > self.end:
            _records.set(_records.get({}) | {self.key: _PauseRecord(end, cause, refusals)})


def binding_s(asked_s: float, *, is_limit: bool) -> float:
    """Return how much of a `Retry-After` is obeyed. `is_limit` means a rate limit or a quota."""
    return asked_s if is_limit else min(asked_s, LONGEST_OUTAGE_S)


def retry_after_s(headers: Iterable[tuple[bytes, bytes]]) -> float | None:
    """Return the seconds that a response's headers ask for, or None if they ask for no pause.

    Names are in lower case. The value is a number of seconds or a date (RFC 9110, 10.2.3).
    """
    for name, value in headers:
        if name == b"retry-after":
            with suppress(ValueError, OverflowError):
                return max(0.0, float(int(value)))
            with suppress(ValueError, OverflowError):
                return max(0.0, parsedate_to_datetime(value.decode()).timestamp() - CLOCK.unix())
    return None
