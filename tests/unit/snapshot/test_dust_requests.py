"""Open requests of empty accounts are not read again in every view."""

import pytest

from keeper.contracts.records import perps, vault
from tests.support.models.clearing import USD, A, ClearingEnv, fields, trader

ALICE = trader(1)


@pytest.mark.parametrize(
    ("module", "record", "kind"),
    [(vault, "WithdrawRequest", "Release"), (perps, "CreditRequest", "Credit")],
)
def test_a_request_is_read_once_and_answered_when_its_account_is_funded(
    monkeypatch, module, record, kind
):
    env = ClearingEnv()
    for number in range(300):
        if kind == "Release":
            env.request_withdraw(trader(number), A, 10 * USD)
        else:
            env.request_credit(trader(number), 10 * USD)
    assert not env.view().decisions

    def unexpected(*_):
        raise AssertionError("the requests were read again")

    monkeypatch.setattr(module, record, unexpected)
    monkeypatch.setattr(module, "credit_requests", unexpected, raising=False)
    env.deposit(ALICE, A, 200 * USD)
    snapshot = env.view()
    assert not snapshot.failures
    assert [(decision.kind, fields(decision)[0]) for decision in snapshot.decisions] == [
        (kind, ALICE)
    ]
