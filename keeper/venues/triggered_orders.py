"""Mark the fills of triggered orders, at a venue where only the order itself shows its trigger."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from functools import partial

from keeper.chain.concurrent import gather
from keeper.common.errors import RemoteFault
from keeper.venues.trading import Fill, FillCause

MAX_LOOK_UPS = 4
"""Only the newest orders of a list are looked up, because each costs a request in a crash."""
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

        trades = {one.order: one for one in fills if one.cause is FillCause.TRADE}
        newest = list(trades.values())[-MAX_LOOK_UPS:]
        self._known = dict(list(self._known.items())[-MAX_KNOWN:])
        try:
            await gather(
                [partial(look_up, one) for one in newest if (market, one.order) not in self._known]
            )
        except RemoteFault:
            if not any(fill.forced for fill in fills):
                raise
        return [
            replace(fill, cause=FillCause.TRIGGER)
            if fill.cause is FillCause.TRADE and self._known.get((market, fill.order))
            else fill
            for fill in fills
        ]
