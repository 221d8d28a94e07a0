"""A wrong price moves no lender's money and reaches no other pool."""

import pytest

from keeper.contracts.records.ledger import decode
from keeper.contracts.records.positions import pool_account
from keeper.snapshot.clearing.breakers import BreakerRule
from keeper.snapshot.clearing.exit_challenge import ExitChallengeRule
from keeper.snapshot.clearing.release import ReleaseRule
from keeper.snapshot.clearing.transfer import TransferRule
from tests.support.models.clearing import (
    E8,
    ETH,
    HOUSE,
    INSURANCE,
    UNIT,
    USD,
    WETH,
    A,
    B,
    ClearingEnv,
    fields,
    trader,
)

ALICE, LENA = trader(1), trader(2)


def decided(env, kind, views=5):
    return [fields(at) for _ in range(views) for at in env.view().decisions if at.kind == kind]


def restore_price(env, market):
    env.prices[market] = 2_000 * E8
    env.elapse(301)


@pytest.mark.slow
@pytest.mark.parametrize("is_realised", [False, True])
@pytest.mark.parametrize(("pool", "grants"), [(100, False), (2_000, True)])
def test_a_gain_secures_credit_only_if_its_pool_can_pay(env, pool, grants, is_realised):
    env.deposit(HOUSE, B, pool * USD)
    env.deposit(ALICE, A, 300 * USD)
    env.chains[B].log("Perps", "Funding(bytes32,int256)", [ETH], ["int256"], 0)
    env.chains[B].set_position(ALICE, ETH, UNIT, -USD)  # bought for one dollar
    if is_realised:
        env.close(ALICE)
    env.request_credit(ALICE, 500 * USD, A)
    assert (ALICE in [account for account, *_ in decided(env, "Credit")]) is grants


@pytest.mark.slow
def test_a_lender_gets_no_shares_at_a_disputed_price():
    env = ClearingEnv(rules=(BreakerRule(), TransferRule()))
    for account in (HOUSE, ALICE, LENA):
        env.deposit(account, A, 4_000 * USD)
    env.chains[B].set_position(ALICE, ETH, UNIT, -2_000 * USD)
    for _ in range(20):
        env.elapse(4)
        env.view()

    def has_shares():
        decided(env, "Transfer", 12)
        shares = decode(env.snapshot.state.rules["transfer"]).pool_shares
        return B in shares and LENA in shares[B].lenders

    env.prices[ETH] = 4_000 * E8
    env.request_pool(LENA, lend=1_000 * USD)
    assert not has_shares()
    restore_price(env, ETH)
    assert has_shares()


def test_a_loss_is_neither_collected_nor_written_off_at_a_disputed_price():
    env = ClearingEnv(rules=(BreakerRule(), TransferRule()))
    env.deposit(INSURANCE, A, 5_000 * USD)
    env.deposit(ALICE, A, 10**18, WETH)
    env.view()
    env.prices[WETH] = 200 * E8
    env.chains[B].set_position(ALICE, ETH, UNIT, -2_500 * USD)
    env.close(ALICE)
    transfers = decided(env, "Transfer")
    assert not transfers
    restore_price(env, WETH)
    ((payer, _, _, amount, *_),) = decided(env, "Transfer")
    assert (payer, amount < 10**18 // 3) == (ALICE, True)


def realise(env, chain, dollars):
    env.chains[chain].log("Perps", "Funding(bytes32,int256)", [ETH], ["int256"], 0)
    env.chains[chain].add_realised(ALICE, dollars * USD)
    env.chains[chain].add_realised(pool_account(env.network, chain), -dollars * USD)


def with_a_loss_and_a_profit(pool):
    env = ClearingEnv(rules=(TransferRule(), ExitChallengeRule()))
    env.deposit(HOUSE, B, pool * USD)
    env.deposit(ALICE, A, 1_000 * USD)
    realise(env, A, -800)
    realise(env, B, 800)
    return env


@pytest.mark.parametrize(("pool", "offsets"), [(100, False), (2_000, True)])
def test_an_exit_is_challenged_unless_a_payable_profit_offsets_its_loss(pool, offsets):
    env = with_a_loss_and_a_profit(pool)
    ready = env.chains[A].now + 1_000
    env.chains[A].log("Vault", "Exit(bytes32,uint64)", [ALICE], ["uint64"], ready)
    assert bool(decided(env, "Stay")) is not offsets


@pytest.mark.parametrize(("pool", "offsets"), [(100, False), (2_000, True)])
def test_a_profit_offsets_a_lenders_loss_only_if_its_pool_can_pay(pool, offsets):
    env = with_a_loss_and_a_profit(pool)
    env.request_pool(ALICE, lend=900 * USD, chain=A)
    env.elapse(10)
    decided(env, "Transfer", 14)
    shares = decode(env.snapshot.state.rules["transfer"]).pool_shares[A]
    assert (ALICE in shares.lenders) is offsets


@pytest.mark.parametrize(("loss", "waits"), [(800, True), (0, False)])
def test_collateral_at_a_stale_price_secures_no_unsettled_loss(loss, waits):
    env = ClearingEnv(rules=(ReleaseRule(),))
    env.deposit(ALICE, A, 1_000 * USD)
    env.deposit(ALICE, A, 10**18, WETH)
    realise(env, B, -loss)
    env.view()
    del env.prices[WETH]
    env.view()
    env.request_withdraw(ALICE, A, 1_000 * USD)
    assert bool(decided(env, "Release")) is not waits
    if waits:
        restore_price(env, WETH)
        assert decided(env, "Release")


@pytest.mark.parametrize(("pool", "secures"), [(100, False), (2_000, True)])
def test_earned_funding_secures_a_withdrawal_only_if_its_pool_can_pay(pool, secures):
    env = ClearingEnv(rules=(ReleaseRule(),))
    env.deposit(HOUSE, B, pool * USD)
    env.deposit(ALICE, A, 1_000 * USD)
    position = "Position(bytes32,bytes32,int256,int256,int256)"
    env.chains[B].log("Perps", position, [ALICE, ETH], ["int256"] * 3, -UNIT, 2_000 * USD, 0)
    index = 500 * USD * 10**12 // UNIT
    env.chains[B].log("Perps", "Funding(bytes32,int256)", [ETH], ["int256"], index)
    env.request_withdraw(ALICE, A, 1_000 * USD)
    assert bool(decided(env, "Release")) is secures
