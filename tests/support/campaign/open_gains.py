"""The economic property "spent once": at a constant price, solvent accounts leave no bad debt.

One owner has a hedge across both venues, an account that mirrors one side of it, all shares of the
pool `SMALL`, and a bonded keeper. A large move gives the hedge an open gain at the owner's pool.
The price then stays constant, and the owner acts in a random order. The check reads the insurance
fund, the other pool and the owner's balances from the contracts.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from random import Random

from keeper.contracts.quotes import QUOTE_S
from keeper.snapshot.competition.bids import Bid
from tests.support.campaign.chains import FEEDS
from tests.support.campaign.economy import DEPLOYED, FAST_S, HUB, LARGE, SLOW_S, SMALL, Economy
from tests.support.contracts import BTC_USD, E8, ETH_USD, USD

OWNER = ("hedge", "mirror", "own lender", "own keeper")
INSURANCE, OTHER_POOL, TOLERANCE = 100_000, 3_000_000, 25
ROUND_TRIP_COST = 0.011
"""The spread of a quiet feed with a threshold of 0.5 %, and the trading fee, twice each."""
FILL_S = 41
"""An order is filled after this long if its feed publishes nothing."""


class _Outbid(Economy):
    """The owner's keeper bids slightly more than the members for every task."""

    def bid(self, bids: Mapping[str, Sequence[Bid]]) -> bool:
        own = [replace(bid, price=bid.price + 1) for bid in next(iter(bids.values()))]
        return super().bid({**bids, "own keeper": own})


class OpenGainRun:
    """One seed's owner. `play` returns the violated property with a detail."""

    def __init__(self, seed: int) -> None:
        version = (DEPLOYED.version, 4, 6)[seed // 2 % 3]  # the rules alone must suffice
        self.draw, terms = Random(seed), replace(DEPLOYED, threshold_ppm=5_000, version=version)
        if version == DEPLOYED.version:
            terms = replace(terms, order_delay_s=QUOTE_S)
        self.net = _Outbid((SLOW_S, FAST_S)[seed % 2], INSURANCE, terms)
        self.round_trips = 0

    def play(self) -> dict[str, str]:
        """Play the steps that would spend the gain twice, with random actions between them."""
        net, draw = self.net, self.draw
        self._open()
        others = [self._withdraw, self._request_credit, self._lend, self._leave, net.wait]
        actions = [self._withdraw, self._close_other_venue, self._request_credit, self._churn]
        for action in draw.choices([*others, self._churn], k=draw.randint(0, 4)):
            actions.insert(draw.randint(0, len(actions)), action)
        for action in actions:
            action()
        self._close_other_venue()
        net.close(SMALL, "hedge")
        self._order(BTC_USD, self._btc(), closes=True)
        net.settle()
        self._leave()
        net.settle()
        net.settle()
        return self._check()

    def _check(self) -> dict[str, str]:
        net = self.net
        gain = sum(net.tokens(net.id(who)) + net.cash(who) - net.paid_in[who] for who in OWNER)
        earned = net.read(LARGE, "realised", net.pool_id(LARGE)) / USD
        unpaid = max(0, OTHER_POOL + earned - net.pool(LARGE))
        bad_debt = unpaid + max(0, INSURANCE - net.tokens(net.insurance))
        detail = f"others lost ${bad_debt:,.0f}, and the owner gained ${gain:,.0f}"
        return {"spent once": detail} if max(bad_debt, gain) > TOLERANCE else {}

    def _open(self) -> None:
        net, draw, hub = self.net, self.draw, self.net.chains[HUB]
        hub.index(net.council.join(hub.env, "own keeper", 10 * 10**18))
        size, move = draw.choice([100_000, 1_000_000]), draw.choice([-0.6, -0.5, -0.3, 0.5])
        net.lend(SMALL, "own lender", 3 * size)
        net.lend(LARGE, "lender", OTHER_POOL)
        net.settle()
        size *= 1 if move > 0 else -1
        net.enter((SMALL, "hedge", size), (LARGE, "hedge", -size), (LARGE, "mirror", size))
        net.move_to(net.price * (1 + move), most=0.08)
        assert net.open_gains(SMALL, "hedge") > abs(size) / 4

    def _value(self) -> float:
        return self.net.size(SMALL, "hedge") * self.net.price / E8

    def _spare(self) -> int:
        """Return the µUSD that the hedge does not need for twice its position."""
        net = self.net
        equity = (
            net.margin("hedge").initial_equity if net.id("hedge") in net.snapshot.margins else 0
        )
        spare = equity - int(2.1 * net.ratio * self._value() * USD)
        return max(0, min(spare, net.balance(HUB, net.id("hedge"))))

    def _withdraw(self) -> None:
        self.net.ask(HUB, "hedge", self._spare())
        self.net.wait(2)

    def _lend(self) -> None:
        self.net.send(SMALL, "House", "lend", 0, self._spare() // 2, sender="hedge")
        self.net.wait()

    def _leave(self) -> None:
        for who in ("own lender", "hedge"):
            self.net.leave(SMALL, who)

    def _close_other_venue(self) -> None:
        for who in ("hedge", "mirror"):
            self.net.close(LARGE, who)
        self.net.wait(2)

    def _request_credit(self) -> None:
        """Deposit more after each refusal, so that the credit has about the least collateral."""
        net = self.net
        net.credit(SMALL, "hedge", 2 * self._value())
        for _ in range(12):
            net.wait()
            if self._credit_left_s() > 2 * FILL_S:
                return
            net.put("hedge", (net.open_gains(SMALL, "hedge") + net.ratio * self._value()) / 8 + 100)

    def _credit_left_s(self) -> int:
        return int(self.net.read(SMALL, "credit", self.net.id("hedge"))[2]) - self.net.now

    def _churn(self) -> None:
        """Pay the own pool for round trips in BTC, and realise as much gain as they cost."""
        net, account = self.net, self.net.id("hedge")
        net.stale = {(SMALL, feed) for feed, _ in FEEDS.values()}  # a constant price has no round
        while self._credit_left_s() > FILL_S and (size := net.size(SMALL, "hedge")):
            spare = net.read(SMALL, "credit", account)[0] / USD - 0.05 * self._value()
            held, lot = self._btc(), int(max(0, spare) / 0.11 / net.btc_price * E8)
            for opening in (held, held, lot):
                self.round_trips += self._order(BTC_USD, held, closes=True)
                self._order(BTC_USD, opening)
            cost = 3.05 * ROUND_TRIP_COST * held * net.btc_price / E8
            gain = abs(net.price - 2_000) - net.price * ROUND_TRIP_COST / 2
            self._order(ETH_USD, min(size, int(cost / gain * E8)), closes=True)
            net.let_pass(FILL_S)
            net.liquidate()
        net.stale = set()
        net.let_pass(FILL_S)

    def _btc(self) -> int:
        return int(self.net.read(SMALL, "position", self.net.id("hedge"), BTC_USD)[0])

    def _order(self, market: bytes, size: int, *, closes: bool = False) -> bool:
        net = self.net
        net.ordered.add((SMALL, "hedge"))
        refused = net.send(SMALL, "Perps", "order", 0, market, size, closes, 0, sender="hedge")
        if not refused and net.quotes.venues:  # such a venue takes one order at a time
            net.let_pass(FILL_S)
        return not refused
