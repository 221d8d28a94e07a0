"""Two economic properties, checked from a pool's first loan to its last lender's withdrawal.

| property | statement |
|---|---|
| pool value | Without positions, a pool is worth its tokens. Leaving early avoids no loss. |
| no subsidy | On a gradual path, everyone gets what the venues recorded, apart from fees. |

One owner is the only lender of the small pool. Its account `HEDGE` holds opposite positions at the
two venues, and `WINNER` offsets the one at the large pool, so the owner has no net exposure.
The checks read balances, positions and realised results from the contracts.
"""

from collections import defaultdict
from random import Random

from tests.support.campaign.chains import HOUR
from tests.support.campaign.economy import FAST_S, HUB, LARGE, SLOW_S, SMALL, Economy
from tests.support.campaign.paths import FIRST_PRICE, PricePath, random_path
from tests.support.campaign.waiting import HIGHEST_RATE, YEAR_S
from tests.support.contracts import E8, USD

HEDGE, WINNER, OWN_LENDER = OWNER = ("hedge", "winner", "own lender")
TRADERS = (HEDGE, WINNER, "honest hedger", "bull", "bear")
LENDERS = ("early lender", "next lender", "last lender")
"""They lend equal amounts to the large pool. The first leaves before the positions close."""
VENUES = (SMALL, LARGE)
CAPACITY = 1.75
"""The notional that a dollar of a pool backs on each side, a little below the limit of 1.8."""
ROUNDING = 25
"""Dollars that can stay unpaid, because each transfer and each account has a minimum."""


