"""Mark the fills of triggered orders, at a venue where only the order itself shows its trigger."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from functools import partial

from keeper.chain.concurrent import gather
from keeper.common.errors import RemoteFault
from keeper.venues.trading import Fill, FillCause

FIRST_LOOK_UPS, MAX_LOOK_UPS = 4, 64
"""Each order costs a request in a crash. Older ones are looked up only behind a triggered one."""
MAX_KNOWN = 1_000
"""The answers that are remembered. A list of fills covers a few minutes."""


class TriggeredOrders:
    """The orders of one account that were looked up."""

    def __init__(self) -> None:
        self._known: dict[tuple[str, str], bool] = {}

    async def mark(
        self, market: str, fills: Sequence[Fill], is_triggered: Callable[[Fill], Awaitable[bool]]
    ) -> list[Fill]:
        """Return a market's fills, which are sorted by time, with the cause `TRIGGER` filled in.

        Raises:
            RemoteFault: an order cannot be looked up, and no forced fill would have to wait for it.
        """

        async def look_up(fill: Fill) -> None:
            self._known[market, fill.order] = await is_triggered(fill)

        async def look_up_newest(count: int) -> bool:
            newest = trades[-count:]
            await gather(
                [partial(look_up, one) for one in newest if (market, one.order) not in self._known]
            )
            return any(self._known.get((market, one.order)) for one in newest)

        trades = list({one.order: one for one in fills if one.cause is FillCause.TRADE}.values())
        self._known = dict(list(self._known.items())[-MAX_KNOWN:])
        try:
            if await look_up_newest(FIRST_LOOK_UPS):
                await look_up_newest(MAX_LOOK_UPS)
        except RemoteFault:
            if not any(fill.forced for fill in fills):
                raise
        return [
            replace(fill, cause=FillCause.TRIGGER)
            if fill.cause is FillCause.TRADE and self._known.get((market, fill.order))
            else fill
            for fill in fills
        ]
