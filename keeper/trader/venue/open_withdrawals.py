"""Warn of a credit that needs the collateral of an unpaid withdrawal or of a pending loan."""

from collections.abc import Mapping

from keeper.common.amounts import dollars
from keeper.snapshot.clearing.outstanding import Place
from keeper.snapshot.queries.outcomes import RequestKind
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
    for kind, (conflict, remedy) in _CONFLICTS.items():
        inputs = inputs.after_requests({kind})
        if missing := inputs.missing(limits):
            return (
                f"{conflict}, and this order's credit needs about {dollars(missing)} of it, so"
                f" keepers grant only one of them; {remedy}"
            )
    return ""
