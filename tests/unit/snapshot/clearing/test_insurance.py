"""Insurance pays only an account's unrecoverable net loss over all venues."""

import pytest

from keeper.contracts.records.ledger import decode
from keeper.contracts.records.positions import LEDGER_STATE, pool_account
from keeper.snapshot.decisions import Decision
from tests.support.models.clearing import (
    CREDIT_LIFE_S,
    ETH,
    INSURANCE,
    NETWORK,
    UNIT,
    USD,
    A,
    B,
    ClearingEnv,
    trader,
)

ALICE = trader(1)
HOUSE_A, HOUSE_B = pool_account(NETWORK, A), pool_account(NETWORK, B)
FUND = 5_000 * USD
PAYMENTS = ("Transfer", "Release")


def hedged(env: ClearingEnv, won: int = 2_000) -> None:
    """Let alice win at A's venue and lose 2,000 at B's, with 100 of collateral left."""
    env.deposit(ALICE, A, 1_000 * USD)
    env.deposit(INSURANCE, A, FUND)
    for chain in (A, B):
        env.request_credit(ALICE, 220 * USD, chain)
    env.run(1)
    env.increase(ALICE, 2 * UNIT, chain=A)
    env.increase(ALICE, -2 * UNIT, chain=B)
    env.elapse(CREDIT_LIFE_S + 1)
    env.deposit(ALICE, A, -900 * USD)  # keepers would not release this
    env.run(3, PAYMENTS)
    assert env.wealth(ALICE) == 100 * USD
    env.prices[ETH] = (2_000 + won // 2) * 10**8
    assert env.close(ALICE, chain=A) == won * USD
    env.prices[ETH] = 3_000 * 10**8
    assert env.close(ALICE, chain=B) == -2_000 * USD


@pytest.mark.slow
def test_a_loss_is_paid_with_what_other_venues_owe_the_loser(env) -> None:
    hedged(env)
    env.run(24, PAYMENTS)  # A's pool is still empty, so Alice's gain is not paid
    assert env.balance(INSURANCE, A) == FUND
    ledger = decode(env.snapshot.state.rules[LEDGER_STATE])
    assert not any((chain, owner) == (A, HOUSE_B) for chain, _, owner in ledger.settled)
    env.deposit(HOUSE_A, A, 10_000 * USD)  # others lose at A later
    env.run(24, PAYMENTS)
    assert env.balance(INSURANCE, A) == FUND
    assert env.wealth(ALICE) == 100 * USD  # she won as much as she lost
    assert env.wealth(HOUSE_B) == 2_000 * USD


@pytest.mark.slow
def test_a_gain_that_is_on_its_way_is_waited_for(env) -> None:
    env.deposit(HOUSE_A, B, 10_000 * USD)  # a well-funded pool, in the other vault
    hedged(env)
    late: list[Decision] = []
    for _ in range(24):  # B finalizes minutes after A, so its transfers do not show yet
        for decision in env.view().decisions:
            if decision.kind == "Transfer" and decision.chain == B:
                late.append(decision)
            elif decision.kind == "Transfer":
                env.bring(decision)
    assert env.balance(INSURANCE, A) == FUND
    for decision in late:
        env.bring(decision)
    env.run(24, PAYMENTS)
    assert env.balance(INSURANCE, A) == FUND
    assert env.wealth(ALICE) == 100 * USD


@pytest.mark.slow
@pytest.mark.parametrize("won", [0, 1_500])
def test_insurance_pays_the_net_loss_over_all_venues(env, won: int) -> None:
    env.deposit(HOUSE_A, A, 10_000 * USD)
    hedged(env, won)
    env.run(40, PAYMENTS)
    assert env.wealth(ALICE) == 0
    assert FUND - env.balance(INSURANCE, A) == (1_900 - won) * USD
    assert env.wealth(HOUSE_B) == 2_000 * USD


def test_credit_that_a_flow_reserves_postpones_no_cover(env):
    env.deposit(ALICE, A, 100 * USD)
    env.deposit(INSURANCE, A, FUND)
    env.chains[B].log("Perps", "Promised(bytes32,uint256)", [ALICE], ["uint256"], 1)
    env.chains[B].set_position(ALICE, ETH, UNIT, -4_000 * USD)
    assert env.close(ALICE) == -2_000 * USD
    env.run(24, PAYMENTS)
    assert FUND - env.balance(INSURANCE, A) == 1_900 * USD
