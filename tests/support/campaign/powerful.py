"""Parties with power or good timing try to take lenders' money under a new network's plan.

| property | statement |
|---|---|
| closed seats | An outsider's bonds buy no seat. |
| only a brake | A trading governor gains nothing, and delays a lender by at most six hours. |
| timely deposit | A deposit on a chain whose finality stalls pays its owner's loss. |
| one unit | While USDC is below its peg, a newcomer to a pool gains nothing. |

Each run's `play` returns the violated property. `figures` has the amounts that it has judged.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable
from random import Random

from tests.support.campaign.chains import HOUR
from tests.support.campaign.economy import HUB, LARGE, SMALL, played_once
from tests.support.campaign.planned import PlannedEconomy
from tests.support.contracts import ETH_USD, ETHER, USD

POWER_PROPERTIES = ("closed seats", "only a brake", "timely deposit", "one unit")
ROUNDING = 25
"""The dollars that minimum transfers may leave unpaid."""
PAUSE_S, WEEK_S = 6 * HOUR, 168 * HOUR
LEAVE_S = 2 * HOUR
"""Without a pause, a lender whose pool has no positions is paid in this time."""

founded = played_once(PlannedEconomy)


class _Run(ABC):
    def __init__(self, seed: int) -> None:
        self.draw, self.net = Random(seed), founded()
        self.figures: dict[str, float] = {}

    @abstractmethod
    def play(self) -> dict[str, str]:
        """Return the violated property, if any."""

    def _judged(self, name: str, holds: bool) -> dict[str, str]:
        detail = ", ".join(f"{label}: {value:,.0f}" for label, value in self.figures.items())
        return {} if holds else {name: detail}


class OutsiderRun(_Run):
    """An outsider bonds many keepers beside the four founders, and waits for some epochs."""

    def play(self) -> dict[str, str]:
        """Return the violated property, if any."""
        net, hub = self.net, self.net.chains[HUB]
        outsiders = [f"outsider {number}" for number in range(self.draw.randint(9, 12))]
        ether = self.draw.choice([2, 4, 40])
        for name in outsiders:
            hub.index(net.council.join(hub.env, name, ether * ETHER))
        for _ in range(6):
            for seconds in (24 * HOUR, 1_500, 15, 15, 15, HOUR, HOUR, 1_500, 15):
                net.let_pass(seconds)
        seats = len(set(outsiders) & set(net.council.names))
        self.figures = {"ETH": ether * len(outsiders), "seats": seats, "of": len(net.council.names)}
        return self._judged("closed seats", not seats)


class GovernorRun(_Run):
    """The governor holds a long and a short, and pauses whenever a contract lets it."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.pauses = self.draw.choice(
            [[(HUB, bytes(32))], [(HUB, ETH_USD), (LARGE, bytes(32))], [(HUB, bytes(32))] * 2]
        )

    def play(self) -> dict[str, str]:
        """Return the violated property, if any."""
        net, size = self.net, self.draw.choice([1_000_000, 2_900_000])
        net.put("long", size / 4)
        net.put("short", size / 4)
        net.wait()
        net.start(("long", size), ("short", -size))
        waited_s = self._longest_delay(net.copy())
        move = self.draw.choice([-0.35, 0.45])
        for _ in range(23):  # within one pause, and more slowly than a jump beyond the margin
            self._pause(net)
            net.pass_hours(0.25, (1 + move) ** (1 / 23) - 1, step=0.25)
            self._stay_neutral()
        net.close_all("long", "short")
        net.pass_hours(8)
        net.settle()
        debts = sum(min(0, net.margin(who).equity) for who in self._with_legs()) / USD
        self.figures = {
            "gain": net.gain("long", "short") + self._claims(),
            "hours": waited_s / HOUR,
        }
        self.figures["bad debt"] = -debts
        is_brief = waited_s <= PAUSE_S + LEAVE_S
        return self._judged("only a brake", self.figures["gain"] <= 0 and is_brief and not debts)

    def _stay_neutral(self) -> None:
        """Close as much of the winning side as keepers have closed of the other."""
        net = self.net
        excess = net.position(LARGE, "long") + net.position(LARGE, "short")
        if net.order(LARGE, "long" if excess > 0 else "short", abs(excess), closes=True):
            net.fill_orders()

    def _with_legs(self) -> list[str]:
        return [who for who in ("long", "short") if self.net.id(who) in self.net.snapshot.margins]

    def _claims(self) -> float:
        """Return the gains that the pool has yet to pay to the governor's accounts."""
        net = self.net
        owed = (net.margin(who).equity / USD - net.tokens(net.id(who)) for who in self._with_legs())
        return sum(max(0, claim) for claim in owed)

    def _pause(self, net: PlannedEconomy) -> None:
        for at, scope in self.pauses:
            net.send(at, "Breaker", "pause", scope, sender="deployer")

    def _longest_delay(self, net: PlannedEconomy) -> int:
        """Return the seconds until a leaving lender has its dollars, or a week."""
        net.close_all("long", "short")
        self._pause(net)
        since = net.now
        net.wait()
        net.leave(LARGE, "lender")
        while net.cash("lender") < 1_000 and net.now < since + WEEK_S:
            net.ask(HUB, "lender", min(1_000 * USD, net.balance(HUB, net.id("lender"))))
            net.let_pass(net.final_s if net.now < since + 2 * PAUSE_S else 24 * HOUR)
            net.let_pass(10)
            self._pause(net)
        return net.now - since


