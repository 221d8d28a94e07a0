"""Liquidation policies that ration their bond in dollars."""

from collections.abc import Sequence

from msgspec.structs import replace

from policies.api import USD, Act, Decision, LiquidationPolicy, MarketView, TaskQuote


class Capped(LiquidationPolicy):
    """Bids at most $20. The bids for about half of the positions are fixed."""

    def bid(self, quote: TaskQuote, view: MarketView) -> int:
        """Return the profit, up to the limit."""
        return min(quote.profit, 20 * USD)

    def decide(self, view: MarketView, state: bytes) -> tuple[Sequence[Decision], bytes]:
        """Return one decision per open task."""
        decisions, state = super().decide(view, state)
        return [
            replace(one, fixed=one.task[0] % 2 == 0) if isinstance(one, Act) else one
            for one in decisions
        ], state


class CappedRival(LiquidationPolicy):
    """Bids $3 to $18 for a position, so that some of its scaled bids pass $20 and some do not."""

    def bid(self, quote: TaskQuote, view: MarketView) -> int:
        """Return the profit, up to the position's limit."""
        return min(quote.profit, 3 * (1 + quote.task.task[1] % 6) * USD)
