"""The choice of tasks when more positions are liquidatable than there are slots."""

from dataclasses import replace

import pytest

from keeper.contracts.records.positions import pool_account
from keeper.snapshot.competition.rounds import COMMIT_VIEWS
from keeper.snapshot.competition.tasks import selection, task
from keeper.snapshot.competition.tasks.task_size import HALVING_VIEWS, SPARE_STALE_VIEWS
from tests.support.models.clearing import (
    BTC,
    ETH,
    NETWORK,
    UNIT,
    USD,
    A,
    B,
    ClearingEnv,
    address,
    trader,
)

LARGE, SMALL, OTHER = trader(1), trader(2), trader(3)
KEEPER = b"\x32" * 20


def fallen(size: dict[bytes, int]) -> ClearingEnv:
    """Return a model in which a price fall has made accounts with these sizes liquidatable."""
    env = ClearingEnv()
    env.bond(KEEPER)
    for account, units in size.items():
        env.deposit(account, A, units * 250 * USD)
        env.request_credit(account, units * 100 * USD)
    env.run(1)
    for account, units in size.items():
        env.increase(account, units * UNIT)
    env.prices[ETH] = 1_820 * 10**8
    return env


def tasks(env: ClearingEnv) -> list[bytes]:
    return [task.target.account for task in env.competition.tasks]


def award(env: ClearingEnv, account: bytes) -> None:
    subject = task.Target(B, account, address(B, "Perps"), ETH).subject
    env.auction({KEEPER: {subject: 20 * USD}})
    assert [award.task.target.account for award in env.competition.awards] == [account]


def test_a_tiny_position_does_not_displace_a_larger_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    env = fallen({SMALL: 1, LARGE: 4})
    healths = {account: margin.health_ppm for account, margin in env.view().margins.items()}
    assert healths[SMALL] < healths[LARGE]
    assert tasks(env) == [SMALL, LARGE], "riskiest first"
    monkeypatch.setattr(selection, "MAX_TASKS", 1)
    env.view()
    assert tasks(env) == [LARGE]


def test_several_tiny_positions_of_an_account_displace_no_larger_one(
    monkeypatch,
):
    env = fallen({LARGE: 4})
    for market in (ETH, BTC):
        env.chains[B].set_position(SMALL, market, 1, -USD)
    monkeypatch.setattr(selection, "MAX_TASKS", 2)
    env.view()
    assert LARGE in tasks(env)


def test_tiny_positions_do_not_shield_a_partial_hedge(env, monkeypatch):
    env.deposit(LARGE, A, 5_000 * USD)
    env.chains[A].set_position(LARGE, ETH, 100 * UNIT, -200_000 * USD)
    env.chains[B].set_position(LARGE, ETH, -60 * UNIT, 120_000 * USD)
    for chain in (A, B):
        env.chains[chain].set_position(LARGE, BTC, 1, 0)
    env.prices[ETH] = 1_820 * 10**8
    monkeypatch.setattr(selection, "MAX_LEGS", 2)
    assert env.view().margins[LARGE].equity < 0
    assert [task.target.market for task in env.competition.tasks].count(ETH) == 2


def test_an_awarded_position_frees_its_task_slot(monkeypatch: pytest.MonkeyPatch) -> None:
    env = fallen({LARGE: 4, OTHER: 3})
    monkeypatch.setattr(selection, "MAX_TASKS", 1)
    env.view()
    assert tasks(env) == [LARGE]
    award(env, LARGE)
    env.view()
    assert tasks(env) == [OTHER]


def test_a_task_outlasts_a_few_stale_views():
    env = fallen({LARGE: 4})
    env.view()
    (first,) = env.competition.tasks
    most, price = env.setting.faults + SPARE_STALE_VIEWS, env.prices[ETH]
    for _ in range(2):
        del env.prices[ETH]
        env.pass_views(most)
        env.prices[ETH] = price
        env.view()
    (last,) = env.competition.tasks
    assert (last.id, last.age) == (first.id, 2 * (most + 1))
    del env.prices[ETH]
    for view in range(3 * most):
        env.view()
        assert bool(tasks(env)) is (view < most)


def test_a_task_is_limited_to_what_the_largest_bond_covers() -> None:
    env = fallen({LARGE: 40})
    env.view()
    (uncapped,) = env.competition.tasks
    env.bond(KEEPER, task.bond_lock(uncapped.value, 20 * USD, env.parameters) // 2)
    env.view()
    award(env, LARGE)
    (part,) = env.competition.awards
    assert uncapped.value // 3 < part.task.value <= uncapped.value // 2


@pytest.mark.slow
def test_a_task_that_only_an_idle_bond_covers_shrinks_until_a_bidder_can_win_it() -> None:
    env = fallen({LARGE: 40})
    env.view()
    (whole,) = env.competition.tasks
    env.bond(b"\x33" * 20, 4 * whole.lock)  # the position's owner
    env.bond(KEEPER, whole.lock // 3)
    env.auction({KEEPER: {whole.target.subject: 20 * USD}})
    assert env.competition.awards == ()
    env.pass_views(4 * HALVING_VIEWS)
    award(env, LARGE)
    assert whole.value // 4 < env.competition.awards[0].task.value <= whole.value // 3


@pytest.mark.slow
@pytest.mark.parametrize(("members", "shrinks"), [(1, True), (2, False)])
def test_a_task_keeps_its_size_while_more_than_f_members_hold_all_their_awards(members, shrinks):
    env = fallen({LARGE: 40, SMALL: 1, OTHER: 1})
    competition = replace(env.parameters.competition, open_awards=1)
    env.setting = replace(env.setting, parameters=replace(env.parameters, competition=competition))
    env.pass_views(COMMIT_VIEWS)  # a younger task would need the bids of f + 1 members
    *small, whole = env.competition.tasks
    winners = dict(zip(env.addresses[:members], small, strict=False))
    env.bond(KEEPER, whole.lock)
    for member in winners:
        env.bond(member, whole.lock // 2)
    env.auction({member: {won.target.subject: won.reserve} for member, won in winners.items()})
    assert len(env.competition.awards) == members
    env.pass_views(HALVING_VIEWS)
    assert (env.competition.tasks[-1].value < whole.value) is shrinks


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


@pytest.mark.slow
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
