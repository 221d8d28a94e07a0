"""A liquidation policy that saves its bond for the auctions that its rivals cannot afford.

A win locks its price until finality. In a crash, high bidders run out of bond, and the remaining
tasks sell at the reserve. This policy therefore bids profit / (1 + μ), as in adaptive pacing
(Balseiro and Gur, 2019). Bonds are public, so it computes μ from them instead of learning it:

    load = (locked bonds + bonuses of the open tasks) / all bidders' bonds
    μ    = strength · (load − threshold), and at least 0
"""

from collections.abc import Sequence

from policies.api import PPM, Decision, LiquidationPolicy, MarketView, TaskQuote, plot, setting
from policies.lib.view_index import bonuses_of


class Pacing(LiquidationPolicy):
    """Bids its whole profit while bonds are ample, and less as they run out."""

    threshold_ppm = setting(250_000, "Load of the bonds above which bids fall.", ge=0)
    strength_ppm = setting(PPM, "Rise of μ with the load; 0 always bids the profit.", ge=0)

    def decide(self, view: MarketView, state: bytes) -> tuple[Sequence[Decision], bytes]:
        """Compute μ once, and return one decision per open task."""
        self._mu_ppm = max(0, load_ppm(view) - self.threshold_ppm) * self.strength_ppm // PPM
        plot("μ", self._mu_ppm / PPM)
        return super().decide(view, state)

    def bid(self, quote: TaskQuote, view: MarketView) -> int:
        """Return the paced bid. It reaches the reserve, so pacing never delays a liquidation."""
        paced = quote.profit * PPM // (PPM + self._mu_ppm)
        return min(quote.profit, max(paced, quote.task.reserve))


def load_ppm(view: MarketView) -> int:
    """Return the share of the bidders' bonds that awards and open tasks need; 0 without tasks."""
    if view.bond is None or not view.tasks:
        return 0
    bidders = {keeper for past in view.auctions for keeper, _ in past.rival_bids}
    rivals = [
        rival
        for rival in view.rival_bonds
        if rival.keeper in bidders or rival.locks or not view.auctions
    ]
    total = sum(bond.total for bond in (view.bond, *rivals))
    free = sum(bond.free for bond in (view.bond, *rivals))
    return (total - free + sum(bonuses_of(view).values())) * PPM // max(1, total)
