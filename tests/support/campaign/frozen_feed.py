"""An owner is long in one account and short in another, at a venue whose feed then freezes."""

from dataclasses import replace

from keeper.common.units import PPM, ChainId
from keeper.contracts.releases import CURRENT_VERSION
from keeper.network.deploy.margin_terms import with_margin_terms
from keeper.settings.parameters import Parameters
from keeper.snapshot.competition.bids import Bid
from keeper.snapshot.decisions import Decision
from tests.support.campaign.committee import FOUNDERS
from tests.support.campaign.economy import DEPLOYED, LARGE, played_once
from tests.support.campaign.feeds import VENUES, FeedEconomy
from tests.support.contracts import ETH_USD, USD

OWNER = ("long", "short")
LEVERAGE = 4.4
POOL_USD = 5_000_000


class FrozenFeed(FeedEconomy):
    """A network with three feeds and a new plan's margins."""

    def _parameters(self) -> Parameters:
        return with_margin_terms(super()._parameters(), [ChainId(at + 1) for at in VENUES])

    def credit(self, at: int, who: str, notional: float) -> None:
        """Request the credit for a position's margin and fee."""
        ratio = self.parameters.margin.market_of[ETH_USD].credit_ppm / PPM + 0.001
        self.must(at, "Perps", "request_credit", 0, int(abs(notional) * ratio * USD), sender=who)

    def jump(self, share: float, *, is_frozen: bool) -> None:
        """Move the true price at once. A frozen feed keeps the answer that it has."""
        if is_frozen:
            self.feed_prices.setdefault((LARGE, ETH_USD), self.price)
        else:
            self.feed_prices.clear()
        self.price *= 1 + share
        self.let_pass(1)

    def award(self) -> Decision:
        """Auction the only task, and return its award."""
        (task,) = self.auctions.tasks
        assert self.bid({who: [Bid(task.target.subject, task.bonus // 2)] for who in FOUNDERS})
        (decision,) = (made for made in self.snapshot.decisions if made.kind == "Award")
        return decision

    def execute_award(self, decision: Decision) -> None:
        (award,) = (award for award in self.auctions.awards if award.leaf == decision.leaf)
        winner = self.council.bonded[award.ranks[0]]
        self.let_pass(4)
        call = self.award_call(decision, self.id(winner))
        refused = self.submit(LARGE, call, winner)
        assert not refused, refused

    def close_and_settle(self) -> None:
        """Let the feed resume, close both positions, and wait for the payments."""
        self.jump(0, is_frozen=False)
        for who in OWNER:
            self.close(LARGE, who)
        self.let_pass(10)  # a later round would add the spread of an unchanged price
        self.settle()


@played_once
def hedged(notional: int, version: int = CURRENT_VERSION) -> FrozenFeed:
    """Return a network in which both positions are final, and their credits are still valid."""
    net = FrozenFeed(3, replace(DEPLOYED, version=version))
    net.lend(LARGE, "lender", POOL_USD)
    net.settle()
    for who in OWNER:
        net.put(who, notional / LEVERAGE)
        net.credit(LARGE, who, notional)
    net.wait()
    net.let_pass(5)
    net.open(LARGE, "long", notional)
    net.open(LARGE, "short", -notional)
    net.wait()
    assert all(net.position(LARGE, who) for who in OWNER)
    return net


def owner_gain(net: FrozenFeed, move: float, *, is_frozen: bool) -> float:
    """Return the dollars that the owner's wallets gain if a move liquidates one account."""
    net.jump(move, is_frozen=is_frozen)
    net.execute_award(net.award())
    net.let_pass(120)
    net.close_and_settle()
    return net.cash_out(*OWNER)
