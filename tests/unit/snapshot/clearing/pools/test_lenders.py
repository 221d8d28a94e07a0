"""Liquidity providers share a pool's gains and losses, and can withdraw their share."""

import pytest

from keeper.contracts.records.ledger import decode
from keeper.snapshot.clearing.pools.lenders import BAD_DEBT_WAIT_S
from keeper.snapshot.clearing.pools.pool_credit import LIFETIME_S
from tests.support.models.clearing import (
    ETH,
    HOUSE,
    INSURANCE,
    UNIT,
    USD,
    WETH,
    A,
    B,
    ClearingEnv,
    Refused,
    trader,
)

ALICE, LENA, LEO = trader(1), trader(2), trader(3)
ALL = 10**6


def lent(env: ClearingEnv, amount: int) -> None:
    env.deposit(LENA, A, amount)
    env.request_pool(LENA, lend=amount)
    env.run()


def with_position(env: ClearingEnv, size: int) -> None:
    env.deposit(ALICE, A, 2_000 * USD)
    env.request_credit(ALICE, 1_000 * USD)
    env.run()
    env.increase(ALICE, size)


def lenders(env: ClearingEnv) -> set[bytes]:
    return set(decode(env.snapshot.state.rules["transfer"]).pool_shares[B].lenders)


@pytest.mark.slow
def test_a_lender_gets_back_what_it_lent_to_the_unit(env) -> None:
    env.deposit(HOUSE, A, 3_000 * USD + 7)
    env.deposit(LENA, A, 1_000 * USD)
    env.request_pool(LENA, lend=700 * USD)
    env.run()
    assert env.wealth(LENA) == 300 * USD
    assert env.wealth(HOUSE) == 3_700 * USD + 7
    env.request_pool(LENA, part=ALL)
    env.run(30)
    assert env.wealth(LENA) == 1_000 * USD - 1  # rounded against the withdrawing lender
    assert lenders(env) == set()


