"""Recognize an answer that a cache has repeated, by its `Date` header."""

import math
from collections.abc import Callable
from email.utils import parsedate_to_datetime

import trio

from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.web.transport import HttpResponse

OLD_S, CLOCK_RATE = 5, 0.99
"""An answer is old if its `Date` is this far behind what earlier answers imply. The exchange's
clock is assumed to run at least at that rate, relative to the monotonic clock."""


class AnswerDates:
    """The dates of one venue's answers. `clock` returns unix seconds."""

    def __init__(self, venue: str, clock: Callable[[], float]) -> None:
        self._venue, self._clock = venue, clock
        self._date_lead_s = -math.inf
        """How far the `Date` of an answer is at least ahead of the monotonic clock."""
        self.most_ahead_s = math.inf
        """How far the venue's clock is at most ahead of the local one, by the last answer."""
        self._first_old = -math.inf, 0.0
        """The `Date` of the first old answer with the present delay, and when it was requested."""

    def check(self, response: HttpResponse, sent_at: float) -> None:
        """Raise `RemoteFault` for a repeated answer. The local clock can only confirm a date.

        A repeated answer keeps its date. Old dates that advance with a constant delay show only
        that the clocks of the exchange's servers differ, so they are accepted after `OLD_S`.
        """
        try:
            date_s = parsedate_to_datetime(response.headers.get("date", "")).timestamp()
        except ValueError, OverflowError:
            return
        lead_s = date_s - trio.current_time() * CLOCK_RATE
        behind_s = self._date_lead_s + sent_at * CLOCK_RATE - date_s
        if abs(date_s - self._clock()) < OLD_S:
            self._date_lead_s = lead_s
        elif behind_s > OLD_S:
            first_date_s, first_at = self._first_old
            if abs(date_s - first_date_s - (sent_at - first_at)) > OLD_S:
                self._first_old = date_s, sent_at
            if date_s - self._first_old[0] < OLD_S:
                detail = f"an answer is {behind_s:.0f} s old"
                raise RemoteFault(self._venue, Reason.MALFORMED, detail)
        self._date_lead_s = max(self._date_lead_s, lead_s)
        # A date is rounded down to a second, and was set after the request had been sent.
        self.most_ahead_s = date_s + 1 + trio.current_time() - sent_at - self._clock()
