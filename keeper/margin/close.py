"""Close part of a perp position at the mark, with its funding settled first."""

from keeper.common.units import ceil_div, ppm_ceil
from keeper.margin.engine import FUNDING_UNIT, Row


def closed_row(row: Row, size: int, bonus: int) -> tuple[Row, int]:
    """Return a perp's row with `size` units closed at the mark, and the notional closed in µUSD.

    The proceeds less the bonus are added to the quote. Both are rounded against the account.
    """
    rate, held, quote, paid = row
    signed = size if held > 0 else -size
    notional = ceil_div(size * rate.price, rate.divisor)
    got = signed * rate.price // rate.divisor
    moved = -held * (rate.funding - paid) // FUNDING_UNIT
    left = quote + moved + got - ppm_ceil(notional, bonus)
    return (rate, held - signed, left, rate.funding), notional
