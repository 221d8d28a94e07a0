"""The custom filling policy of the `orders` scenario and of the routing tutorial."""

from policies.api import USD, FillingPolicy, MarketView, OrderQuote


class Rebates(FillingPolicy):
    """Offers the user an order's fee, less the gas and 0.015 % of its value."""

    most_value = 200_000 * USD  # the largest order to fill; the default is half of that

    def bid(self, quote: OrderQuote, view: MarketView) -> int:
        """Return the rebate."""
        return quote.fee - quote.gas_cost - quote.value * 15 // 100_000
