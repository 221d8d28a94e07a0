"""The policies with which a keeper joins the scenario `arena`. `Keen` is the README's."""

from policies.api import FillingPolicy, LiquidationPolicy, MarketView, OrderQuote, TaskQuote


class Keen(LiquidationPolicy):
    """Bids 99 % of a liquidation's profit."""

    def bid(self, quote: TaskQuote, view: MarketView) -> int:
        """Return the bid."""
        return quote.profit * 99 // 100


class KeenFiller(FillingPolicy):
    """Offers 99 % of an order's profit as a rebate."""

    def bid(self, quote: OrderQuote, view: MarketView) -> int:
        """Return the rebate."""
        return quote.profit * 99 // 100