@pytest.mark.slow
def test_lenders_share_the_gains_and_losses_of_the_pool(env) -> None:
    env.deposit(LENA, A, 3_000 * USD)
    env.deposit(LEO, A, 1_000 * USD)
    env.request_pool(LENA, lend=3_000 * USD)
    env.run()
    with_position(env, 2 * UNIT)
    env.prices[ETH] = 2_200 * 10**8  # the pool has an unrealised loss of 400
    env.request_pool(LEO, lend=1_000 * USD)
    env.run()
    env.prices[ETH] = 2_000 * 10**8
    env.close(ALICE)
    env.run()
    for account in (LENA, LEO):
        env.request_pool(account, part=ALL)
    env.run(30)
    assert abs(env.wealth(LEO) - 4_000 * USD * 1_000 // 3_600) < 9
    assert (
        env.wealth(LENA) + env.wealth(LEO) <= 4_000 * USD <= env.wealth(LENA) + env.wealth(LEO) + 9
    )


@pytest.mark.slow
def test_a_request_waits_until_every_cut_has_passed_its_time(env) -> None:
    env.deposit(LENA, A, 1_000 * USD)
    env.run()
    env.request_pool(LENA, lend=1_000 * USD)
    for _ in range(20):
        env.chains[B].mine()  # the other chain is stalled
        assert not [
            decision for decision in env.view(mine=False).decisions if decision.kind == "Transfer"
        ]
    env.run()
    assert env.wealth(LENA) == 0


@pytest.mark.slow
def test_an_account_cannot_lend_more_than_its_free_funds(env) -> None:
    env.deposit(INSURANCE, A, 5_000 * USD)
    env.deposit(LENA, A, 1_000 * USD)
    env.request_pool(LENA, lend=1_000 * USD)
    env.request_pool(LENA, lend=1)
    env.request_pool(LEO, lend=1_000 * USD)
    env.run()
    assert lenders(env) == {LENA}
    with_position(env, 9 * UNIT)
    env.request_pool(ALICE, lend=1_900 * USD)  # her position needs them
    env.run()
    assert lenders(env) == {LENA}
    assert env.wealth(INSURANCE) == 5_000 * USD


def test_the_same_funds_cannot_be_lent_to_two_pools(env) -> None:
    env.deposit(INSURANCE, A, 5_000 * USD)
    env.deposit(LENA, A, 1_000 * USD)
    for chain in (A, B):
        env.request_pool(LENA, lend=1_000 * USD, chain=chain)
    env.run()
    assert len(decode(env.snapshot.state.rules["transfer"]).pool_shares[A].lenders) == 1
    assert lenders(env) == set()
    assert env.wealth(INSURANCE) == 5_000 * USD


@pytest.mark.slow
def test_a_withdrawal_waits_for_capital_that_open_positions_need(env) -> None:
    env.bond_members()
    lent(env, 4_000 * USD)
    with_position(env, 2 * UNIT)
    env.chains[B].log("Perps", "AtRisk(uint256)", [], ["uint256"], 2_000 * USD)
    env.request_pool(LENA, part=ALL)
    env.run(40)
    assert abs(env.wealth(LENA) - 2_000 * USD) < 9
    assert env.chains[B].credits[HOUSE][0] == 0, "queued withdrawals back no credit"
    env.close(ALICE)
    env.chains[B].log("Perps", "AtRisk(uint256)", [], ["uint256"], 0)
    env.run(20)
    assert env.wealth(LENA) >= 4_000 * USD - 2


@pytest.mark.slow
def test_requests_wait_while_a_price_is_stale(env) -> None:
    lent(env, 4_000 * USD)
    with_position(env, UNIT)
    price = env.prices.pop(ETH)
    env.run()
    env.request_pool(LENA, part=ALL)
    env.run(30)
    assert env.wealth(LENA) == 0
    env.prices[ETH] = price
    env.run(30)
    assert env.wealth(LENA) == 3_000 * USD  # the rest covers the position


@pytest.mark.slow
@pytest.mark.parametrize(("ether", "least"), [(1, 3_990), (500, 3_199)])
def test_a_pool_token_with_a_retired_feed_does_not_trap_lenders(
    ether: int, least: int, env
) -> None:
    env.deposit(LENA, A, 4_000 * USD)
    env.request_pool(LENA, lend=4_000 * USD)
    env.deposit(HOUSE, A, ether * 10**15, WETH)  # thousandths: losers pay with what they have
    env.run()
    del env.prices[WETH]
    env.run()
    env.request_pool(LENA, part=ALL)
    env.run(30)
    assert env.wealth(LENA) > least * USD, "her share of the priced assets"


@pytest.mark.slow
def test_lenders_get_no_share_of_the_pools_initial_funds(env) -> None:
    env.deposit(HOUSE, B, 9_000 * USD)
    lent(env, 1_000 * USD)
    env.deposit(HOUSE, B, 5_000 * USD)  # a gift to all alike
    env.request_pool(LENA, part=ALL)
    env.run(30)
    assert abs(env.wealth(LENA) - 1_500 * USD) < 9


@pytest.mark.slow
def test_lenders_bear_an_uninsured_loss_before_winning_traders(env) -> None:
    bob = trader(4)
    lent(env, 4_000 * USD)
    with_position(env, 10 * UNIT)
    env.deposit(bob, A, 2_000 * USD)
    env.request_credit(bob, 1_000 * USD)
    env.run()
    env.increase(bob, -10 * UNIT)
    env.prices[ETH] = 1_700 * 10**8  # alice lost 3,000 of the 2,000 that she has
    env.close(ALICE)
    env.close(bob)
    env.run(8)
    env.elapse(LIFETIME_S)
    env.run(30)
    assert env.wealth(ALICE) == 0
    assert env.wealth(bob) == 5_000 * USD
    assert env.wealth(HOUSE) == 3_000 * USD


@pytest.mark.slow
def test_a_withdrawal_waits_until_insurance_has_paid(env) -> None:
    env.deposit(INSURANCE, A, 5_000 * USD)
    lent(env, 4_000 * USD)
    with_position(env, 10 * UNIT)
    env.prices[ETH] = 1_700 * 10**8
    env.close(ALICE)
    env.request_pool(LENA, part=ALL)
    env.run(5)
    assert env.wealth(LENA) == 0
    env.elapse(env.parameters.clearing.credit_blocks)
    env.run(60)
    assert env.wealth(INSURANCE) == 4_000 * USD
    assert env.wealth(LENA) >= 7_000 * USD - 2


@pytest.mark.slow
def test_a_withdrawal_waits_two_hours_for_a_bad_debt_and_then_bears_its_share(env):
    env.deposit(INSURANCE, A, 5_000 * USD)
    for account in (LENA, LEO):
        env.deposit(account, A, 4_000 * USD)
    env.request_pool(LENA, lend=4_000 * USD)
    env.run()
    with_position(env, 10 * UNIT)
    env.prices[ETH] = 1_700 * 10**8  # alice lost 3,000 of the 2,000 that she has, and stays
    env.request_pool(LENA, part=ALL)
    env.request_pool(LEO, lend=4_000 * USD)
    env.run()
    assert BAD_DEBT_WAIT_S == 7_200, "keepers of all releases must agree on it"
    env.elapse(BAD_DEBT_WAIT_S - 60)
    env.run()
    assert env.wealth(LENA) == 0
    env.elapse(60)
    env.run()
    assert env.wealth(LENA) == 0, "the open position needs cover"
    env.close(ALICE)
    env.elapse(env.parameters.clearing.credit_blocks)
    env.run(60)
    assert 5_990 * USD < env.wealth(LENA) <= 6_000 * USD, "the debt was lost for her"
    assert env.wealth(INSURANCE) == 4_000 * USD
    assert env.wealth(LEO) == 4_000 * USD, "nobody buys a debt that may be lost"


@pytest.mark.slow
def test_a_loan_request_is_served_only_once(env) -> None:
    env.deposit(LENA, A, 1_000 * USD)
    env.request_pool(LENA, lend=300 * USD)
    env.run(60)
    assert env.wealth(LENA) == 700 * USD
    with pytest.raises(Refused):
        env.bring(next(decision for decision in env.sealed if decision.kind == "Transfer"))


@pytest.mark.slow
def test_a_new_lender_gains_nothing_when_a_small_bad_debt_is_paid_after_all(env) -> None:
    for account in (LENA, LEO):
        env.deposit(account, A, 100_000 * USD)
    env.request_pool(LENA, lend=100_000 * USD)
    env.run()
    env.chains[B].set_position(ALICE, ETH, UNIT, -2_500 * USD)  # she cannot pay this loss of 500
    env.request_pool(LEO, lend=100_000 * USD)
    env.run()
    assert lenders(env) == {LENA, LEO}
    env.deposit(ALICE, A, 1_000 * USD)
    env.close(ALICE)
    env.request_pool(LEO, part=ALL)
    env.run(30)
    assert 99_999 * USD < env.wealth(LEO) <= 100_000 * USD
