"""An order's preview warns if its credit would make keepers drop a pending loan."""

from dataclasses import replace

import pytest

from keeper.snapshot.queries.objects import AccountRequest
from keeper.snapshot.queries.outcomes import RequestKind, RequestState
from keeper.trader.venue.open_withdrawals import conflict_warning
from tests.support.models.clearing import USD, B, address
from tests.support.models.statements import cash, statement_of


@pytest.mark.parametrize("state", ["served", "waiting"])
def test_an_affordable_credit_drops_no_loan(state):
    statement = statement_of([cash(20_000)])
    loan = AccountRequest(RequestKind.LEND, B, 1, 1_000 * USD, RequestState(state), time=500)
    statement = replace(statement, requests=(loan,))
    warning = conflict_warning(statement, {(B, address(B, "Perps")): 100 * USD})
    assert not warning.startswith("A LOAN IS PENDING")
