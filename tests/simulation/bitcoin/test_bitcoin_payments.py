"""Bitcoin payments: change, deposit depth, fee reserves and fee increases."""

from itertools import pairwise

import pytest

from keeper.chain.bitcoin.ledger import NewKey, WithdrawalRequest
from keeper.chain.bitcoin.networks import NETWORKS
from keeper.chain.bitcoin.payments import MAX_FEE_BUMPS, bumped_fee_rate, fee_rates
from keeper.contracts.records.positions import pool_account
from keeper.settings.parameters.capacity import MAX_IN_FLIGHT
from keeper.snapshot.bitcoin import fee_reserve, has_unmoved_coins
from keeper.snapshot.clearing import balances
from keeper.snapshot.settlement import bitcoin as settlement
from tests.simulation.bitcoin import coin_model
from tests.support.bitcoin.model import ACCOUNTS, COIN, KEYS, CoinEnv
from tests.support.models.clearing import E8, ETH, HOUSE, INSURANCE, USD, WETH, A, B

ALICE, PAYEE = coin_model.ALICE, coin_model.PAYEE


def opened(deposit=200 * COIN):
    return coin_model.opened(deposit)


def mined(env, payments):
    return [spend.transaction for payment in payments for spend in env.spends(payment)]


@pytest.mark.parametrize("rotates", [0, 1])
def test_change_that_is_mined_after_a_new_key_counts(rotates):
    env = opened()
    env.coins.asked = [WithdrawalRequest(ALICE, COIN, PAYEE, 1)]
    while not env.coins.waiting:
        env.views(1)
    env.coins.asked = [NewKey(2, KEYS[1])] * rotates
    env.views(1)
    assert env.balance_of(ALICE) > 198 * COIN
    assert env.snapshot.margins[ALICE].healthy


def test_a_withdrawal_does_not_make_a_fresh_deposit_count_in_full():
    """The 50 old coins go on counting, and the new 1,000 mature as if they had not moved."""
    env, still = (CoinEnv() for _ in range(2))
    for one in (env, still):
        one.block(one.pay((0, 50 * COIN)))
        for _ in range(40):
            one.block()
        one.block(one.pay((0, 1_000 * COIN)))
    env.decide(b"\1" * 32, "Release", 0, 100_000, PAYEE)
    env.block(*mined(env, env.view()))
    still.block()
    assert env.balance(0) // COIN == 56
    for _ in range(650):
        assert abs(still.balance(0) - 100_000 - env.balance(0)) < 30_000
        env.block()
        still.block()
    assert env.balance(0) // COIN == 1_049


def test_a_balance_below_the_minimum_payment_does_not_block_an_insurance_payout():
    env = opened(199 * COIN)
    env.pay_in(COIN)  # the unused fee reserve of two coins comes back as a tiny balance
    env.deposit(INSURANCE, B, 100_000 * USD)
    env.views(4)
    env.prices[ETH] = 1_400 * E8
    env.close(ALICE)
    for chain in list(env.chains.values())[:2]:
        chain.elapse(130)  # her credit has expired
    while env.coins.timestamp < env.chains[B].timestamp:  # a write-off waits for every chain
        env.coins.mine()
    for _ in range(30):
        env.bring_all([one for one in env.views(1) if one.kind in ("Transfer", "Credit")])
    assert 0 < env.balance_of(ALICE) < 100_000
    assert env.balance(INSURANCE, B) < 98_000 * USD


