"""Warn of a credit that needs the collateral of an unpaid withdrawal."""

from collections.abc import Mapping

from keeper.common.amounts import dollars
from keeper.flows.client.statement import Statement
from keeper.snapshot.clearing.outstanding import Place
from keeper.snapshot.outcomes import RequestKind


def withdrawal_warning(inputs: Statement, limits: Mapping[Place, int]) -> str:
    """Return a warning if the collateral covers these credits only until withdrawals are paid."""
    if inputs.shortfall(limits):
        return ""
    inputs = inputs.after_requests({RequestKind.WITHDRAW})
    if not (missing := inputs.missing(limits)):
        return ""
    return (
        f"A WITHDRAWAL IS OPEN, and this order's credit needs about {dollars(missing)} of it, so"
        " keepers grant only one of them; order less, or use"
        " `keeper trade account withdraw --cancel`"
    )
