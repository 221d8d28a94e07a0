"""The campaign's attackers that need no key: many small accounts, dust, bonds, and liquidations."""

from typing import TYPE_CHECKING

from tests.support.campaign.chains import HOUR, PUBLIC_S
from tests.support.contracts import E8, ETH_USD, ETHER, USD

if TYPE_CHECKING:
    from tests.support.campaign.moves import Campaign

MAX_BONDERS, MAX_GAMBLERS = 16, 24
"""Bounds per run, which keep its views fast."""


class Attackers:
    """Each public method is a move; `each_view` continues what a move has begun."""

    def __init__(self, run: Campaign) -> None:
        self.run, self.dusting_until = run, 0
        self.bonders: list[str] = []
        self.gamblers: list[str] = []

    def flood(self, at: int, actor: str) -> None:
        """Open dust accounts, and send requests from accounts that hold nothing."""
        run, draw = self.run, self.run.random
        token = run.chains[at].env.at["DevToken"]
        for _ in range(draw.choice([1, 10])):
            run.fund(at, run.id(f"dust {draw.randrange(500)}"), draw.choice([1, 1, USD - 1]))
            index, asset = draw.randrange(300), draw.choice([token, draw.randbytes(20)])
            amount = draw.choice([1, USD, 2**95])
            run.send(at, "Vault", "request_withdraw", index, asset, amount, token, sender="sybil")
            run.send(at, "Perps", "request_credit", index, amount, sender="sybil")

    def dust(self, at: int, actor: str) -> None:
        """For up to two days, send one unit to every debtor and to insurance in every view."""
        self.dusting_until = self.run.now + self.run.random.randint(1, 48) * HOUR

    def each_view(self) -> None:
        """Send the dust."""
        run = self.run
        debtors = list(run.invariants.debts) if run.now < self.dusting_until else []
        for account in [*debtors, run.insurance] if debtors else ():
            run.counts["dusted"] += run.fund(0, account, 1)

    def bond(self, at: int, actor: str) -> None:
        """Post bonds under new keys: most at the minimum, a few as large as a founder's."""
        run = self.run
        for _ in range(min(run.random.randint(1, 4), MAX_BONDERS - len(self.bonders))):
            if not run.chains[0].halted:
                self.bonders.append(f"bonder {len(self.bonders)}")
                ether = run.random.choice([1] * 9 + [2, 20, 500])
                hub = run.chains[0]
                hub.index(run.council.join(hub.env, self.bonders[-1], ether * ETHER))

    def gamble(self, at: int, actor: str) -> None:
        """Go bankrupt in a new account during a price gap, and perhaps leave one unit open."""
        run, draw = self.run, self.run.random
        if len(self.gamblers) == MAX_GAMBLERS:
            return
        actor, side = f"gambler {len(self.gamblers)}", 1 if run.price > 2_000 else -1
        self.gamblers.append(actor)
        run.deposit(draw.randrange(2), actor, 2_000 * USD)
        run.send(at, "Perps", "request_credit", 0, 250 * USD, sender=actor)
        for _ in range(2):
            run.let_pass(1_000)
        run.order(at, actor, side * 4_400 * E8 // run.price)
        run.let_pass(60)
        run.price = run.price * (100 - side * 60) // 100
        run.let_pass(60)
        run.order(at, actor, run.size(at, actor) - draw.choice([0, 1]), closes=True)

    def liquidate(self, at: int, actor: str) -> None:
        """Flag every trader that breaches its credit, wait, and use the public path."""
        run = self.run
        flagged = [
            trader for trader in run.actors if not run.send(at, "Perps", "flag", run.id(trader))
        ]
        if not flagged:
            return
        run.counts["flagged"] += len(flagged)
        for _ in range(2):
            run.let_pass(PUBLIC_S // 2 + 30)
        for trader in flagged:
            args = (run.id(trader), ETH_USD, 10**12, run.id("passer-by"))
            if not run.send(at, "Perps", "liquidate_public", *args):
                run.counts["public"] += 1
                run.invariants.liquidated_publicly(trader)