def test_a_debt_that_coin_dust_secures_holds_back_only_its_amount_of_a_gain():
    env = coin_model.CoinEnv()
    env.pay_in(100_000)
    env.deposit(pool := pool_account(coin_model.WITH_COINS, A), A, 10**20, WETH)
    env.views(3)
    for chain, result, payer in ((A, 7_800 * USD, pool), (B, -20 * USD, HOUSE)):
        env.chains[chain].add_realised(ALICE, result)
        env.chains[chain].add_realised(payer, -result)
    for _ in range(20):
        env.bring_all([one for one in env.views(1) if one.kind == "Transfer"])
    assert env.balance(ALICE, A, WETH) == pytest.approx(7_780 * 10**18 // 2_000, rel=1e-4)


def test_each_payment_in_flight_has_its_own_fee_reserve():
    env = coin_model.CoinEnv()
    env.pay_in(COIN)
    env.views(3)
    half = env.balance_of(ALICE) // 2
    for nonce in (1, 2):  # nothing is mined meanwhile
        env.coins.asked = [WithdrawalRequest(ALICE, half, PAYEE, nonce)]
        env.view()
    assert len(env.snapshot.state.outstanding) == 1
    env.coins.asked = [WithdrawalRequest(ALICE, half - fee_reserve(coin_model.SPEC), PAYEE, 3)]
    assert len(env.view().state.outstanding) == 2


def with_one_coin():
    env = CoinEnv()
    env.block(env.pay((0, COIN)))
    return env


def with_one_litecoin():
    env = CoinEnv(name="litecoin")
    env.block(env.pay((0, COIN)))
    while not env.balance(0):
        env.block()
    return env


@pytest.mark.parametrize("kind", ["Release", "Transfer"])
def test_a_payment_of_all_coins_follows_an_expensive_move(kind):
    env = with_one_litecoin()
    env.block(asked=[NewKey(2, KEYS[1])])
    env.view()
    decided = env.balance(0)
    env.decide(b"\1" * 32, kind, 0, decided, PAYEE if kind == "Release" else ACCOUNTS[1])
    for _ in range(60):  # each fee bump adds a child transaction
        env.block()
        moves = env.view()
    env.block(*mined(env, moves))
    assert decided - COIN // 100 < sum(coin.value for coin in env.coins(0)) < decided
    assert [one.payout.value for one in env.view()] == [env.balance(0)]


def test_a_withdrawal_of_all_coins_is_paid_after_an_expensive_move():
    env = coin_model.CoinEnv()
    env.coins.rate = 30_000
    env.pay_in(COIN)
    env.views(3)
    env.coins.asked = [NewKey(2, KEYS[1])]
    env.view()
    env.coins.asked = [WithdrawalRequest(ALICE, asked := env.balance_of(ALICE), PAYEE, 1)]
    env.pass_views(50)  # nothing is mined meanwhile
    env.views(4)
    assert asked - 50_000 < env.coins.paid < asked
    assert not env.snapshot.state.outstanding


def test_a_payment_is_not_lowered_by_more_than_fees_can_take():
    env = with_one_litecoin()
    env.decide(b"\1" * 32, "Transfer", 0, COIN + COIN // 100, ACCOUNTS[1])
    assert not env.view()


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


def test_the_first_increase_of_a_waiting_withdrawal_follows_the_agreed_rate():
    env = coin_model.CoinEnv()
    env.pay_in(COIN)
    env.views(3)
    env.coins.asked = [WithdrawalRequest(ALICE, COIN // 2, PAYEE, 1)]
    env.view()
    env.coins.rate = 40_000
    env.pass_views(settlement.bump_after_blocks(coin_model.SPEC) + 1)  # nothing is mined
    (payment,) = settlement.payments_of(env.snapshot.state.rules[settlement.NAME])[env.coins.id]
    assert list(fee_rates(env.coins.network, payment)) == [1_000, 40_000]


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


def with_a_late_deposit():
    """Return epoch 2 with one coin under its key, and a small deposit to the previous key."""
    env = CoinEnv()
    env.begin_epoch(2)
    env.block(env.pay((0, COIN), committee=1), asked=[NewKey(2, KEYS[1])])
    env.block(env.pay((0, 200_000), committee=0))
    return env


def test_a_coin_that_no_member_can_sign_for_does_not_block_its_account():
    env = with_a_late_deposit()
    assert [payment.coins[0].committee for payment in env.view()] == [KEYS[0]]
    env.begin_epoch(3)
    env.block(asked=[NewKey(3, KEYS[2])])
    env.decide(b"\1" * 32, "Transfer", 0, COIN // 2, b"\2" * 32)
    for _ in range(3):
        env.block(*mined(env, [one for one in env.view() if one.coins[0].committee != KEYS[0]]))
    assert not env.decisions
    assert not env.view()


def test_a_decision_that_a_retired_key_may_have_signed_is_not_paid_again():
    env = with_one_coin()
    env.decide(b"\1" * 32, "Release", 0, 100_000, PAYEE)
    (signed,) = env.view()
    env.begin_epoch(3)
    env.block(env.pay((0, COIN), committee=2), asked=[NewKey(2, KEYS[1]), NewKey(3, KEYS[2])])
    env.decide(b"\2" * 32, "Release", 0, 100_000, PAYEE)
    first, second = env.view()
    assert (first, second.leaf, second.coins[0].committee) == (signed, b"\2" * 32, KEYS[2])


def test_a_rotation_waits_for_the_previous_key_even_while_the_ledger_lags_behind_the_hub():
    env = with_a_late_deposit()

    def waits():
        return has_unmoved_coins([(env.spec, env.table)], env.time, previous_key=KEYS[1])

    env.begin_epoch(3)
    assert waits()
    env.block(asked=[NewKey(3, KEYS[2])])
    env.block(*mined(env, env.view()))
    assert not waits(), "no wait can move the late deposit"


def test_old_change_that_is_not_worth_its_fee_does_not_keep_moving_other_coins():
    moves = 0
    env = with_one_coin()
    env.decide(b"\1" * 32, "Release", 0, COIN - 2_000, PAYEE)
    env.block(*mined(env, env.view()))
    env.rate = 50_000
    for _ in range(6):
        env.block(passed=11 * 86_400)
    env.block(env.pay((0, COIN)))
    for _ in range(5):
        moves += len(payments := env.view())
        env.block(*mined(env, payments))
    assert moves == 0


def under(env, key):
    return [coin for coin in env.coins(0) if coin.committee == key]


def test_many_coins_of_one_account_move_to_a_new_key_at_once():
    env = CoinEnv()
    env.block(env.pay(*[(0, 1_000_000)] * 100))
    env.block(asked=[NewKey(2, KEYS[1])])
    payments = env.view()
    assert env.view() == payments
    assert sum(len(payment.coins) for payment in payments) == 100
    env.block(*mined(env, payments))
    assert not under(env, KEYS[0])


def test_withdrawals_from_the_new_key_do_not_keep_coins_under_the_old_one():
    env = with_one_coin()
    env.block(env.pay((0, 10 * COIN), committee=1), asked=[NewKey(2, KEYS[1])])
    for number in range(3):
        env.decide(bytes([number + 1]) * 32, "Release", 0, 2 * COIN, PAYEE)
        env.block(*mined(env, env.view()))
    assert not under(env, KEYS[0])


def test_withdrawals_and_late_deposits_of_others_do_not_keep_coins_from_moving(monkeypatch):
    monkeypatch.setattr(settlement, "MAX_PAYMENTS", 2)
    monkeypatch.setattr(settlement, "KEY_MOVE_SLOTS", 1)
    env = CoinEnv()
    env.block(env.pay((0, COIN), (1, COIN), (3, 2 * COIN)))
    env.block(env.pay((2, 9 * COIN)), asked=[NewKey(2, KEYS[1])], passed=86_400)
    for account in (0, 1):
        env.decide(bytes([account + 1]) * 32, "Release", account, 100_000, PAYEE)
    assert {payment.account for payment in env.view()} == {ACCOUNTS[0], ACCOUNTS[3]}


def test_the_move_of_a_late_deposit_neither_delays_a_payment_nor_shares_its_coins():
    env = with_a_late_deposit()
    (move,) = env.view()
    env.decide(b"\1" * 32, "Transfer", 0, 100_000, b"\2" * 32)
    (payment,) = {*env.view()} - {move}
    assert list(payment.coins) == under(env, KEYS[1])


def test_a_later_withdrawal_does_not_postpone_the_payment_of_a_loss():
    env = with_one_coin()
    env.decide(b"\1" * 32, "Transfer", 0, 100_000, b"\2" * 32)
    env.decide(b"\2" * 32, "Release", 0, 100_000, PAYEE)
    assert [payment.leaf[0] for payment in env.view()] == [1]


def test_a_payment_that_cannot_afford_a_higher_fee_keeps_its_transaction():
    env = with_one_coin()
    env.decide(b"\1" * 32, "Release", 0, COIN - 1_000, PAYEE)
    first = mined(env, env.view())
    for _ in range(6):
        env.block()
    assert first
    assert mined(env, env.view()) == first


@pytest.mark.parametrize(("slots", "queued"), [(512, 4), (2, 2)])
def test_frequent_losses_in_coins_are_netted_and_leave_slots_for_other_chains(
    monkeypatch, slots, queued
):
    monkeypatch.setattr(balances, "MAX_LEDGER_TRANSFERS", slots)
    env = opened()
    env.deposit(INSURANCE, B, 100_000 * USD)
    for _ in range(7):  # nothing is mined meanwhile
        env.chains[B].add_realised(ALICE, -72 * USD)
        env.chains[B].add_realised(HOUSE, 72 * USD)
        env.view(skip=4)
    assert [one.kind for one in env.snapshot.state.outstanding].count("Transfer") == queued
    env.views(12)
    assert env.held(HOUSE) == 636_363_637  # $504 at $80 a coin, less 1 %


def test_stalled_withdrawals_of_coins_leave_slots_for_other_chains(monkeypatch):
    monkeypatch.setitem(MAX_IN_FLIGHT, "Release", 2)
    env = coin_model.CoinEnv()
    env.deposit(ALICE, A, 1_000 * USD)
    env.pay_in(200 * COIN)
    env.views(3)
    for nonce in (1, 2):  # no payment is sent
        env.coins.asked.append(WithdrawalRequest(ALICE, COIN, PAYEE, nonce))
        env.view()
    env.request_withdraw(ALICE, A, 100 * USD)
    chains = [one.chain for one in env.view().state.outstanding if one.kind == "Release"]
    assert (len(chains), chains.count(A)) == (2, 1)


def with_an_unmined_release():
    env = opened(300 * COIN)
    env.views(4)  # the deposit matures
    env.coins.asked = [WithdrawalRequest(ALICE, 100 * COIN, PAYEE, 1)]
    assert "Release" in {one.kind for one in env.view().decisions}
    return env


def test_coins_of_an_unmined_release_do_not_postpone_a_liquidation():
    env = with_an_unmined_release()
    equity = env.snapshot.margins[ALICE].equity
    env.prices[ETH] -= equity * 2 // 3 * 100 // 30  # the loss takes all the coins that stay
    assert not env.view().margins[ALICE].healthy
    assert env.competition.tasks
    assert env.certified().legs(ALICE) == env.snapshot.legs[ALICE]


def test_an_account_that_withdraws_all_its_coins_keeps_its_place_until_they_are_mined():
    env = coin_model.CoinEnv()
    env.pay_in(200 * COIN)
    env.views(10)
    env.coins.asked = [WithdrawalRequest(ALICE, amount := env.balance_of(ALICE), PAYEE, 1)]
    env.view()
    assert env.view().margins[ALICE].equity == 0
    env.views(3)
    assert env.coins.paid == amount


@pytest.mark.parametrize("kind", ["Credit", "Release"])
def test_an_unmined_release_is_deducted_once(kind):
    env = with_an_unmined_release()
    if kind == "Credit":
        env.request_credit(ALICE, 6_000 * USD)
    else:
        env.coins.asked = [WithdrawalRequest(ALICE, 50 * COIN, PAYEE, 2)]
    assert (kind, ALICE) in {(one.kind, one.fields[0]) for one in env.view().decisions}
    unmined = env.view().legs[ALICE][-1].size
    env.views(6)
    assert env.snapshot.legs[ALICE][-1].size == env.balance_of(ALICE)
    assert unmined == pytest.approx(env.balance_of(ALICE), abs=COIN // 10)
