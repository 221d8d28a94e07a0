"""A campaign's liquidity providers, which lend to both pools and withdraw from time to time.

A withdrawal request must be paid in time, unless open positions need the funds, a breaker stops
withdrawals, or a chain has halted.
"""

from typing import TYPE_CHECKING

from keeper.contracts.records.ledger import decode
from keeper.contracts.records.perps import at_risk
from keeper.contracts.records.pool import Lender, PoolShares
from keeper.contracts.records.positions import LEDGER_STATE, pool_account
from tests.support.campaign_invariants import require

if TYPE_CHECKING:
    from tests.support.campaign import Campaign

LENDERS = ("ida", "jon")


class Lenders:
    """See the module."""

    def __init__(self, run: "Campaign", answer_s: int) -> None:
        self.run, self.answer_s = run, answer_s
        self.leaving: dict[tuple[int, str], int] = {}
        """The time of each pending withdrawal request, by chain and lender."""
        self.held_until: dict[tuple[int, str], int] = {}
        """The same → when open positions needed the money last."""

    def move(self, at: int, who: str) -> None:
        """Let one lender deposit all or half of its funds, or request a full withdrawal."""
        run, who = self.run, self.run.random.choice(LENDERS)
        if (at, who) in self.leaving:
            return
        held = run.balance(run.random.randrange(2), run.id(who))
        if amount := held * run.random.randint(0, 2) // 2:
            run.counts["lent"] += not run.send(at, "House", "lend", 0, amount, sender=who)
        elif not run.send(at, "House", "leave", 0, 10**6, sender=who):
            self.leaving[at, who] = run.chains[at].env.now

    def check(self) -> None:
        """Check that no withdrawal is overdue."""
        run = self.run
        houses = decode(run.snapshot.state.rules[LEDGER_STATE]).pool_shares
        for (at, who), since in list(self.leaving.items()):
            spec, table = run.chains[at].spec, run.chains[at].table
            shares = houses.get(spec.id, PoolShares())
            held = shares.lenders.get(run.id(who), Lender(0))
            queued = any(wish.account == run.id(who) for wish in shares.committed)
            if shares.answered > since and not held.leaving and not queued:
                del self.leaving[at, who]
                self.held_until.pop((at, who), None)
                run.counts["left"] += 1
            elif 2 * at_risk(spec, table) > run.balance(at, pool_account(run.network, spec.id)):
                self.held_until[at, who] = run.now
            else:
                waited = run.now - max(since, run.calm_since, self.held_until.get((at, who), 0))
                late = f"{who} has waited {waited} s to leave a house"
                require(waited <= self.answer_s, "service", late)