class SolvencyRun:
    """One seed's pools, positions and path. `play` returns each violated property with a detail."""

    def __init__(self, seed: int, path: PricePath | None = None) -> None:
        self.draw = draw = Random(seed)
        self.insured = draw.choice([0, 100_000])
        self.net = Economy((SLOW_S, FAST_S)[seed % 2], self.insured)
        self.net.does_upkeep, self.net.bid_share = True, draw.choice([0, 0.9])
        self.lent = {
            SMALL: draw.choice([200, 5_000, 50_000, 280_000]),
            LARGE: draw.choice([900_000, 3_000_000]),
        }
        self.shares_small_pool, self.tries_flow = draw.random() < 0.5, draw.random() < 0.5
        self.path = path or random_path(draw, self.net.final_s)
        self.most_fee = defaultdict[str, float](float)
        """Trader → the borrowing fee of its positions at the highest rate."""
        self.violations: dict[str, str] = {}

    def play(self) -> dict[str, str]:
        """Open the positions, follow the path, close everything, and check who got what."""
        net = self.net
        self._open()
        self._follow_path()
        net.leave(LARGE, LENDERS[0])
        self._allow_fee(self._settle())
        for at in VENUES:
            for who in TRADERS:
                net.close(at, who)
        self._settle(3)
        assert not any(net.position(at, who) for at in VENUES for who in TRADERS)
        net.leave(SMALL, OWN_LENDER)
        for who in LENDERS[1:]:
            net.leave(LARGE, who)
            self._settle(2)
        if self.path.is_gradual:
            self._check_subsidies()
        self._check_pool_values()
        return self.violations

    def gain(self, *people: str) -> float:
        """Return what people hold in vaults and wallets beyond their deposits."""
        net = self.net
        return sum(net.tokens(net.id(who)) + net.cash(who) - net.paid_in[who] for who in people)

    def _open(self) -> None:
        net, draw = self.net, self.draw
        net.lend(SMALL, OWN_LENDER, self.lent[SMALL])
        for who in LENDERS:
            net.lend(LARGE, who, self.lent[LARGE] // len(LENDERS))
        net.settle()
        side = self.path.direction * draw.choice([1, 1, 1, -1])
        size = side * CAPACITY * self.lent[SMALL] * draw.uniform(0.7, 1)
        rest = min(CAPACITY * self.lent[LARGE] - abs(size) - 400_000, 1_000_000)
        positions = [(LARGE, "bull", draw.random() * rest), (LARGE, "bear", -draw.random() * rest)]
        if self.shares_small_pool:
            size /= 2
            positions += [(SMALL, "honest hedger", size), (LARGE, "honest hedger", -size)]
        for who in TRADERS:
            net.put(who, 150)  # the minimum behind a credit
        started = net.now
        net.enter((SMALL, HEDGE, size), *positions)
        if self.tries_flow:
            self._open_by_flow(side * 400_000)
        size = net.position(SMALL, HEDGE) * net.price / E8
        net.enter((LARGE, HEDGE, -size), (LARGE, WINNER, size))
        net.settle()
        net.withdraw_most(HEDGE, halvings=3)
        self._allow_fee(net.now - started + 3 * HOUR)  # fees are hourly, and prices rise

    def _open_by_flow(self, notional: float) -> None:
        """Try to open more than the small pool's limit allows."""
        net = self.net
        net.put(HEDGE, 1.05 * net.ratio * abs(notional))
        net.credit(SMALL, HEDGE, abs(notional) + net.size(SMALL, HEDGE) * net.price / E8)
        net.wait(2)
        leg = net.trade_leg(SMALL, HEDGE, net.units(notional))
        flow, refused = net.try_lock((HEDGE, leg))
        if refused == "perps: insufficient pool credit":
            return
        assert not refused, refused
        net.wait(3)
        net.pay(flow, HEDGE, leg)
        net.settle()

    def _follow_path(self) -> None:
        net = self.net
        for number, (price, seconds) in enumerate(self.path.steps):
            net.price, end = price, net.now + seconds
            self._allow_fee(seconds)
            if number % 8 == 7:
                net.ask(HUB, HEDGE, net.balance(HUB, net.id(HEDGE)) // 4)
            net.let_pass(1)
            self._liquidate()
            while end - net.now > 15:  # an auction and a fill take that long
                net.let_pass(min(end - net.now - 15, max(150, net.final_s + 5)))
                self._liquidate()
            net.now = max(net.now, end)

    def _liquidate(self) -> None:
        """Execute the tasks, and let the owner close what they have left unhedged."""
        net = self.net
        net.liquidate()
        excess = net.size(LARGE, WINNER) - net.size(LARGE, HEDGE)
        if net.order(LARGE, WINNER if excess > 0 else HEDGE, abs(excess), closes=True):
            net.let_pass(1)

    def _settle(self, hours: int = 1) -> int:
        """Wait for some hours and at least six finality periods; return the seconds."""
        net, started = self.net, self.net.now
        while net.now - started < max(hours * HOUR, 6 * net.final_s):
            net.let_pass(SLOW_S + 5)
            self._liquidate()
            net.let_pass(5)
        return net.now - started

    def _allow_fee(self, seconds: int) -> None:
        price = max(self.net.price, FIRST_PRICE)  # a position pays at least on its entry cost
        for who in TRADERS:
            notional = sum(self.net.size(at, who) for at in VENUES) * price / E8
            self.most_fee[who] += notional * HIGHEST_RATE * seconds / YEAR_S

    def _recorded(self, account: bytes) -> float:
        """Return an account's results at the venues. A pool bears its deleveraging's bonuses."""
        net = self.net
        result: float = sum(net.read(at, "realised", account) for at in VENUES) / USD
        for award in net.awards:
            if award.task.pool:
                result += net.bonuses[award.leaf] * (account == award.task.target.account)
                result -= net.bonuses[award.leaf] * (account == net.pool_id(award.task.pool - 1))
        return result

    def _require(self, holds: bool, name: str, detail: str) -> None:
        if not holds:
            self.violations.setdefault(name, detail)

    def _check_subsidies(self) -> None:
        net, name = self.net, "no subsidy"
        if not self.shares_small_pool:
            gain = self.gain(*OWNER)
            self._require(gain <= ROUNDING, name, f"the owner without exposure gained ${gain:,.0f}")
        for at, lenders in ((LARGE, LENDERS), (SMALL, (OWN_LENDER,))):
            lost = self._recorded(net.pool_id(at)) - self.gain(*lenders) - net.pool(at)
            self._require(lost <= ROUNDING, name, f"pool {at} lost ${lost:,.0f} beyond its trades")
        paid = self.insured + self._recorded(net.insurance) - net.tokens(net.insurance)
        self._require(paid <= ROUNDING, name, f"insurance paid ${paid:,.0f}")
        for who in TRADERS:
            extra = self.gain(who) - self._recorded(net.id(who))
            is_exact = -self.most_fee[who] - ROUNDING <= extra <= ROUNDING
            self._require(is_exact, name, f"{who} got ${extra:+,.0f} beside its recorded result")

    def _check_pool_values(self) -> None:
        net, name = self.net, "pool value"
        early, following, last = (self.gain(who) for who in LENDERS)
        is_fair = early <= last + ROUNDING and abs(following - last) <= ROUNDING
        results = f"equal lenders got ${early:+,.0f}, ${following:+,.0f} and ${last:+,.0f}"
        self._require(is_fair, name, results)
        for at in VENUES:
            left = net.pool(at)
            self._require(left <= ROUNDING, name, f"pool {at} kept ${left:,.0f} from its lenders")
        # A gift shows a pool's remaining debts, because transfers pay them with it.
        before = self._pools_with_lenders()
        for at in VENUES:
            net.fund(HUB, net.pool_id(at), 1_000_000 * USD)
        self._settle()
        for at, after in self._pools_with_lenders().items():
            owed = before[at] + 1_000_000 - after
            self._require(owed <= ROUNDING, name, f"pool {at} owed ${owed:,.0f} beyond its tokens")

    def _pools_with_lenders(self) -> dict[int, float]:
        lenders = {SMALL: (OWN_LENDER,), LARGE: LENDERS}
        return {at: self.net.pool(at) + self.gain(*lenders[at]) for at in VENUES}
