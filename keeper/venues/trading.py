"""What a venue reports about trading in one market: its book, fills, orders and risks. No I/O.

Sizes are in units of the underlying, and prices are per unit of it, as in `MarginHolding`. A signed
size is positive for a purchase. A fill is *forced* if the venue closed the position by itself,
which includes the execution of a stop order.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from decimal import Decimal
from enum import StrEnum
from typing import Any, Protocol

from keeper.venues.margin_account import ONE, ZERO, MarginHolding, decimal_of

Levels = tuple[tuple[Decimal, Decimal], ...]
"""(price, size), the best price first."""


@dataclass(frozen=True, slots=True)
class MarketBook:
    """The best levels of a market. A venue lists only some, so more may rest beyond the last."""

    bids: Levels
    asks: Levels

    def levels(self, *, buy: bool) -> Levels:
        """Return the levels that an order takes."""
        return self.asks if buy else self.bids

    def size_within(self, limit: Decimal, *, buy: bool) -> Decimal:
        """Return the size that an order with a limit price can fill."""
        side = 1 if buy else -1
        return sum(
            (size for price, size in self.levels(buy=buy) if side * (limit - price) >= 0), ZERO
        )

    def average_price(self, size: Decimal, *, buy: bool) -> Decimal | None:
        """Return the average price of an order of some size; None if the levels hold less."""
        left, value = size, ZERO
        for price, offered in self.levels(buy=buy):
            if left <= offered:
                return (value + left * price) / size if size else price
            left, value = left - offered, value + offered * price
        return None


def book_of(
    bids: Iterable[Sequence[object]],
    asks: Iterable[Sequence[object]],
    unit: Decimal = ONE,
    multiple: int = 1,
) -> MarketBook:
    """Convert a venue's rows, which start with price and size.

    One of its sizes is `unit` units of the underlying, and its prices are for `multiple` units.

    Raises:
        ValueError: a level is not positive, or the book has no level at all.
    """
    sides = [
        sorted((decimal_of(row[0]) / multiple, decimal_of(row[1]) * unit) for row in rows)
        for rows in (bids, asks)
    ]
    if not any(sides) or any(min(level) <= 0 for side in sides for level in side):
        raise ValueError("the order book is empty, or has an empty level")
    return MarketBook(tuple(reversed(sides[0])), tuple(sides[1]))


class FillCause(StrEnum):
    """Why a fill happened. `TRADE` is an order of the guard or of the owner."""

    TRADE = "trade"
    TRIGGER = "trigger"
    """A price triggered an order that the owner had left, such as a stop loss or a take profit."""
    LIQUIDATION = "liquidation"
    DELEVERAGING = "deleveraging"
    DELISTING = "delisting"
    """The venue settled the market, because it was delisted or has expired."""


@dataclass(frozen=True, slots=True)
class Fill:
    """One fill.

    Args:
        id: unique in its market, and the same in every answer.
        size: signed.
        time_ms: by the venue's clock.
        client_id: its order's client order id, without `0x`; empty if it has none.
        order: the venue's id of its order.
    """

    id: str
    size: Decimal
    price: Decimal
    time_ms: int
    cause: FillCause = FillCause.TRADE
    client_id: str = ""
    order: str = ""

    @property
    def forced(self) -> bool:
        """Whether the venue closed the position by itself."""
        return self.cause is not FillCause.TRADE


@dataclass(frozen=True, slots=True)
class RestingOrder:
    """An order that rests in the book. `size` is signed, and is the part that has not filled."""

    id: str
    size: Decimal
    price: Decimal
    reduce_only: bool


@dataclass(frozen=True, slots=True)
class ClosureRisk:
    """How near a venue is to closing a position that has enough margin.

    Args:
        deleveraging_rank: its place in the queue for deleveraging, from 0 (last) to 1 (first).
            None if the venue does not report it.
        delisting_s: when the market is settled, in unix seconds. 0 if the venue announces no date,
            and None if its answers never carry one.
    """

    deleveraging_rank: Decimal | None = None
    delisting_s: int | None = None


class TransferOutcome(StrEnum):
    """What a venue's history says about a transfer whose answer was lost."""

    DONE = "done"
    NOT_DONE = "not done"
    UNKNOWN = "unknown"
    """It is pending, or too recent for its absence to prove anything."""


class TradingReader(Protocol):
    """Reads the market of one holding, which may have been closed since it was last read.

    Every method raises `RemoteFault` if the venue gives no usable answer.
    """

    async def book(self, holding: MarginHolding) -> MarketBook:
        """Read the order book."""

    async def fills(self, holding: MarginHolding, since_ms: int) -> list[Fill]:
        """Read the fills from a time on, the oldest first."""

    async def open_orders(self, holding: MarginHolding) -> list[RestingOrder]:
        """Read the resting orders. Stop orders that have not triggered are left out."""

    async def closure_risk(self, holding: MarginHolding) -> ClosureRisk:
        """Read the deleveraging rank and the delisting date."""


class TransferReader(TradingReader, Protocol):
    """The reader of an exchange, which also has a history of transfers between its wallets."""

    async def transfer_outcome(
        self, call: tuple[str, Mapping[str, Any]], sent_ms: int
    ) -> TransferOutcome:
        """Look up a transfer's request. `sent_ms` is by the exchange's clock."""
