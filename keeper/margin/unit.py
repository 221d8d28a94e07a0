"""Express the prices of tokens in the unit in which debts are paid.

Feeds report dollars, but a venue pays each dollar of a result as one unit of the first settlement
asset, usually USDC. Margins, debts and pools therefore count that asset as 1, and every other token
at its price in that asset. Nobody then gains from a depeg at the expense of others.

A market's price stays that of its feeds, like its positions' entry prices, quotes and awards.
"""

from keeper.common.units import PRICE_DECIMALS
from keeper.settings.parameters import Parameters


def unit_of(parameters: Parameters) -> bytes:
    """Return the asset that counts as 1."""
    return parameters.clearing.settlement_assets[0]


def in_unit(parameters: Parameters, symbol: bytes, dollars_e8: int, unit_e8: int) -> int:
    """Return a symbol's price, given its own and the unit's in dollars; 0 is an unknown unit's."""
    if not unit_e8 or symbol not in parameters.margin.asset_of:
        return dollars_e8
    return max(1, dollars_e8 * int(10**PRICE_DECIMALS) // unit_e8)
