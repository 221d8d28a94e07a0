"""Warn of a credit that needs the collateral of an unpaid withdrawal or of a pending loan."""

from collections.abc import Mapping

from keeper.common.amounts import dollars
from keeper.snapshot.clearing.outstanding import Place
from keeper.snapshot.outcomes import RequestKind, RequestState
from keeper.trader.account.statement import Statement

_CONFLICTS = {
    RequestKind.WITHDRAW: (
        "A WITHDRAWAL IS OPEN",
        "order less, or use `keeper trade account withdraw --cancel`",
    ),
    RequestKind.LEND: ("A LOAN IS PENDING", "order less to keep both"),
}


def conflict_warning(inputs: Statement, limits: Mapping[Place, int]) -> str:
    """Return a warning if the collateral covers these credits only until requests are served."""
    if inputs.shortfall(limits):
        return ""
    has_unjudged_loan = any(
        (one.kind, one.state) == (RequestKind.LEND, RequestState.WAITING) for one in inputs.requests
    )
    for kind, (conflict, remedy) in _CONFLICTS.items():
        inputs = inputs.after_requests({kind})
        if missing := inputs.missing(limits):
            return (
                f"{conflict}, and this order's credit needs about {dollars(missing)} of it, so"
                f" keepers grant only one of them; {remedy}"
            )
    if has_unjudged_loan and not inputs.rules.shares_budget:
        return (
            "A LOAN IS PENDING, and under this network's rule set keepers drop it while this"
            " order's request for credit is open; wait for the loan to keep both"
        )
    return ""