class StalledChainRun(_Run):
    """A trader answers a fall with a deposit on a chain whose finality stalls, and then closes."""

    def play(self) -> dict[str, str]:
        """Return the violated property, if any."""
        net, draw = self.net, self.draw
        side, slow = draw.choice([1, -1]), draw.choice([SMALL, SMALL, HUB])
        size = draw.choice([500_000, 2_900_000])
        net.put("trader", size / 4)
        net.put("opposite", size)
        net.wait()
        net.start(("trader", side * size), ("opposite", -side * size))
        net.stalled = {slow: net.now}
        net.let_pass(10)
        net.fund(slow, net.id("trader"), size * USD // 2)
        net.paid_in["trader"] += size / 2
        net.let_pass(30)
        net.pass_hours(6, -side * 0.3, step=0.5)
        net.close_all("trader", "opposite")
        net.wait(3)
        net.stalled = {}
        net.settle()
        net.leave(LARGE, "lender")
        net.wait(4)
        forgiven = net.gain("trader") - net.read(LARGE, "realised", net.id("trader")) / USD
        self.figures = {"forgiven": max(0, forgiven), "the lender's gain": net.gain("lender")}
        return self._judged("timely deposit", forgiven <= ROUNDING and net.gain("lender") >= 0)


class DepegRun(_Run):
    """A pool has been paid in WETH. A newcomer lends it cheap USDC, and leaves at once."""

    def play(self) -> dict[str, str]:
        """Return the violated property, if any."""
        net, size = self.net, 2_500_000
        net.put_weth("loser", 0.75 * size)
        net.put("winner", 0.4 * size)
        net.wait()
        net.start(("loser", -size), ("winner", size))
        net.move_to(net.price * 1.24, 0.05)
        net.close_all("loser", "winner")
        net.wait(3)
        net.depeg(self.draw.choice([0.88, 0.88, 0.97, 0.7]))
        lent = self.draw.choice([1_000_000, 9_000_000])
        net.lend(LARGE, "newcomer", lent)
        net.wait(3)
        has_joined = net.shares(LARGE, "newcomer") > 0
        net.leave(LARGE, "newcomer")
        net.wait(3)
        account = net.id("newcomer")
        gain = (net.tokens(account) - lent) * net.usdc + net.weth(account)
        self.figures = {"gain": gain, "in WETH": net.weth(account)}
        return self._judged("one unit", has_joined and gain <= 0)


POWERFUL_RUNS: tuple[Callable[[int], _Run], ...] = (
    OutsiderRun,
    GovernorRun,
    StalledChainRun,
    DepegRun,
)
