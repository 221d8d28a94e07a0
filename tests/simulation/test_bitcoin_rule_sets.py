"""Bitcoin payments under both rule sets: change, deposit depth, fee reserves and fee increases."""

from dataclasses import replace
from itertools import pairwise

import pytest

from keeper.chain.bitcoin.ledger import NewKey, WithdrawalRequest
from keeper.chain.bitcoin.networks import NETWORKS
from keeper.chain.bitcoin.payments import MAX_FEE_BUMPS, bumped_fee_rate
from keeper.snapshot.bitcoin import fee_reserve, has_unmoved_coins
from tests.simulation import test_bitcoin_clearing as clearing
from tests.support.bitcoin_model import COIN, KEYS, CoinEnv
from tests.support.clearing_model import E8, ETH, INSURANCE, USD, B

ALICE, PAYEE = clearing.ALICE, clearing.PAYEE


def opened(rule_set, deposit=200 * COIN):
    env = clearing.opened(deposit)
    env.setting = replace(env.setting, rule_set=rule_set)
    return env


def mined(env, payments):
    return [spend.transaction for payment in payments for spend in env.spends(payment)]


@pytest.mark.parametrize(("rule_set", "rotates", "counts"), [(1, 0, 1), (1, 1, 0), (2, 1, 1)])
def test_change_that_is_mined_after_a_new_key_counts(rule_set, rotates, counts):
    env = opened(rule_set)
    env.coins.asked = [WithdrawalRequest(ALICE, COIN, PAYEE, 1)]
    while not env.coins.waiting:
        env.views(1)
    env.coins.asked = [NewKey(2, KEYS[1])] * rotates
    env.views(1)
    assert (env.balance_of(ALICE) > 198 * COIN) == counts
    assert env.snapshot.margins[ALICE].healthy == counts


@pytest.mark.parametrize(("rule_set", "coins"), [(1, 1_049), (2, 56)])
def test_a_withdrawal_does_not_make_a_fresh_deposit_count_in_full(rule_set, coins):
    """The 50 old coins go on counting, and the new 1,000 mature as if they had not moved."""
    env, still = (CoinEnv(rule_set=rule_set) for _ in range(2))
    for one in (env, still):
        one.block(one.pay((0, 50 * COIN)))
        for _ in range(40):
            one.block()
        one.block(one.pay((0, 1_000 * COIN)))
    env.decide(b"\1" * 32, "Release", 0, 100_000, PAYEE)
    env.block(*mined(env, env.view()))
    still.block()
    assert env.balance(0) // COIN == coins
    for _ in range(650 * (rule_set == 2)):
        assert abs(still.balance(0) - 100_000 - env.balance(0)) < 30_000
        env.block()
        still.block()
    assert env.balance(0) // COIN == 1_049


@pytest.mark.parametrize(("rule_set", "insured"), [(1, False), (2, True)])
def test_a_balance_below_the_minimum_payment_does_not_block_an_insurance_payout(rule_set, insured):
    env = opened(rule_set, 199 * COIN)
    env.pay_in(COIN)  # the unused fee reserve of two coins comes back as a tiny balance
    env.deposit(INSURANCE, B, 100_000 * USD)
    env.views(4)
    env.prices[ETH] = 1_400 * E8
    env.close(ALICE)
    for chain in list(env.chains.values())[:2]:
        chain.elapse(130)  # her credit has expired
    for _ in range(30):
        env.bring_all([one for one in env.views(1) if one.kind in ("Transfer", "Credit")])
    assert 0 < env.balance_of(ALICE) < 100_000
    assert (env.balance(INSURANCE, B) < 98_000 * USD) is insured


@pytest.mark.parametrize(("rule_set", "granted"), [(1, 2), (2, 1)])
def test_each_payment_in_flight_has_its_own_fee_reserve(rule_set, granted):
    env = clearing.CoinEnv(rule_set=rule_set)
    env.pay_in(COIN)
    env.views(3)
    half = env.balance_of(ALICE) // 2
    for nonce in (1, 2):  # nothing is mined meanwhile
        env.coins.asked = [WithdrawalRequest(ALICE, half, PAYEE, nonce)]
        env.view()
    assert len(env.snapshot.state.outstanding) == granted
    env.coins.asked = [WithdrawalRequest(ALICE, half - fee_reserve(clearing.SPEC), PAYEE, 3)]
    assert len(env.view().state.outstanding) == 2


