"""The campaign's requests below the minimum: a withdrawal of dust, and a loan of a few cents.

The invariant "status": the owner is told that the amount is too small, and keeps it.
"""

from typing import TYPE_CHECKING

from keeper.snapshot.clearing.budget import Budget
from keeper.snapshot.queries import account_requests
from keeper.snapshot.queries.outcomes import Refusal
from tests.support.campaign.invariants import require
from tests.support.contracts import USD

if TYPE_CHECKING:
    from tests.support.campaign.moves import Campaign

DUST, CENTS, DEPOSIT = 7, USD // 20, 500 * USD
MAX_LOOKS = 4


def ask_too_little(run: Campaign, at: int, actor: str) -> None:
    """Let two new accounts make the requests. A breaker or a halt may give another reason."""
    if any(chain.halted for chain in run.chains):
        return
    run.counts["small requests"] += 1
    saver, lender = (f"small {role} {run.counts['small requests']}" for role in ("saver", "lender"))
    run.fund(at, run.id(saver), DUST)
    run.fund(at, run.id(lender), DEPOSIT)
    run.ask(at, saver, DUST)
    run.send(at, "House", "lend", 0, CENTS, sender=lender)
    since, loan_reasons = run.now, []
    for _ in range(MAX_LOOKS):
        run.let_pass(600)
        outcomes = run.snapshot.outcomes
        loan_reasons += [one.reason for one in outcomes if one.request.account == run.id(lender)]
    kept = run.balance(at, run.id(saver)), run.lent[run.id(lender)]
    require(kept == (DUST, 0), "status", f"the balance and the loan of dust are {kept}")
    if run.calm_since < since and run.snapshot.cache:
        context = run.snapshot.cache.context
        budget = Budget(context, context.outstanding)
        rows = account_requests.withdrawal_requests(budget, run.id(saver), search=False)
        reasons = [row.reason for row in rows]
        require(reasons == [Refusal.TOO_SMALL], "status", f"{saver} is told {reasons}")
    is_told = set(loan_reasons) <= {Refusal.TOO_SMALL, Refusal.BAD_DEBT}
    require(is_told, "status", f"{lender} is told {loan_reasons}")
    run.counts["small loans"] += len(loan_reasons)
    token = run.chains[at].env.at["DevToken"]
    run.send(at, "Vault", "cancel_withdraw", 0, token, sender=saver)
