"""Two economic properties of a lender who leaves a pool that open positions need.

| property | statement |
|---|---|
| paid to wait | The lender is paid soon, or earns the highest rate. |
| told why | While it waits, a keeper says that open positions need the pool's capital. |

An owner holds much of a pool's capacity with a long and a short account, and also lends to it.
After a move of the price, another lender asks to leave. The price then stays constant, so that the
lender can earn only fees. Balances and open results come from the contracts.
"""

from random import Random

from keeper.snapshot.queries.outcomes import Refusal, RequestState
from tests.support.campaign.chains import HOUR
from tests.support.campaign.economy import FAST_S, LARGE, SLOW_S, Economy
from tests.support.campaign.paths import FIRST_PRICE, HIGHEST, LOWEST

DAY_S, YEAR_S = 24 * HOUR, 365 * 24 * HOUR
HIGHEST_RATE = 0.6
"""The documented yearly borrowing rate of a fully used pool."""
PAID_S = 2 * HOUR
"""The time after a request from which its unpaid part must earn that rate."""
TRADERS = ("long", "short")


class WaitingRun:
    """One seed's pool and positions. `play` returns each violated property with a detail."""

    def __init__(self, seed: int) -> None:
        self.draw, self.net = Random(seed), Economy((SLOW_S, FAST_S)[seed % 2])
        self.net.does_upkeep = True
        self.rate: float | None = None
        """The yearly rate that the lender earned on its unpaid claim, if it had to wait."""
        self.violations: dict[str, str] = {}

    def play(self) -> dict[str, str]:
        """Let the lender wait for up to two months, until the owner closes its positions."""
        net, lender = self.net, self.net.id("lender")
        share = self._open()
        claim = share * (net.pool(LARGE) - net.open_gains(LARGE, *TRADERS))
        deadline = net.now + PAID_S
        net.leave(LARGE, "lender")
        while net.now < deadline:
            net.let_pass(300)
            net.liquidate()
        dollar_years = 0.0
        # The rate rises only in views, so its first hours have one each.
        for seconds in [HOUR] * 12 + [5 * DAY_S] * self.draw.randint(2, 12):
            if (unpaid := claim - net.tokens(lender)) < claim / 1_000:
                break
            self._check_status()
            dollar_years += unpaid * seconds / YEAR_S
            net.let_pass(seconds)
            net.wait(4 if seconds > HOUR else 0)
        if not dollar_years:
            return {}
        for who in TRADERS:
            net.close(LARGE, who)
        net.settle()
        net.settle()
        self.rate = (net.tokens(lender) - claim) / dollar_years
        if self.rate < HIGHEST_RATE:
            detail = f"a lender waited for ${claim:,.0f} and earned {self.rate:.1%} a year"
            self.violations["paid to wait"] = detail
        return self.violations

    def _check_status(self) -> None:
        """Check what a keeper says about the request, of which a part is still unpaid."""
        row = self.net.pool_requests(LARGE, "lender")[-1]
        if (row.state, row.reason) == (RequestState.WAITING, Refusal.NO_LIQUIDITY):
            self.net.counts["told why"] += 1
        else:
            self.violations.setdefault("told why", f"a waiting lender is told {row}")

    def _open(self) -> float:
        """Fund the pool, open the positions and move the price; return the lender's share."""
        net, draw = self.net, self.draw
        pool, share = draw.choice([5_000, 100_000, 1_000_000]), draw.choice([0.1, 0.5, 0.9])
        net.lend(LARGE, "lender", round(pool * share))
        net.lend(LARGE, "own lender", round(pool * (1 - share)))
        net.settle()
        larger = pool * draw.choice([0.5, 1.2, 1.79, 1.79])
        long, short = draw.sample([larger, larger * draw.choice([0.01, 0.5, 1])], 2)
        for who in TRADERS:
            net.put(who, 2 * larger)  # neither the move nor the fee liquidates them
        net.enter((LARGE, "long", long), (LARGE, "short", -short))
        fall, rise = draw.uniform(LOWEST, FIRST_PRICE), draw.uniform(FIRST_PRICE, HIGHEST)
        net.move_to(draw.choice([FIRST_PRICE, LOWEST, fall, rise]))
        net.settle()
        return share
