"""A `PlannedEconomy` in which a test places orders and decides who sends their quotes."""

from functools import cache

from tests.support.campaign.economy import LARGE
from tests.support.campaign.planned import PlannedEconomy
from tests.support.contracts import E8, ETH_USD, USD


class QuotedEconomy(PlannedEconomy):
    """Amounts are dollars, and orders go to the venue LARGE unless another is named."""

    def halt(self, seconds: int) -> None:
        """Let blocks and feeds go on without a view."""
        self.now += seconds
        for at, chain in enumerate(self.chains):
            chain.go_on(self.now)
            self._publish(at)

    def soon(self) -> None:
        """Let a view quote the due orders, and fill them."""
        self.let_pass(4)
        self.let_pass(2)

    def grant(self, at: int = LARGE, **notionals: float) -> None:
        """Give people the credit for a notional."""
        for who, notional in notionals.items():
            self.credit(at, who, 1.02 * notional)
        self.let_pass(10)
        self.let_pass(10)

    def prepare(self, **notionals: float) -> None:
        """Give people the collateral and the credit for a notional."""
        for who, notional in notionals.items():
            self.put(who, abs(notional) / 3.5 + 200)
        self.wait()
        self.grant(LARGE, **notionals)

    def hold(self, **notionals: float) -> None:
        """Open positions, and wait until their impact has passed."""
        self.prepare(**notionals)
        for who, notional in notionals.items():
            self.place(who, notional)
        self.soon()
        self.let_pass(70)

    def try_order(
        self, who: str, notional: float, *, closes: bool = False, limit: float = 0, at: int = LARGE
    ) -> str:
        """Return why an order is refused, or no text. A close of 0 closes the whole position."""
        self.ordered.add((at, who))
        size = abs(self.position(at, who)) if closes and not notional else self.units(notional)
        return self.send(
            at, "Perps", "order", 0, ETH_USD, size, closes, int(limit * E8), sender=who
        )

    def place(
        self, who: str, notional: float, *, closes: bool = False, limit: float = 0, at: int = LARGE
    ) -> None:
        """Place an order that the venue must take."""
        refused = self.try_order(who, notional, closes=closes, limit=limit, at=at)
        assert not refused, refused

    def fire(self, who: str, side: int) -> None:
        self.must(LARGE, "Perps", "trigger", self.id(who), side)

    def end(self, who: str) -> str:
        """End an order as its owner can, and return why that failed, if it did."""
        return self._fill_oldest(LARGE, self.id(who))

    def without_fills(self, minutes: int) -> None:
        """Let views pass while nobody sends a fill."""
        for _ in range(minutes // 10):
            self.let_pass(595, fill=False)
            self.let_pass(5, fill=False)

    def notional(self, who: str, at: int = LARGE) -> float:
        return self.position(at, who) * self.price / E8

    def result(self, *people: str, at: int = LARGE) -> float:
        """Return the people's realised and open results at the true price."""
        total = 0.0
        for account in map(self.id, people):
            size, quote, _ = self.read(at, "position", account, ETH_USD)
            total += (self.read(at, "realised", account) + quote) / USD + size * self.price / E8
        return total

    def room(self) -> float:
        """Return the notional that the pool's credit still allows."""
        free = self.read(LARGE, "credit", self.pool_id(LARGE))[0] - self.read(LARGE, "at_risk")
        return float(2 * free / USD)


_first = cache(QuotedEconomy)


def new_economy() -> QuotedEconomy:
    """Return a fresh copy of an economy whose lender has $3,000,000 in the pool LARGE."""
    return _first().copy()
