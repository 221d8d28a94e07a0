"""A lender gains nothing from knowing trades that are not final yet."""

import pytest

from keeper.contracts.records.ledger import decode
from tests.support.models.clearing import E8, ETH, HOUSE, UNIT, USD, A, B, trader
from tests.unit.snapshot.clearing.delivered_views import run

ALICE, LENA = trader(1), trader(3)


def shares_of(env):
    return decode(env.snapshot.state.rules["transfer"]).pool_shares[B]


@pytest.mark.slow
def test_shares_are_priced_when_the_lenders_knowledge_is_final(env):
    for account, amount in ((HOUSE, 100_000), (ALICE, 30_000), (LENA, 100_000)):
        env.deposit(account, A, amount * USD)
    env.request_credit(ALICE, 10_500 * USD)
    run(env, 12)
    env.increase(ALICE, 100 * UNIT)
    env.request_pool(LENA, lend=100_000 * USD)
    env.chains[B].elapse(2)
    env.chains[A].elapse(780)  # the venue's chain lags by its finality
    env.close(ALICE)  # in a block that is not final
    env.prices[ETH] = 2_100 * E8  # keepers take this for a loss of the pool
    for _ in range(6):
        for decision in env.view(mine=False).decisions:
            if decision.chain == A:
                env.bring(decision)
    env.chains[B].elapse(790)
    run(env, 30)
    shares = shares_of(env)
    assert abs(200_000 * shares.lenders[LENA].shares // shares.total - 100_000) <= 1


@pytest.mark.slow
def test_a_request_to_leave_waits_behind_the_loan_that_it_follows(env):
    env.deposit(LENA, A, 1_000 * USD)
    env.chains[B].log("Perps", "Funding(bytes32,int256)", [ETH], ["int256"], 0)
    env.request_pool(LENA, lend=1_000 * USD)
    env.request_pool(LENA, part=10**6)
    run(env, 4)
    assert shares_of(env).unpriced_deposits(LENA) == 1_000 * USD
    run(env, 40)
    assert (shares_of(env).committed, dict(shares_of(env).lenders)) == ((), {})
    assert env.balance(LENA, A) >= 1_000 * USD - 1


@pytest.mark.parametrize("cents", [60, 100])
def test_a_dust_account_cannot_lend(env, cents):
    for chain in (A, B):
        env.deposit(LENA, chain, cents * USD // 100)
    env.request_pool(LENA, lend=USD)
    run(env, 4)
    assert shares_of(env).unpriced_deposits(LENA) == 0
