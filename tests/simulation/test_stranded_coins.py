"""Coins under a retired key. `view` mines no payment, and `views` mines all."""

from dataclasses import replace

import pytest

from keeper.chain.bitcoin.ledger import NewKey, WithdrawalRequest
from keeper.chain.bitcoin.payments import spends
from keeper.snapshot.settlement.bitcoin import NAME, payments_of
from tests.simulation.test_bitcoin_clearing import ALICE, CHAIN, PAYEE, CoinEnv
from tests.support.bitcoin.model import COIN, KEYS
from tests.support.models.clearing import E8, ETH, HOUSE, INSURANCE, USD, A, B


def install(env, epoch):
    event, key = "EpochInstalled(uint32,uint256,bytes32,address[])", KEYS[epoch - 1]
    env.chains[A].log("Committee", event, [epoch.to_bytes(32)], ["bytes32"], key)
    env.coins.asked.append(NewKey(epoch, key))
    env.setting = replace(env.setting, epoch=epoch)


def with_coins(*epochs):
    env = CoinEnv()
    env.deposit(HOUSE, B, 1_000_000 * USD)
    env.pay_in(200 * COIN)
    env.views(3)
    for epoch in epochs:
        install(env, epoch)
    return env


def with_stranded_coins():
    return with_coins(1, 2, 3)


def lose(env, dollars):
    env.deposit(INSURANCE, B, 1_000 * USD)
    env.chains[B].add_realised(ALICE, -dollars * USD)
    env.chains[B].add_realised(HOUSE, dollars * USD)
    env.view(skip=4)


def net(env):
    for _ in range(4):
        before = len(env.sealed)
        env.view(skip=4)
        env.bring_all([one for one in env.sealed[before:] if one.kind == "Transfer"])


def in_flight(env):
    return [one.kind for one in env.snapshot.state.outstanding if one.chain == CHAIN]


def payouts(env):
    return [one for one in payments_of(env.snapshot.state.rules[NAME]).get(CHAIN, ()) if one.payout]


def test_a_debt_that_only_coins_under_a_retired_key_secure_is_written_off():
    env = with_stranded_coins()
    env.deposit(INSURANCE, B, 1_000 * USD)
    env.chains[B].add_realised(ALICE, -72 * USD)
    env.chains[B].add_realised(HOUSE, 72 * USD)
    for _ in range(3):
        env.view(skip=4)
    assert {one.fields[0] for one in env.sealed if one.kind == "Transfer"} == {INSURANCE}


@pytest.mark.parametrize("kind", ["Credit", "Release", "Transfer"])
def test_coins_under_a_retired_key_back_no_new_decision(kind):
    env = with_stranded_coins()
    if kind == "Credit":
        env.request_credit(ALICE, 4_000 * USD)
    elif kind == "Release":
        env.coins.asked.append(WithdrawalRequest(ALICE, COIN, PAYEE, 1))
    else:
        env.chains[B].add_realised(ALICE, -72 * USD)
        # Without a position, the debt would be written off.
        env.chains[B].set_position(ALICE, ETH, E8, -2_000 * USD)

    def is_decided():
        env.view(skip=4)
        return any((one.kind, one.fields[0]) == (kind, ALICE) for one in env.sealed)

    assert not is_decided()
    env.pay_in(200 * COIN, key=2)
    assert any(is_decided() for _ in range(3))


def test_a_loss_is_written_off_if_the_coins_of_its_transfer_strand_in_their_move():
    env = with_coins(1, 2)
    env.view()
    lose(env, 72)
    net(env)
    assert (in_flight(env), payouts(env)) == (["Transfer"], [])
    assert env.balance(INSURANCE, B) == 1_000 * USD
    install(env, 3)
    net(env)
    assert in_flight(env) == []
    assert env.balance(INSURANCE, B) == 928 * USD


def test_a_payment_that_may_have_been_signed_before_its_key_retired_pays_the_loss_once():
    env = with_coins(1)
    lose(env, 72)
    (payment,) = payouts(env)
    for epoch in (2, 3):
        install(env, epoch)
    net(env)
    assert in_flight(env) == ["Transfer"]
    env.coins.waiting += [spend.transaction for spend in spends(env.coins.network, payment)]
    net(env)
    assert in_flight(env) == []
    assert env.balance(INSURANCE, B) == 1_000 * USD


def test_a_new_deposit_pays_a_withdrawal_whose_coins_were_stranded():
    env = with_coins(1, 2)
    env.view()
    env.coins.asked.append(WithdrawalRequest(ALICE, 10 * COIN, PAYEE, 1))
    env.view()
    assert (in_flight(env), payouts(env)) == (["Release"], [])
    install(env, 3)
    env.view()
    assert in_flight(env) == []
    env.pay_in(50 * COIN, key=2)
    env.views(12)
    assert env.coins.paid == 10 * COIN


def test_a_withdrawal_of_other_coins_does_not_make_stranded_ones_count():
    env = with_stranded_coins()
    env.view()
    env.pay_in(50 * COIN, key=2)
    env.views(6)
    before = env.snapshot.margins[ALICE].equity
    env.coins.asked.append(WithdrawalRequest(ALICE, 45 * COIN, PAYEE, 1))
    env.view()
    assert in_flight(env) == ["Release"]
    assert env.view().margins[ALICE].equity == pytest.approx(before / 10, rel=0.01)
    assert env.certified().legs(ALICE) == env.snapshot.legs[ALICE]
