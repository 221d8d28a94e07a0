"""Detect a price feed or a token that belongs to another asset than the configured one."""

import re

from keeper.common.amounts import price_dollars
from keeper.common.units import PRICE_DECIMALS, symbol_text
from keeper.settings.parameters.margin import MarginParameters

DOLLAR = "USD"
DOLLAR_RANGE_E8 = range(10**PRICE_DECIMALS // 2, 2 * 10**PRICE_DECIMALS)
"""A dollar token outside this range has the wrong feed, or is unfit as collateral."""


def _underlyings(margin: MarginParameters) -> dict[str, str]:
    """Return each known symbol in upper case → its underlying, such as WETH → ETH."""
    rows = [(underlying.symbol, underlying.symbol) for underlying in margin.underlyings]
    rows += [(asset.symbol, asset.underlying) for asset in margin.assets]
    rows += [(market.symbol, market.underlying) for market in margin.markets]
    return {symbol_text(own).upper(): symbol_text(base) for own, base in rows}


def wrong_token(margin: MarginParameters, name: str, own_symbol: str) -> str:
    """Return why a token cannot be the named asset, or an empty text.

    An unknown symbol proves nothing, because bridged tokens have symbols such as "USDbC".
    """
    underlying = _underlyings(margin)
    expected, actual = underlying.get(name.upper()), underlying.get(own_symbol.upper())
    if expected is None or actual in (None, expected):
        return ""
    return f"the token given as {name} has the symbol {own_symbol!r}"


def wrong_decimals(margin: MarginParameters, asset: bytes, decimals: int) -> str:
    """Return why margins would misvalue a token with these decimals, or an empty text.

    A balance enters the margin unscaled, and is valued with the decimals of its asset.
    """
    known = margin.asset_of.get(asset)
    if known is None or known.decimals == decimals:
        return ""
    return (
        f"{symbol_text(asset)} has {decimals} decimals, but the parameter set values it with"
        f" {known.decimals}"
    )


def wrong_feed(margin: MarginParameters, name: str, description: str, price_e8: int) -> str:
    """Return why a feed cannot be the dollar price of an asset or market, or an empty text.

    Args:
        margin: names the known assets and their underlyings.
        name: the symbol for which the feed is used.
        description: the feed's description, such as "ETH / USD". Unknown names in it prove nothing.
        price_e8: its latest price in 1e-8 USD, or 0 if that is unknown.
    """
    underlying = _underlyings(margin)
    expected = underlying.get(name.upper())
    if expected is None:
        return ""
    base, quote, *_ = [*re.findall(r"[A-Z0-9]+", description.upper()), "", ""]
    other_base = base != DOLLAR and underlying.get(base, expected) != expected
    if other_base or underlying.get(quote, DOLLAR) != DOLLAR:
        return f"the feed of {name} describes itself as {description[:40]!r}"
    if expected == DOLLAR and price_e8 and price_e8 not in DOLLAR_RANGE_E8:
        return f"the feed of the dollar token {name} reports {price_dollars(price_e8)}"
    return ""
