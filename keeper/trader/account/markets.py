"""Read the terms of a market at one venue."""

from dataclasses import dataclass

from keeper.common.amounts import format_units
from keeper.common.units import ceil_div, ppm_ceil, symbol_text
from keeper.settings.network import ChainSpec
from keeper.trader.account.newest import read_venue
from keeper.trader.connection.errors import RefusedError
from keeper.trader.connection.session import Connection


@dataclass(frozen=True, slots=True)
class Market:
    """A market at one venue, with its latest price.

    Args:
        initial_ppm: the initial margin ratio.
        max_funding_ppm: the daily funding rate once longs less shorts reach `skew_scale`.
        gap_ppm: the price jump that the venue's liquidity pool must be able to cover.
        fill_fee: µUSD paid to the caller that executes an order. It is None at a venue of the
            first release, where orders trade at once.
        threshold_ppm: the move at which the feed publishes a round.
        is_quoted: whether members vote for the prices of orders, as from contract version 7 on.
    """

    chain: ChainSpec
    name: str
    decimals: int
    price_e8: int
    initial_ppm: int
    fee_ppm: int
    max_funding_ppm: int
    skew_scale: int
    gap_ppm: int
    fill_fee: int | None
    threshold_ppm: int = 0
    is_quoted: bool = False

    def notional(self, size: int) -> int:
        """Return the value of a size in µUSD."""
        return ceil_div(abs(size) * self.price_e8, 10 ** (self.decimals + 2))

    def size_for(self, value_uusd: int) -> int:
        """Return the largest size that is worth at most a value, or 0 without a price."""
        if self.price_e8 <= 0:
            return 0
        return int(value_uusd * 10 ** (self.decimals + 2) // self.price_e8)

    def fees(self, size: int) -> int:
        """Return the trading and fill fees of an order in µUSD."""
        return ppm_ceil(self.notional(size), self.fee_ppm) + (self.fill_fee or 0)

    def worst_price(self, slippage_ppm: int, *, buys: bool) -> int:
        """Return the limit that accepts a price so much worse than the latest."""
        return self.price_e8 + ppm_ceil(self.price_e8, slippage_ppm) * (1 if buys else -1)

    def bound(self, *, buys: bool) -> int:
        """Return the latest price, worsened by the threshold. A quiet feed gives that price."""
        return self.worst_price(self.threshold_ppm, buys=buys)

    def describe(self, size: int, close: bool) -> str:
        """Return an order in words."""
        action = "close" if close else "open a long of" if size > 0 else "open a short of"
        return f"{action} {format_units(abs(size), self.decimals)} {self.name}"


def market_terms(connection: Connection, chain: ChainSpec, name: bytes) -> tuple[Market, bytes]:
    """Return a listed market with a price of 0, and the address of its feed."""
    (row,) = read_venue(connection, chain, "market", name)
    _, feed, _, decimals, initial, _, fee, _, max_funding, skew_scale, threshold, gap = row
    try:
        (fill_fee,) = read_venue(connection, chain, "fill_fee")
    except RefusedError:
        fill_fee = None
    is_quoted = connection.spec.contracts_on(chain.id).quotes_orders
    terms = initial, fee, max_funding, skew_scale, gap, fill_fee, threshold, is_quoted
    return Market(chain, symbol_text(name), decimals, 0, *terms), bytes.fromhex(feed[2:])
