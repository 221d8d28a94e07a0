"""An owner with loans and funds in memory, who signs what a plan asks for."""

from dataclasses import replace

from keeper.common.units import NO_DEBT
from keeper.guard.discovery.funds import FundsKind
from keeper.guard.orders.model import Loan
from keeper.guard.rescue import GuardedAccount
from keeper.guard.setup.edits import IntentEdit
from keeper.guard.setup.facts import LoanFacts, OrderFacts, OwnerFacts
from keeper.guard.setup.intent import Intent
from keeper.venues.loans.position import Position
from tests.unit.guard.setup.sample_funds import (
    A_TOKEN,
    ACCOUNT,
    BASE,
    KEEPER,
    OWNER,
    POOL,
    held,
    planner,
    token,
)


class Owner:
    """It begins with a loan of $12,000 against $20,000 of WETH at the venue `base`."""

    def __init__(self, *funds):
        self.funds, self.intent, self.loans = funds, Intent(OWNER, OWNER), {}
        self.now_s, self.epochs = planner().now_s, dict(planner().epochs)
        self.borrow(20_000, USDC=12_000)

    def borrow(self, collateral, venue="base", **owed):
        """Set a loan's collateral and debts, in dollars."""
        health = collateral * 830_000 // sum(owed.values()) if owed else NO_DEBT
        debts = tuple(token(*debt) for debt in owed.items())
        position = Position(OWNER, BASE, health, debts, (token("WETH", collateral),))
        loan = Loan(POOL, OWNER) if venue == "base" else Loan(POOL, OWNER, b"m" * 32)
        account = GuardedAccount(OWNER, venue, ACCOUNT.settings)
        self.loans.setdefault(venue, LoanFacts(account, position, loan, planner().routes))
        self.change(venue, position=position)

    def change(self, venue="base", **fields):
        self.loans[venue] = replace(self.loans[venue], **fields)

    def change_orders(self, **fields):
        self.change(signed=[replace(one, **fields) for one in self.loans["base"].signed])

    def store(self, order, venue="base"):
        self.change(venue, signed=[*self.loans[venue].signed, OrderFacts.unused(order, self.now_s)])

    @property
    def facts(self):
        deposit = held(
            "WETH", 1, kind=FundsKind.A_TOKEN, token=A_TOKEN, pool=POOL, is_collateral=True
        )
        found, loans = planner(*self.funds, deposit).found, list(self.loans.values())
        return OwnerFacts(self.intent, OWNER, KEEPER, loans, found, self.epochs, self.now_s)

    def plan(self, **options):
        return IntentEdit(**options).plan(self.facts, list(self.loans))

    def sign(self, **options):
        """Take the step of a plan, after which no difference may be left."""
        plan = self.plan(**options)
        ending = [order for _, order in plan.ending]
        for venue, loan in self.loans.items():
            self.change(venue, signed=[one for one in loan.signed if one.order not in ending])
        for one in plan.planners:
            self.change(one.account.venue, account=one.account)
        for one in plan.orders:
            self.store(one.order, one.account.venue)
        loans = {at: one.signed_in(OWNER, self.epochs) for at, one in plan.intent.loans.items()}
        self.intent, self.now_s = plan.intent.with_loans(loans), self.now_s + 60
        assert not self.plan().differences
        return plan


def signed(*funds, **options):
    owner = Owner(*funds)
    owner.sign(**options)
    return owner
