"""An account that can get no task now takes no place among the tasks."""

from dataclasses import replace

from keeper.contracts.records.positions import pool_account
from keeper.snapshot.competition.tasks import selection
from tests.support.models.clearing import BTC, ETH, NETWORK, UNIT, USD, A, B, ClearingEnv, trader


def test_awarded_accounts_hide_no_smaller_one(monkeypatch):
    monkeypatch.setattr(selection, "MAX_TASKS", 2)
    env = ClearingEnv()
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
    assert len({award.task.target.account for award in env.competition.awards}) == 4


def test_blocked_hedges_hide_no_smaller_account():
    without_awards = replace(
        NETWORK.chain(A),
        contracts=tuple(one for one in NETWORK.chain(A).contracts if one[0] != "Awards"),
    )
    network = replace(NETWORK, chains=(without_awards, NETWORK.chain(B)))
    env = ClearingEnv(network=network)
    hedges = range(selection.MAX_TASKS + 1)
    sizes = [(number, chain, size) for number in hedges for chain, size in ((A, 90), (B, -20))]
    for number, chain, size in (*sizes, (999, B, 5)):
        quote = -size * env.value(ETH, UNIT)
        env.chains[chain].set_position(trader(number), ETH, size * UNIT, quote)
    for account, margin in env.view().margins.items():
        env.deposit(account, A, margin.requirement - 10 * USD)
    for chain in (A, B):
        env.deposit(pool_account(network, chain), A, 1_000_000 * USD)
    env.view()
    assert [one.target.account for one in env.competition.tasks] == [trader(999)]
