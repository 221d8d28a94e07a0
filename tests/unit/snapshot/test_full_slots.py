"""Many decisions in flight neither slow each request nor take places that others need."""

from unittest.mock import Mock

from keeper.snapshot.clearing import budget
from keeper.snapshot.clearing.outstanding import deduct_releases
from tests.support.clearing_model import USD, A, ClearingEnv, fields, trader


def test_a_request_for_credit_reads_only_the_payments_of_its_account(monkeypatch):
    env = ClearingEnv()
    for number in range(5):
        env.deposit(trader(number), A, 1_000 * USD)
        env.request_withdraw(trader(number), A, 900 * USD)
    env.request_credit(trader(0), 200 * USD)
    monkeypatch.setattr(budget, "deduct_releases", read := Mock(wraps=deduct_releases))
    assert [decision.kind for decision in env.view().decisions] == ["Release"] * 5
    assert [fields(payment)[0] for payment in read.call_args.args[3]] == [trader(0)]
