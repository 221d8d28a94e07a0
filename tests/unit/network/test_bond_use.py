"""A policy sees the free bonds that the auction rule computes."""

import pytest

from keeper.contracts.records.bonds import bonds
from keeper.network import bond_use
from keeper.network.runners.auction.market_view import market_view
from keeper.snapshot.competition.tasks.task import Target
from policies import api
from tests.support.models.clearing import ETH, UNIT, USD, A, B, address, trader
from tests.support.models.orders import KEEPERS, OrderEnv

FIRST, SECOND, THIRD = KEEPERS


def with_awards(count: int) -> OrderEnv:
    """Return a network in which the first keeper has won liquidations for $15 each."""
    env = OrderEnv()
    accounts = [trader(number + 1) for number in range(count)]
    for account in accounts:
        env.deposit(account, A, 1_000 * USD)
        env.chains[B].set_position(account, ETH, 4 * UNIT, -env.value(ETH, 4 * UNIT))
    env.prices[ETH] = 1_820 * 10**8
    env.view()
    tasks = [Target(B, account, address(B, "Perps"), ETH).subject for account in accounts]
    env.auction({FIRST: dict.fromkeys(tasks, 20 * USD), SECOND: dict.fromkeys(tasks, 15 * USD)})
    return env


def bonds_of(env: OrderEnv) -> dict[bytes, api.Bond]:
    records = bonds(env.network.chain(A), env.chains[A].table)
    return bond_use.bonds_at(env.network, env.parameters, env.snapshot, records)


def test_a_view_has_the_own_bond_and_the_rivals_with_their_locks():
    env = with_awards(1)
    (award,) = env.competition.awards
    view = market_view(env.setting, env.snapshot, (), {}, tasks=[award.task])
    view = bond_use.with_bonds(view, env.network, env.parameters, bonds_of(env), SECOND)
    assert (view.bond.keeper, view.bond.free, view.bond.locks) == (SECOND, view.bond.total, ())
    idle, winner = view.rival_bonds
    assert (idle.keeper, winner.keeper, winner.total - winner.free) == (THIRD, FIRST, 15 * USD)
    assert view.lock_ms > 0
    won_s = award.start - env.parameters.competition.start_blocks
    assert winner.locks == (api.BondLock(15 * USD, 1000 * won_s + view.lock_ms),)


def test_an_order_lowers_the_free_bond():
    env = OrderEnv()
    env.awarded({SECOND: USD})
    bond = bonds_of(env)[SECOND]
    locked = env.orders.awards[0].lock // env.parameters.competition.bond_per_unit
    assert bond.total - bond.free == locked > 0


@pytest.mark.slow
def test_a_lost_lock_counts_once_in_every_view_until_its_penalty_is_taken():
    env = with_awards(1)
    free = {bonds_of(env)[FIRST].free}
    while not env.made("Penalty"):
        env.view()
        free.add(bonds_of(env)[FIRST].free)
    env.view()
    free.add(bonds_of(env)[FIRST].free)
    env.bring(env.made("Penalty")[0])
    env.view()
    assert free == {bonds_of(env)[FIRST].free} == {bonds_of(env)[FIRST].total}


def test_many_locks_are_joined_without_changing_their_sum(monkeypatch):
    monkeypatch.setattr(bond_use, "MAX_LOCKS", 2)
    assert [lock.amount for lock in bonds_of(with_awards(3))[FIRST].locks] == [30 * USD, 15 * USD]
