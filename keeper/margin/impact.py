"""Compute the price impact of an order: how much its quote is worse than the exchanges' price.

    impact = price · (traded + value / 2) / depth, and at most 0.5 %

`traded` is what the order's side has traded at its venue in the last minute, so splitting an order
saves nothing. Without impact, a trader could move the exchanges and trade a large size at the pool.
"""

from keeper.common.units import PPM, ceil_div

IMPACT_S = 60
"""The time for which a trade adds to the impact of later orders."""
MAX_IMPACT_PPM = 5_000


def with_impact(
    price_e8: int, value_uusd: int, traded_uusd: int, depth_uusd: int, *, buys: bool
) -> int:
    """Return the quote of an order, given the agreed ask for a buyer or the bid for a seller."""
    impact = ceil_div(price_e8 * (traded_uusd + value_uusd // 2), depth_uusd)
    impact = min(impact, price_e8 * MAX_IMPACT_PPM // PPM)
    return price_e8 + impact if buys else price_e8 - impact
