"""A liquidation policy that rations its bond in dollars."""

from policies.api import USD, LiquidationPolicy, MarketView, TaskQuote, setting


class Capped(LiquidationPolicy):
    """Bids its profit, up to a limit."""

    limit = setting(20 * USD, "The highest bid in µUSD.", ge=0)

    def bid(self, quote: TaskQuote, view: MarketView) -> int:
        """Return the lower of the profit and the limit."""
        return min(quote.profit, self.limit)
