"""The economic property "small lenders": they move a rate no more than their leaving would.

Lenders with 1 % of a pool ask for random parts of their shares, while a slow chain or a stale price
may delay them. In a copy of the network they have left before that delay. The check compares the
rates of both networks in every view.
"""

from random import Random

from keeper.common.units import PPM
from keeper.contracts.records.ledger import decode
from keeper.contracts.records.positions import LEDGER_STATE
from tests.support.campaign.chains import HOUR
from tests.support.campaign.economy import FAST_S, HUB, LARGE, SLOW_S, Economy
from tests.support.contracts import ETH_USD

POOL = 1_000_000
TOLERANCE_PPM = 100
"""The two pools earn slightly different fees."""


class SmallLendersRun:
    """One seed's pool and lenders. `play` returns the violated property with a detail."""

    def __init__(self, seed: int) -> None:
        self.draw, self.net = Random(seed), Economy((SLOW_S, FAST_S)[seed % 2])
        self.lenders = [f"small {number}" for number in range(self.draw.choice([1, 4, 10]))]
        self.delay = ("slow chain", "stale price", "none")[seed % 3]

    def play(self) -> dict[str, str]:
        """Let the lenders ask for six hours."""
        net, draw = self.net, self.draw
        self._open()
        left = net.copy()
        for who in self.lenders:
            left.leave(LARGE, who)
        for network in (net, left):
            network.settle()
            if self.delay == "slow chain":
                network.chains[HUB].final_s = 2 * HOUR
            elif self.delay == "stale price":
                network.unobserved.add(ETH_USD)
        assert all(left.tokens(left.id(who)) for who in self.lenders)
        for _ in range(18):
            part, who = draw.choice([1, 1, PPM // 2, PPM]), draw.choice(self.lenders)
            net.send(LARGE, "House", "leave", 0, part, sender=who)
            rate, bound = (_rate_after(network, HOUR // 3) for network in (net, left))
            if rate > bound + TOLERANCE_PPM:
                detail = f"the rate is {rate / PPM:.2%}, and {bound / PPM:.2%} without them"
                return {"small lenders": detail}
        return {}

    def _open(self) -> None:
        net, draw = self.net, self.draw
        net.lend(LARGE, "lender", POOL * 99 // 100)
        for who in self.lenders:
            net.lend(LARGE, who, POOL // 100 // len(self.lenders))
        net.settle()
        size = POOL * draw.choice([0.2, 1, 1.45])
        net.put("long", size)
        net.enter((LARGE, "long", size))
        net.move_to(draw.choice([2_000, 2_000, 1_000]), most=0.08)


def _rate_after(net: Economy, seconds: int) -> int:
    """Let time pass, and return the pool's rate, or the one towards which it is rising."""
    net.let_pass(seconds)
    index = decode(net.snapshot.state.rules[LEDGER_STATE]).borrowing[net.chains[LARGE].spec.id]
    return max(index.rate_ppm, index.target_ppm)
