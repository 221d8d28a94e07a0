"""Property: one wrong or frozen feed liquidates no account that is healthy at the true price.

Longs and shorts of several leverages trade at two venues, and ETH has two or three feeds. One feed
then jumps, drifts or freezes while the true price moves.
"""

from dataclasses import replace
from random import Random

from keeper.chain.index.observation import SeenPrice
from keeper.common.hashing import keccak
from keeper.contracts.releases import CURRENT_VERSION
from keeper.margin.engine import Engine
from keeper.settings.network import ChainSpec, Feed
from tests.support.campaign.chains import HOUR, USDC, Terms
from tests.support.campaign.economy import CHAINS, DEPLOYED, HUB, LARGE, SMALL, Economy, played_once
from tests.support.contracts import BTC_USD, ETH_USD

FEED_TERMS = {HUB: (HOUR, 5_000), SMALL: (1_200, 1_500), LARGE: (24 * HOUR, 500)}
"""(heartbeat, threshold) of Chainlink's ETH feeds on Ethereum, Base and Arbitrum."""
VENUES = (SMALL, LARGE)


class FeedEconomy(Economy):
    """A network whose feeds are on both venues' chains and, if there are three, on the hub."""

    def __init__(self, feeds: int, terms: Terms = DEPLOYED) -> None:
        self.fed = CHAINS[-feeds:]
        super().__init__(terms=terms)

    def _described(self, at: int, spec: ChainSpec) -> ChainSpec:
        own = {feed.market: feed.address for feed in spec.feeds} | {USDC: keccak(USDC)[:20]}
        markets = (BTC_USD, ETH_USD, USDC) if at in self.fed else ()
        return replace(spec, feeds=tuple(Feed(m, own[m], *FEED_TERMS[at]) for m in markets))

    def _readings(self, at: int) -> list[SeenPrice]:
        """Let a wrong feed have the newest round."""
        return [
            replace(seen, published_at=self.now - ((at, seen.market) not in self.feed_prices))
            for seen in super()._readings(at)
            if at in self.fed
        ]

    def is_truly_healthy(self, account: bytes) -> bool:
        """Return whether an account's final holdings are healthy at the true prices."""
        engine = Engine(self.snapshot.book.marks.replace(prices=self._marks(), payable={}))
        return engine.margin(engine.rows(self.snapshot.legs[account])).healthy


@played_once
def trading(feeds: int, version: int = CURRENT_VERSION) -> FeedEconomy:
    """Return a network with positions of $30,000, named like "long 1 0": side, chain and rank.

    Rank 0 has the least collateral that opens it, and each further rank has $600 more.
    """
    net, positions = FeedEconomy(feeds, replace(DEPLOYED, version=version)), []
    for at in VENUES:
        net.lend(at, "lender", 1_000_000)
        for side, notional, ranks in (("long", 30_000, 3), ("short", -30_000, 2)):
            for rank in range(ranks):
                positions.append((at, f"{side} {at} {rank}", notional))
                net.put(f"{side} {at} {rank}", 1 + 600 * rank)
    net.settle()
    net.enter(*positions)
    assert all(net.position(at, who) for at, who, _ in positions)
    return net


class FeedRun:
    """One seed. `liquidated` counts the tasks of accounts that are truly unhealthy."""

    def __init__(self, seed: int) -> None:
        self.random, self.liquidated = Random(seed), 0
        self.net = trading(2 + seed % 2)
        self.fault = ("jump", "drift", "freeze")[seed % 3]

    def play(self) -> dict[str, str]:
        """Return the violated property, if any, with its first case."""
        net, draw = self.net, self.random
        market = USDC if self.fault != "freeze" and draw.random() < 0.25 else ETH_USD
        feed, direction = (draw.choice(net.fed), market), draw.choice([-1, 1])
        if self.fault == "freeze":  # at the end of a move, which is then reversed
            net.price *= 1 + direction * 0.25
            net.let_pass(1)
            net.feed_prices[feed], net.price = net.price, 2_000.0
        error = draw.choice([1.006, 1.1, 1.5, 1_000]) ** direction
        trend = draw.uniform(-0.015, 0.015)
        for step in range(20):
            net.price *= 1 + trend + draw.uniform(-0.005, 0.005)
            if self.fault != "freeze":
                factor = error if self.fault == "jump" else (1 + direction * step**2 / 800)
                net.feed_prices[feed] = factor * (net.usdc if market == USDC else net.price)
            net.let_pass(draw.choice([5, 40, 700]))
            for task in net.auctions.tasks:
                if net.is_truly_healthy(task.target.account):
                    case = f"{self.fault} to {net.feed_prices[feed]:.2f}, ETH at {net.price:.2f}"
                    return {"one feed": case}
                self.liquidated += 1
            net.liquidate()
        return {}
