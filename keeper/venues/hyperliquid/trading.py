"""Read the books, fills and resting orders of a Hyperliquid address.

Source: "Info endpoint" in the venue's documentation. Its answers have no deleveraging rank and no
delisting date.
"""

from collections.abc import Awaitable, Callable
from decimal import Decimal
from typing import Any

from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.common.text import printable
from keeper.venues.hyperliquid.accounts import SPOT, parsing
from keeper.venues.hyperliquid.client import HyperliquidClient
from keeper.venues.hyperliquid.markets import HyperliquidMarket, dex_of
from keeper.venues.margin_account import MarginHolding, decimal_of
from keeper.venues.trading import ClosureRisk, Fill, FillCause, MarketBook, RestingOrder, book_of
from keeper.venues.triggered_orders import TriggeredOrders
from keeper.venues.underlyings import traded_asset

MAX_FILLS = 2_000
"""An answer has at most this many fills, so one of this length may lack some."""
_CAUSES = {"Auto-Deleveraging": FillCause.DELEVERAGING, "Settlement": FillCause.DELISTING}
"""By a fill's `dir`."""


def cause_of(fill: Any, user: str) -> FillCause:
    """Return why a fill happened. The other side of a liquidation gets a `liquidation` too."""
    liquidated = (fill.get("liquidation") or {}).get("liquidatedUser", "").lower() == user
    return _CAUSES.get(fill.get("dir"), FillCause.LIQUIDATION if liquidated else FillCause.TRADE)


def _size_and_price(row: Any, price_key: str, holding: MarginHolding) -> tuple[Decimal, Decimal]:
    multiple = traded_asset(holding.symbol)[1]
    size = decimal_of(row["sz"]) * multiple * {"B": 1, "A": -1}[row["side"]]
    return size, decimal_of(row[price_key]) / multiple


class HyperliquidTrading:
    """The `TradingReader` of one address. `spot_market` returns the market of one of its coins."""

    def __init__(
        self,
        client: HyperliquidClient,
        user: str,
        spot_market: Callable[[str], Awaitable[HyperliquidMarket]],
    ) -> None:
        self._client, self._user, self._spot_market = client, user, spot_market
        self._triggered = TriggeredOrders()

    async def _coin(self, holding: MarginHolding) -> str:
        if holding.kind == SPOT:
            return (await self._spot_market(holding.symbol)).coin
        return holding.symbol

    async def _own(self, kind: str, **fields: object) -> Any:
        """Make a heavy request, unless it would delay the readings of margin."""
        if not self._client.has_headroom(kind):
            raise RemoteFault("Hyperliquid", Reason.ENDPOINT_DOWN, "its rate limit is nearly used")
        return await self._client.info(kind, user=self._user, **fields)

    async def book(self, holding: MarginHolding) -> MarketBook:
        """Read the order book.

        An answer has only 20 levels on each side. Prices are therefore grouped to four significant
        digits, with which those levels reach 0.2 % to 2 % from the best price.
        """
        with parsing():
            answer = await self._client.info("l2Book", coin=await self._coin(holding), nSigFigs=4)
            bids, asks = ([(row["px"], row["sz"]) for row in side] for side in answer["levels"])
            multiple = traded_asset(holding.symbol)[1]
            return book_of(bids, asks, Decimal(multiple), multiple)

    async def fills(self, holding: MarginHolding, since_ms: int) -> list[Fill]:
        """Read the fills from a time on, the oldest first."""
        with parsing():
            coin = await self._coin(holding)
            rows = await self._own("userFillsByTime", startTime=since_ms)
            if len(rows) >= MAX_FILLS:
                raise ValueError("the list is too long")
            fills = [
                Fill(
                    printable(f"{row['time']}-{row['tid']}"), *_size_and_price(row, "px", holding),
                    int(row["time"]), cause_of(row, self._user),
                    printable(row.get("cloid") or "").removeprefix("0x"), str(int(row["oid"])),
                )
                for row in rows
                if row["coin"] == coin
            ]  # fmt: skip
        fills.sort(key=lambda fill: fill.time_ms)
        return await self._triggered.mark(coin, fills, self._is_triggered)

    async def _is_triggered(self, fill: Fill) -> bool:
        """An order loses `isTrigger` once it is triggered, but keeps its type."""
        with parsing():
            answer = await self._own("orderStatus", oid=int(fill.order))
            order = answer["order"]["order"] if answer["status"] == "order" else {}
            return bool(order.get("orderType", "").startswith(("Stop", "Take Profit")))

    async def open_orders(self, holding: MarginHolding) -> list[RestingOrder]:
        """Read the resting orders."""
        with parsing():
            coin = await self._coin(holding)
            return [
                RestingOrder(
                    printable(str(row["oid"])), *_size_and_price(row, "limitPx", holding),
                    bool(row["reduceOnly"]),
                )
                for row in await self._own("frontendOpenOrders", dex=dex_of(coin))
                if row["coin"] == coin and not row["isTrigger"]
            ]  # fmt: skip

    async def closure_risk(self, holding: MarginHolding) -> ClosureRisk:
        """Return that neither a rank nor a date is known."""
        return ClosureRisk()
