"""Estimate an order's price and wait from what the keepers see now.

If enough members read exchanges, an order gets their price plus its impact within seconds.
Otherwise it gets the feed's next round, or the last one worsened by the threshold.
"""

from dataclasses import dataclass, replace
from typing import Literal

from keeper.common.units import ppm_ceil
from keeper.settings.network import ChainSpec
from keeper.settings.waits import EXCHANGE_QUOTE_S
from keeper.trader.account.keeper_quotes import exchange_prices
from keeper.trader.account.markets import Market
from keeper.trader.connection.session import Connection
from keeper.trader.connection.waits import fill_s

PriceSource = Literal["exchanges", "feed"]


@dataclass(frozen=True, slots=True)
class ExpectedFill:
    """The fill of an order that is placed now.

    Args:
        source: where its price comes from.
        price_e8: its price, with the impact.
        wait_s: the time from its block to its fill.
        impact_uusd: what the impact costs.
        spread_uusd: what it costs in addition if the feed publishes no new price in time.
        note: why no keeper has said whether members read exchanges, or no text.
    """

    source: PriceSource
    price_e8: int
    wait_s: int
    impact_uusd: int = 0
    spread_uusd: int = 0
    note: str = ""


def expected_fill(connection: Connection, market: Market, change: int) -> ExpectedFill:
    """Return the expected fill of a signed change of a position."""
    if quoted := quoted_fill(connection, market, change):
        return quoted
    cause = exchange_prices(connection, market.chain)
    return ExpectedFill(
        "feed",
        market.price_e8,
        fill_s(connection, market.chain),
        spread_uusd=ppm_ceil(market.notional(change), market.threshold_ppm),
        note=f"members may quote sooner, at another price: {cause}"
        if isinstance(cause, str)
        else "",
    )


def quoted_fill(connection: Connection, market: Market, change: int) -> ExpectedFill | None:
    """Return that fill if a keeper reports the exchanges' price of the market."""
    prices = exchange_prices(connection, market.chain) if market.is_quoted else {}
    if isinstance(prices, str) or market.name not in prices:
        return None
    base_e8, price_e8 = prices[market.name].quote(change, market.decimals)
    impact_uusd = replace(market, price_e8=abs(price_e8 - base_e8)).notional(change)
    return ExpectedFill("exchanges", price_e8, EXCHANGE_QUOTE_S, impact_uusd)


def expected_wait_s(connection: Connection, chain: ChainSpec, market: str = "") -> int:
    """Return the time from an order's block to its fill, in one market or in any."""
    prices = exchange_prices(connection, chain)
    if not isinstance(prices, str) and (market in prices if market else prices):
        return EXCHANGE_QUOTE_S
    return fill_s(connection, chain)
