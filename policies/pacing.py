"""A liquidation policy that saves its bond for the auctions that its rivals cannot afford.

A win locks its price until finality. In a crash, high bidders run out of bond, and the remaining
tasks sell at the reserve. This policy therefore bids profit / (1 + μ), as in adaptive pacing
(Balseiro and Gur, 2019). Bonds are public, so it computes μ from them instead of learning it:

    capacity  = bidders · the rivals' mean bond, because prices fall only when theirs run out
    load      = (locked bonds + bonuses of the open tasks) / capacity
    shortfall = (bonuses of the open tasks − own free bond) / own bond, and at least 0
    μ         = 0 while the load is below a threshold, and then step + strength · shortfall

The step is small, because a high losing bid raises the price that locks a rival's bond.
"""

from collections.abc import Sequence

from policies.api import (
    PPM,
    Bond,
    Decision,
    LiquidationPolicy,
    MarketView,
    TaskQuote,
    plot,
    setting,
)
from policies.lib.view_index import bonuses_of


class Pacing(LiquidationPolicy):
    """Bids its whole profit while bonds are ample, and less as they run out."""

    threshold_ppm = setting(300_000, "Load of the bonds above which bids fall.", ge=0)
    step_ppm = setting(100_000, "μ at that load; it should let the rivals win.", ge=0)
    strength_ppm = setting(3 * PPM, "Rise of μ with the shortfall of the own bond.", ge=0)

    def decide(self, view: MarketView, state: bytes) -> tuple[Sequence[Decision], bytes]:
        """Compute μ once, and return one decision per open task."""
        self._mu_ppm = self._multiplier_ppm(view)
        plot("μ", self._mu_ppm / PPM)
        return super().decide(view, state)

    def bid(self, quote: TaskQuote, view: MarketView) -> int:
        """Return the paced bid. It reaches the reserve, so pacing declines no profitable task."""
        paced = quote.profit * PPM // (PPM + self._mu_ppm)
        return min(quote.profit, max(paced, quote.task.reserve))

    def _multiplier_ppm(self, view: MarketView) -> int:
        if view.bond is None or not view.tasks:
            return 0
        rivals = _active_rivals(view)
        bonds = (view.bond, *rivals)
        mean_rival = sum(rival.total for rival in rivals) // max(1, len(rivals))
        capacity = len(bonds) * mean_rival
        bonuses = _open_bonuses(view)
        locked = sum(bond.total - bond.free for bond in bonds)
        if (locked + bonuses) * PPM < self.threshold_ppm * capacity:
            return 0
        shortfall = max(0, bonuses - view.bond.free)
        return self.step_ppm + self.strength_ppm * shortfall // max(1, view.bond.total)


def _open_bonuses(view: MarketView) -> int:
    """Return the tasks' bonuses, without those for which a node only bids in advance."""
    healthy = {account.account for account in view.accounts if account.health_ppm >= PPM}
    bonuses = bonuses_of(view)
    return sum(bonuses.get(task.task, 0) for task in view.tasks if task.account not in healthy)


def _active_rivals(view: MarketView) -> Sequence[Bond]:
    """Return the bonds of the rivals that have bid lately, or all before the first auction."""
    if not view.auctions:
        return view.rival_bonds
    bidders = {keeper for past in view.auctions for keeper, _ in past.rival_bids}
    return [rival for rival in view.rival_bonds if rival.keeper in bidders or rival.locks]
