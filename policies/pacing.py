"""A member's default policy: save the bond for the auctions that the rivals cannot afford.

A win locks its price until finality. In a crash, high bidders run out of bond, and the remaining
tasks sell at the reserve. This policy therefore divides its bid by 1 + μ, as in adaptive pacing
(Balseiro and Gur, 2019). Bonds are public, so it computes μ from them instead of learning it:

    demand = bonuses of the open tasks + forecast · the margin that unhealthy accounts lack
    μ      = 0 while the rivals' free bonds cover the demand, and otherwise
             the larger of a step and the μ at which the own free bond covers all bids

A liquidated account stays in the view until finality, so that margin measures the whole fall.
The step is small, because a high losing bid raises the price that locks a rival's bond.

While μ is 0, the share that it holds back is its profit when all keepers bid alike. A rival that
bids a little more would then win everything. So a keeper that has won less than an even share of
the recent auctions raises its bid, up to the whole profit. Such a win still earns rewards.

It takes every setting of `closer`, so a keeper can change between the two. Its `min_profit` is 0,
because a rival could outbid any amount that it always holds back.
"""

from collections.abc import Sequence

from keeper.common.units import ceil_div
from policies.api import (
    PPM,
    Bond,
    Decision,
    LiquidationPolicy,
    MarketView,
    PastAuction,
    TaskQuote,
    plot,
    setting,
)
from policies.lib.view_index import bonuses_of


class Pacing(LiquidationPolicy):
    """Bids nearly its profit while bonds are ample, and less as they run out."""

    bid_share_ppm = setting(980_000, "Share of the profit above min_profit to bid.", ge=0, le=PPM)
    raise_ppm = setting(20_000, "Share to add while it wins less than an even share.", ge=0, le=PPM)
    min_profit = setting(0, "Minimum profit after the bid, µUSD.", ge=0)
    forecast_ppm = setting(80_000, "Further bonuses to expect per dollar of lacking margin.", ge=0)
    step_ppm = setting(300_000, "The least μ while bonds are scarce; rivals should win.", ge=0)

    def decide(self, view: MarketView, state: bytes) -> tuple[Sequence[Decision], bytes]:
        """Compute μ once, and return one decision per open task."""
        self._mu_ppm = self._multiplier_ppm(view)
        self._share_ppm = self.bid_share_ppm
        if view.tasks and view.bond and not self._mu_ppm and _is_behind(view.auctions):
            self._share_ppm = min(PPM, self.bid_share_ppm + self.raise_ppm)
        plot("μ", self._mu_ppm / PPM)
        return super().decide(view, state)

    def bid(self, quote: TaskQuote, view: MarketView) -> int:
        """Return the paced bid. It reaches the reserve, so pacing declines no profitable task."""
        most = quote.profit - self.min_profit
        paced = most * self._share_ppm // (PPM + self._mu_ppm)
        return min(most, max(paced, quote.task.reserve))

    def _multiplier_ppm(self, view: MarketView) -> int:
        if view.bond is None or not view.tasks:
            return 0
        bonuses = _open_bonuses(view)
        lacking = sum(max(0, account.requirement - account.equity) for account in view.accounts)
        demand = bonuses + lacking * self.forecast_ppm // PPM
        if demand <= sum(rival.free for rival in _active_rivals(view)):
            return 0
        return max(self.step_ppm, bonuses * PPM // max(1, view.bond.free) - PPM)


def _is_behind(auctions: Sequence[PastAuction]) -> bool:
    """Return whether a keeper lacks a whole win to an even share of the auctions that it bid in."""
    entered = [past for past in auctions if past.own_bid is not None]
    even_ppm = sum(ceil_div(PPM, 1 + len(past.rival_bids)) for past in entered)
    return sum(past.won for past in entered) < even_ppm // PPM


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
