"""Read a venue's HTTP API that needs no key."""

from collections.abc import Callable

import trio

from keeper.common.timing.clock import CLOCK
from keeper.venues.answer_dates import AnswerDates
from keeper.web.remote import Remote, Service
from keeper.web.transport import HttpResponse

SERVICE = Service(longest_pause_s=3_600)


class PublicApi:
    """One venue's API. Keep it between readings. `clock` returns unix seconds."""

    def __init__(self, venue: str, url: str, clock: Callable[[], float] = CLOCK.unix) -> None:
        self._remote, self._dates = Remote(url, SERVICE), AnswerDates(venue, clock)

    async def get(self, path: str, *, may_be_cached: bool = False, **query: str) -> HttpResponse:
        """Return a response, whatever its status.

        Raises:
            RemoteFault: there is no response, a cache has repeated it, or requests are paused.
        """
        sent_at = trio.current_time()
        response = await self._remote.request("GET", path, params=query)
        if response.status == 200 and not may_be_cached:
            self._dates.check(response, sent_at)
        return response
