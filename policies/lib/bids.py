"""Turn what an author's `bid` returned into a price, or into the reason to decline."""

from math import floor
from numbers import Number
from typing import SupportsInt, cast

Bid = int | float | SupportsInt | str | None
"""A price in µUSD, which is rounded down. A reason or None declines."""


def price_of(bid: Bid, profit: int, minimum: int = 0) -> int | str:
    """Return the price to bid, or the reason to decline. Work that loses money is declined.

    Raises:
        TypeError: the bid is neither a number, a text nor None.
    """
    if bid is None:
        return "the policy declines it: `bid` returned None"
    if isinstance(bid, str):
        return bid or "the policy declines it"
    # `Number` includes numpy's numbers and `Decimal`. Type checkers do not know that it has int.
    returned: object = bid
    if isinstance(returned, bool | complex) or not isinstance(returned, Number):
        raise TypeError(f"bid must return a price in µUSD, a reason or None, not {bid!r:.80}")
    price = floor(cast("float", bid))
    if profit < 0:
        return f"it would lose {-profit} µUSD before the bid"
    if price < minimum:
        return f"the bid of {price} µUSD is below the minimum bid of {minimum}"
    return price
