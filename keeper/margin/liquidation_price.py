"""Find the price of a market at which an account becomes liquidatable, all else being equal."""

from collections.abc import Callable

from keeper.common.units import PPM
from keeper.margin.engine import Engine
from keeper.margin.marks import Marks

_FACTORS_PPM = tuple(PPM + (1_000 << doublings) for doublings in range(21))
"""The moves that are tried in each direction, from 0.1 % to a factor of about 1,000."""


def engine_at(marks: Marks, market: bytes, price_e8: int) -> Engine:
    """Return the engine at a market's price. Everything of its underlying moves in proportion."""
    parameters = marks.parameters
    underlying = parameters.market_of[market].underlying
    moving = {asset.symbol for asset in parameters.assets if asset.underlying == underlying}
    moving |= {other.symbol for other in parameters.markets if other.underlying == underlying}
    prices = {
        name: max(1, value * price_e8 // marks.prices[market]) if name in moving else value
        for name, value in marks.prices.items()
    }
    return Engine(marks.replace(prices=prices))


def liquidation_price(marks: Marks, market: bytes, is_safe: Callable[[Engine], bool]) -> int | None:
    """Return the nearest price at the boundary of `is_safe`, or None if every price is safe.

    Collateral and markets with the same underlying move in proportion. The result is the safe side
    of the boundary, or the present price if no price is safe.
    """
    price = marks.prices[market]

    def is_safe_at(moved: int) -> bool:
        return is_safe(engine_at(marks, market, moved))

    def boundary(safe: int, unsafe: int) -> int:
        while abs(safe - unsafe) > 1:
            middle = (safe + unsafe) // 2
            safe, unsafe = (middle, unsafe) if is_safe_at(middle) else (safe, middle)
        return safe

    is_safe_now = is_safe_at(price)
    for factor in _FACTORS_PPM:
        boundaries = [
            boundary(price, moved) if is_safe_now else boundary(moved, price)
            for moved in (price * PPM // factor, price * factor // PPM)
            if is_safe_at(moved) != is_safe_now
        ]
        if boundaries:
            return min(boundaries, key=lambda candidate: abs(candidate - price))
    return None if is_safe_now else price
