"""Whatever costs every view work locks capital."""

from dataclasses import replace

import pytest

from keeper.contracts.records.ledger import decode
from keeper.contracts.records.positions import LEDGER_STATE
from keeper.settings.parameters import Parameters
from keeper.snapshot.clearing import backoff
from keeper.snapshot.clearing.pools.pool_value import pool_holdings
from keeper.snapshot.clearing.release import SMALL_SAMPLE, SMALL_SLOTS
from keeper.snapshot.dust import MAX_SMALL
from keeper.snapshot.types import NO_BOOK
from tests.support.models.clearing import ETH, HOUSE, UNIT, USD, A, B, ClearingEnv, fields, trader

ALICE, BOB = trader(1), trader(2)


def run(env, views):
    for _ in range(views):
        env.elapse(2)
        env.run(1)


def add_small(env, count):
    accounts = [trader(100 + number) for number in range(count)]
    for account in accounts:
        env.deposit(account, A, 49 * USD)
    run(env, 2)
    return accounts


@pytest.mark.parametrize(("dollars", "granted"), [(99, 0), (105, 1)])
def test_a_credit_or_a_position_needs_the_minimum(dollars, granted, env):
    env.deposit(ALICE, A, dollars * USD)
    env.request_credit(ALICE, USD // 10)
    env.deposit(BOB, A, (dollars + 200) * USD)
    env.chains[B].set_position(BOB, ETH, 1, -20)
    env.request_withdraw(BOB, A, 200 * USD)
    run(env, 2)
    assert (ALICE in env.chains[B].credits) == granted
    assert (env.balance(BOB, A) == dollars * USD) == granted


@pytest.mark.slow
@pytest.mark.parametrize(
    ("lent", "part", "stays"), [(99, 0, 0), (100, 0, 1), (202, 500_000, 1), (198, 500_000, 0)]
)
def test_a_lender_keeps_the_minimum_or_gets_everything_back(lent, part, stays, env):
    env.deposit(HOUSE, A, 100_000 * USD)
    env.chains[B].log("Perps", "Funding(bytes32,int256)", [ETH], ["int256"], 0)
    env.deposit(ALICE, A, lent * USD)
    env.request_pool(ALICE, lend=lent * USD)
    run(env, 5)
    env.request_pool(ALICE, part=part)
    run(env, 5)
    assert len(decode(env.snapshot.state.rules[LEDGER_STATE]).pool_shares[B].lenders) == stays
    assert stays or lent * USD - 1 <= env.balance(ALICE, A) <= lent * USD


@pytest.mark.parametrize(("size", "paid"), [(1, 0), (0, USD // 10)])
def test_only_the_last_loss_is_collected_below_the_vaults_minimum(size, paid):
    base = Parameters.devnet([A, B])
    chains = tuple(replace(chain, transfer_minimum=USD) for chain in base.margin.chains)
    parameters = replace(base, margin=replace(base.margin, chains=chains))
    env = ClearingEnv(parameters=parameters)
    env.deposit(ALICE, A, 200 * USD)
    env.chains[B].set_position(ALICE, ETH, size, -20 * size)
    env.chains[B].add_realised(ALICE, -USD // 10)
    run(env, 4)
    assert env.balance(HOUSE, A) == paid


@pytest.mark.parametrize(("extra", "omitted"), [(0, 0), (1, 1)])
def test_many_small_accounts_are_omitted_until_they_hold_more(extra, omitted, env):
    env.deposit(ALICE, A, 50 * USD)
    small = add_small(env, MAX_SMALL + extra)
    assert set(env.snapshot.legs) == ({ALICE} if omitted else {ALICE, *small})
    env.deposit(small[0], B, USD)
    legs = env.view().legs
    assert len(legs[small[0]]) == 2
    env.snapshot = replace(env.snapshot, cache=None, book=NO_BOOK)  # as if fetched from a peer
    assert env.view().legs == legs


@pytest.mark.slow
def test_an_omitted_account_withdraws_unless_it_has_credit(env):
    env.deposit(BOB, A, 200 * USD)
    env.request_credit(BOB, USD)
    small = add_small(env, 5 * SMALL_SAMPLE)
    env.deposit(BOB, A, -151 * USD)
    for account in (BOB, *small):
        env.request_withdraw(account, A, 49 * USD)
    run(env, 8)
    assert {env.balance(account, A) for account in small} == {0}
    assert env.balance(BOB, A) == 49 * USD


def test_an_omitted_account_keeps_its_backoff_until_it_is_paid(env):
    first, *others = add_small(env, 5 * SMALL_SAMPLE)
    env.request_withdraw(first, A, USD)
    (release,) = env.view().decisions
    for account in others:
        env.request_withdraw(account, A, 50 * USD)
    for _ in range(5):
        assert len(backoff.decode(env.view().state.rules["release"])) == 1
    env.bring(release)
    assert not backoff.decode(env.view().state.rules["release"])


@pytest.mark.slow
def test_omitted_accounts_leave_release_slots_to_the_others(env):
    for account in add_small(env, MAX_SMALL + SMALL_SLOTS):
        env.request_withdraw(account, A, USD)
    assert sum(len(env.view().decisions) for _ in range(8)) == SMALL_SLOTS
    env.deposit(ALICE, A, 50 * USD)
    env.request_withdraw(ALICE, A, USD)
    assert [fields(decision)[0] for decision in env.view().decisions] == [ALICE]


@pytest.mark.parametrize(("loss", "debts"), [(1, (1, 500)), (-100, (0, 500))])
def test_a_deficit_counts_against_a_pool_up_to_the_loss_there(loss, debts, env):
    for chain, dollars in ((A, loss), (B, 500)):
        env.chains[chain].set_position(ALICE, ETH, UNIT, -(2_000 + dollars) * USD)
    pools = pool_holdings(env.network, env.parameters, env.view().book)
    assert (pools[A].bad_debt / USD, pools[B].bad_debt / USD) == debts
