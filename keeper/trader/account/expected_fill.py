"""Estimate an order's price and wait from what the keepers see now.

If enough members read exchanges, an order gets their price plus its impact within seconds.
Otherwise it gets the feed's next round, or the last one worsened by the threshold.
"""

from dataclasses import dataclass, replace
from typing import Literal

from keeper.common.units import ppm_ceil
from keeper.contracts.quotes import QUOTE_S
from keeper.settings.network import ChainSpec
from keeper.settings.waits import EXCHANGE_QUOTE_S
from keeper.trader.account.keepers.quotes import Quoting, read_quoting
from keeper.trader.account.markets import Market
from keeper.trader.connection.session import Connection
from keeper.trader.connection.waits import fill_s

PriceSource = Literal["exchanges", "feed", "none"]
ROUND_S = 60
"""The wait for a feed's next round in a moving market. A quiet feed can take its heartbeat."""


@dataclass(frozen=True, slots=True)
class ExpectedFill:
    """The fill of an order that is placed now.

    Args:
        source: where its price comes from, or "none" while keepers give no quote.
        price_e8: the exchanges' price with the impact. Otherwise the price is not known yet, and
            this is the feed's present one, which serves only for estimates.
        wait_s: the time from its block to its fill.
        impact_uusd: what the impact costs.
        spread_uusd: what it costs in addition if the feed publishes no new price in time.
        note: why it may get no quote, or why no keeper has said so; or no text.
    """

    source: PriceSource
    price_e8: int
    wait_s: int
    impact_uusd: int = 0
    spread_uusd: int = 0
    note: str = ""


def expected_fill(connection: Connection, market: Market, change: int) -> ExpectedFill:
    """Return the expected fill of a signed change of a position."""
    quoting = read_quoting(connection, market.chain, market.name)
    wait_s = _wait_s(connection, market.chain, quoting)
    if quoting.price:
        base_e8, price_e8 = quoting.price.quote(change, market.decimals)
        impact_uusd = replace(market, price_e8=abs(price_e8 - base_e8)).notional(change)
        return ExpectedFill("exchanges", price_e8, wait_s, impact_uusd)
    note = quoting.cause and f"no keeper confirms that price and wait: {quoting.cause}"
    if quoting.is_suspended:
        note = (
            f"KEEPERS GIVE NO QUOTE NOW: {quoting.cause}. Without one, the order waits for the"
            f" feed's first round after {QUOTE_S} s, and gets the worst price until then,"
            " which can be far from the feed's present one"
        )
        return ExpectedFill("none", market.price_e8, wait_s, note=note)
    spread_uusd = ppm_ceil(market.notional(change), market.threshold_ppm)
    return ExpectedFill("feed", market.price_e8, wait_s, spread_uusd=spread_uusd, note=note)


def expected_wait_s(connection: Connection, chain: ChainSpec, market: str = "") -> int:
    """Return the time from an order's block to its fill, by default in the first market."""
    return _wait_s(connection, chain, read_quoting(connection, chain, market))


def _wait_s(connection: Connection, chain: ChainSpec, quoting: Quoting) -> int:
    if quoting.is_suspended:
        return QUOTE_S + ROUND_S
    return EXCHANGE_QUOTE_S if quoting.price else fill_s(connection, chain)
