"""Compute a perpetual position after a partial close at the agreed price (the mark).

Its funding is settled first. A row is (rate, size, quote, funding index at the last settlement).
The rate holds the market's price and current funding index. The quote is the position's cash
balance in µUSD, negative for a long. The bonus is the cost of closing, in ppm.

size × price / `rate.divisor` is in µUSD, and so is size × funding index / `FUNDING_UNIT`.
"""

from keeper.common.units import ceil_div, ppm_ceil
from keeper.margin.engine import FUNDING_UNIT, Row


def closed_row(row: Row, size: int, bonus: int) -> tuple[Row, int]:
    """Return a perp's row with `size` units closed at the mark, and the notional closed in µUSD.

    The proceeds less the bonus are added to the quote. Both are rounded against the account.
    """
    rate, position, quote, funding_index = row
    signed = size if position > 0 else -size
    notional = ceil_div(size * rate.price, rate.divisor)
    proceeds = signed * rate.price // rate.divisor
    funding = -position * (rate.funding - funding_index) // FUNDING_UNIT
    new_quote = quote + funding + proceeds - ppm_ceil(notional, bonus)
    return (rate, position - signed, new_quote, rate.funding), notional