def test_four_payments_with_their_reserves_are_all_paid_at_the_highest_fee_rate():
    env = CoinEnv(rate=200_000)
    env.block(env.pay((0, COIN)))
    part = (env.balance(0) - 3 * fee_reserve(env.spec)) // 4
    for number in range(4):
        env.decide(bytes([number + 1]) * 32, "Release", 0, part, PAYEE)
    for _ in range(5):
        env.block(*mined(env, env.view()))
    assert env.decisions == []


@pytest.mark.parametrize("first", [1_000, 1_500, 5_000, 133_000, 199_500])
def test_every_fee_increase_adds_at_least_one_unit_per_virtual_byte(first):
    rates = [
        bumped_fee_rate(NETWORKS["bitcoin"], first, raised, 2)
        for raised in range(MAX_FEE_BUMPS + 1)
    ]
    assert all(after == before or after - before >= 1_000 for before, after in pairwise(rates))
    assert 150_000 < rates[-1] <= 200_000


def test_a_rotation_waits_for_old_coins_but_not_for_late_deposits():
    env = CoinEnv()

    def waits():
        return has_unmoved_coins([(env.spec, env.table)], began)

    env.block(env.pay((0, COIN)))
    env.block(asked=[NewKey(2, KEYS[1])])
    began = env.time
    assert waits()
    env.block(*mined(env, env.view()))
    env.block(env.pay((1, COIN), committee=0))
    assert not waits()


def with_a_late_deposit(rule_set):
    """Return epoch 2 with one coin under its key, and a small deposit to the previous key."""
    env = CoinEnv(rule_set=rule_set)
    env.begin_epoch(2)
    env.block(env.pay((0, COIN), committee=1), asked=[NewKey(2, KEYS[1])])
    env.block(env.pay((0, 200_000), committee=0))
    return env


@pytest.mark.parametrize("rule_set", [2, 3])
def test_a_coin_that_no_member_can_sign_for_does_not_block_its_account(rule_set):
    env = with_a_late_deposit(rule_set)
    assert [payment.coins[0].committee for payment in env.view()] == [KEYS[0]]
    env.begin_epoch(3)
    env.block(asked=[NewKey(3, KEYS[2])])
    env.decide(b"\1" * 32, "Transfer", 0, COIN // 2, b"\2" * 32)
    for _ in range(3):
        env.block(*mined(env, [one for one in env.view() if one.coins[0].committee != KEYS[0]]))
    assert bool(env.decisions) == bool(env.view()) == (rule_set < 3)


def test_a_decision_that_a_retired_key_may_have_signed_is_not_paid_again():
    env = CoinEnv(rule_set=3)
    env.block(env.pay((0, COIN)))
    env.decide(b"\1" * 32, "Release", 0, 100_000, PAYEE)
    (signed,) = env.view()
    env.begin_epoch(3)
    env.block(env.pay((0, COIN), committee=2), asked=[NewKey(2, KEYS[1]), NewKey(3, KEYS[2])])
    env.decide(b"\2" * 32, "Release", 0, 100_000, PAYEE)
    first, second = env.view()
    assert (first, second.leaf, second.coins[0].committee) == (signed, b"\2" * 32, KEYS[2])


def test_a_rotation_waits_for_the_previous_key_even_while_the_ledger_lags_behind_the_hub():
    env = with_a_late_deposit(3)

    def waits():
        return has_unmoved_coins([(env.spec, env.table)], env.time, previous_key=KEYS[1])

    env.begin_epoch(3)
    assert waits()
    env.block(asked=[NewKey(3, KEYS[2])])
    env.block(*mined(env, env.view()))
    assert not waits(), "no wait can move the late deposit"


@pytest.mark.parametrize(("rule_set", "moves"), [(2, 5), (3, 0)])
def test_old_change_that_is_not_worth_its_fee_does_not_keep_moving_other_coins(rule_set, moves):
    env = CoinEnv(rule_set=rule_set)
    env.block(env.pay((0, COIN)))
    env.decide(b"\1" * 32, "Release", 0, COIN - 2_000, PAYEE)
    env.block(*mined(env, env.view()))
    env.rate = 50_000
    for _ in range(6):
        env.block(passed=11 * 86_400)
    env.block(env.pay((0, COIN)))
    for _ in range(5):
        moves -= len(payments := env.view())
        env.block(*mined(env, payments))
    assert moves == 0
