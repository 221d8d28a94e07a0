"""Boundaries of the clearing rules. All keepers must agree on each of them."""

from dataclasses import replace

import pytest

from keeper.snapshot.clearing import backoff, conservation, readings
from keeper.snapshot.decisions import DecisionRule
from tests.support.models.clearing import (
    E8,
    ETH,
    FIRST_NETWORK,
    HOUSE,
    UNIT,
    USD,
    USDC,
    WETH,
    A,
    B,
    ClearingEnv,
    trader,
)

ALICE, BOB, LENA = trader(1), trader(2), trader(3)
PAYMENTS = ("Transfer", "Credit", "Release")


def opened(env, account, collateral, size):
    env.deposit(account, A, collateral * USD)
    env.request_credit(account, abs(size) * 100 * USD + USD)
    env.run(2, PAYMENTS)
    env.increase(account, size * UNIT)


def test_the_backoff_keeps_the_2_048_requests_with_the_most_attempts():
    tries = {number.to_bytes(16): (1 + number, 0) for number in range(2_050)}
    tracked = backoff.decode(backoff.encode(tries, tries))
    assert sorted(attempts for attempts, _ in tracked.values()) == list(range(3, 2_051))


def test_without_a_pool_an_uninsured_loss_is_shared_by_the_winners():
    env = ClearingEnv(network=FIRST_NETWORK)
    for account, size in ((ALICE, 2), (BOB, -1), (LENA, -3)):
        opened(env, account, 500 * abs(size), size)
    env.prices[ETH] = 1_300 * E8
    assert env.close(ALICE) == -1_400 * USD
    env.elapse(env.parameters.clearing.credit_blocks + 1)
    env.run(30, ["Transfer"])
    assert [env.wealth(account) for account in (ALICE, BOB, LENA)] == [0, 400 * USD, 1_200 * USD]


def test_a_profit_is_paid_in_other_tokens_without_a_haircut(env):
    env.deposit(HOUSE, A, 10**18, WETH)
    opened(env, ALICE, 1_000, 1)
    env.prices[ETH] = 2_200 * E8
    env.close(ALICE)
    env.run(20, ["Transfer"])
    assert env.balance(ALICE, A, WETH) == 10**17


def test_a_pools_credit_stays_covered_until_it_expires_or_is_replaced(env):
    env.bond_members()
    env.deposit(LENA, A, 4_000 * USD)
    env.request_pool(LENA, lend=4_000 * USD)
    env.run(14, PAYMENTS)
    limit = env.chains[B].credits[HOUSE][0]
    assert limit > 3_000 * USD
    env.request_pool(LENA, part=10**6)
    env.run(20, ["Transfer"])  # the smaller credit is never delivered
    assert env.wealth(HOUSE) >= limit


@pytest.mark.slow
def test_an_account_with_a_position_lends_only_its_free_collateral(env):
    opened(env, ALICE, 1_000, 1)
    for dollars in (950, 700):
        env.request_pool(ALICE, lend=dollars * USD)
        env.run(14, PAYMENTS)
    assert env.wealth(ALICE) == 300 * USD


def test_a_release_in_flight_reduces_what_the_next_one_may_take(env):
    env.deposit(ALICE, B, 1_000 * USD)
    opened(env, ALICE, 1_000, 1)
    env.request_withdraw(ALICE, A, 1_000 * USD)
    assert [decision.kind for decision in env.view().decisions] == ["Release"]
    env.request_withdraw(ALICE, B, 950 * USD)
    assert not env.view().decisions
    env.request_withdraw(ALICE, B, 300 * USD)
    assert [decision.kind for decision in env.view().decisions] == ["Release"]


def test_the_clearing_sums_count_every_accounts_collateral(env):
    env.deposit(ALICE, A, 7 * USD)
    env.deposit(BOB, B, 5 * USD)
    env.deposit(BOB, B, 10**18, WETH)
    tables = {chain: model.table for chain, model in env.chains.items()}
    sums = conservation.clearing_sums(env.network, tables, {})
    assert sums.assets == {USDC: 12 * USD, WETH: 10**18}
    assert conservation.violations(env.network, sums) == ()
    short = replace(sums, assets={USDC: 12 * USD})
    assert conservation.violations(env.network, short) == (
        f"WETH: accounts hold 0, vaults {10**18}",
    )


def test_a_credit_that_is_being_revoked_is_not_also_renewed_in_the_same_view(env):
    env.deposit(ALICE, A, 1_000 * USD)
    too_late = env.chains[B].now + 10**7
    signature, types = "CreditSet(bytes32,uint256,uint64,uint64)", ["uint256", "uint64", "uint64"]
    env.chains[B].log("Perps", signature, [ALICE], types, 100 * USD, 1, too_late)
    env.chains[B].credit_nonce[ALICE] = 1
    env.request_credit(ALICE, 100 * USD)
    assert [(decision.kind, decision.fields[1]) for decision in env.view().decisions] == [
        ("Credit", 0)
    ]


def test_the_exposure_to_bridges_is_the_collateral_and_not_the_positions():
    seen = []

    class Reader(DecisionRule):
        name = "reader"

        def derive(self, context, state):
            found = readings.readings_of(context, readings.sample(context, {}, 0))
            seen.extend(
                sum(one.classes) for one in found if isinstance(one, readings.ExposureReading)
            )
            return b"", ()

    env = ClearingEnv(rules=(*ClearingEnv().rules, Reader()))
    env.deposit(BOB, B, 10**18, WETH)
    opened(env, ALICE, 1_000, 1)
    env.view()
    assert seen[-1] == 3_000 * USD


def test_collateral_that_secures_an_unused_credit_cannot_be_lent(env):
    env.deposit(ALICE, A, 1_000 * USD)
    env.request_credit(ALICE, 400 * USD)
    env.run(2, PAYMENTS)
    env.request_pool(ALICE, lend=900 * USD)
    env.run(14, PAYMENTS)
    assert env.wealth(ALICE) == 1_000 * USD


def test_an_account_cannot_lend_what_it_still_owes_for_a_closed_position(env):
    env.deposit(ALICE, A, 1_000 * USD)
    env.chains[B].log("Perps", "Funding(bytes32,int256)", [ETH], ["int256"], 0)
    env.chains[B].add_realised(ALICE, -300 * USD)
    env.chains[B].add_realised(HOUSE, 300 * USD)
    env.request_pool(ALICE, lend=900 * USD)
    env.elapse(10)  # the loss and the request are first seen in one netting window
    env.run(14, PAYMENTS)
    assert env.wealth(ALICE) == 700 * USD
