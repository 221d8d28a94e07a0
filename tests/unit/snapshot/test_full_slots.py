"""Many decisions in flight neither slow each request nor take places that others need."""

from unittest.mock import Mock

import pytest

from keeper.snapshot.clearing import budget
from keeper.snapshot.clearing.outstanding import deduct_releases
from tests.support.models.clearing import ETH, HOUSE, UNIT, USD, A, B, ClearingEnv, fields, trader


def test_a_request_for_credit_reads_only_the_payments_of_its_account(env, monkeypatch):
    for number in range(5):
        env.deposit(trader(number), A, 1_000 * USD)
        env.request_withdraw(trader(number), A, 900 * USD)
    env.request_credit(trader(0), 200 * USD)
    monkeypatch.setattr(budget, "deduct_releases", read := Mock(wraps=deduct_releases))
    assert [decision.kind for decision in env.view().decisions] == ["Release"] * 5
    assert [fields(payment)[0] for payment in read.call_args.args[3]] == [trader(0)]


@pytest.mark.parametrize(("expired", "places", "voids"), [(0, 1, 1), (1, 1, 0), (1, 2, 1)])
def test_an_expired_award_is_voided_only_in_a_spare_place(monkeypatch, expired, places, voids):
    monkeypatch.setattr("keeper.snapshot.competition.open_awards.MAX_VOIDS_PER_VIEW", places)
    env = ClearingEnv()
    env.deposit(HOUSE, A, 1_000_000 * USD)
    keepers = env.addresses[:2]
    for keeper in keepers:
        env.bond(keeper)
    env.chains[B].set_position(trader(0), ETH, 50 * UNIT, -env.value(ETH, 50 * UNIT))
    env.deposit(trader(0), A, 1_000 * USD)
    env.view()
    (task,) = env.competition.tasks
    env.auction({keeper: {task.target.subject: task.reserve} for keeper in keepers})
    (award,) = env.competition.awards
    env.deposit(trader(0), A, 100_000 * USD)
    ticks = expired * 2 * (award.last - env.chains[B].now + 1)
    assert [one.kind for one in env.view(skip=ticks).decisions].count("Attestation") == voids
    assert bool(env.competition.awards[0].void_until) == bool(voids)
