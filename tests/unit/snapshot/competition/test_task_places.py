"""An account that only waits for its award to become final takes no place among the tasks."""

import pytest

from keeper.snapshot.competition import task
from tests.support.clearing_model import BTC, ETH, UNIT, USD, A, B, ClearingEnv, trader


@pytest.mark.parametrize(("rule_set", "liquidated"), [(2, 2), (3, 4)])
def test_from_rule_set_3_on_awarded_accounts_hide_no_smaller_one(monkeypatch, rule_set, liquidated):
    monkeypatch.setattr(task, "MAX_TASKS", 2)
    env = ClearingEnv(rule_set=rule_set)
    keepers = env.addresses[:2]
    for keeper in keepers:
        env.bond(keeper)
    for number in range(4):
        for market, size in ((ETH, (50 + number) * UNIT), (BTC, UNIT // 10)):
            env.chains[B].set_position(trader(number), market, size, -env.value(market, size))
    for account, margin in env.view().margins.items():
        env.deposit(account, A, margin.requirement - 10 * USD)
    env.view()
    while tasks := env.competition.tasks:
        awards = len(env.competition.awards)
        env.auction({keeper: {t.target.subject: t.reserve for t in tasks} for keeper in keepers})
        assert len(env.competition.awards) > awards
        env.view()
    assert len({award.task.target.account for award in env.competition.awards}) == liquidated
