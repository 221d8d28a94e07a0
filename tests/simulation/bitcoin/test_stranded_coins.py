"""Coins under a retired key. `view` mines no payment, and `views` mines all."""

from dataclasses import replace

import pytest

from keeper.chain.bitcoin.ledger import NewKey, WithdrawalRequest
from keeper.chain.bitcoin.payments import spends
from keeper.chain.bitcoin.transactions import BitcoinOutput, Input, Transaction
from keeper.common.units import PPM
from keeper.devnet.nodes.litecoind import CHAIN
from keeper.snapshot.settlement.bitcoin import NAME, payments_of
from tests.simulation.bitcoin.coin_model import ALICE, PAYEE, CoinEnv
from tests.support.bitcoin.model import COIN, KEYS
from tests.support.models.clearing import E8, ETH, HOUSE, INSURANCE, USD, A, B, trader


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


def net(env, *, mines=False):
    """Let several nettings pass. With `mines`, the payments that members can sign are mined."""
    for _ in range(8):
        decisions = env.view(skip=4).decisions
        env.bring_all([one for one in decisions if one.kind in ("Transfer", "Credit")])
        for payment in payouts(env):
            if mines and payment.coins[0].committee in env.coins.ledger.keys:
                mine(env, payment)


def mine(env, payment):
    env.coins.waiting += [spend.transaction for spend in spends(env.coins.network, payment)]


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
    mine(env, payment)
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


def with_a_stranded_withdrawal_and_new_coins():
    env = with_coins(1)
    env.coins.asked.append(WithdrawalRequest(ALICE, 45 * COIN, PAYEE, 1))
    env.view()
    for epoch in (2, 3):
        install(env, epoch)
    env.view()
    env.pay_in(50 * COIN, key=2)
    net(env)
    assert in_flight(env) == ["Release"]
    return env


def test_a_withdrawal_of_stranded_coins_keeps_no_other_coins_from_a_loss():
    env = with_a_stranded_withdrawal_and_new_coins()
    lose(env, 3_000)
    net(env, mines=True)
    assert env.held(HOUSE) == pytest.approx(3_000 / 79.2 * COIN)  # $80 a coin, less 1 %


def test_a_withdrawal_of_stranded_coins_takes_no_other_coins_when_the_old_ones_stop_counting():
    env = with_a_stranded_withdrawal_and_new_coins()
    for days in (70, 6):
        env.pause(days * 86_400)
        env.view()
        env.pay_in(COIN, key=2)
        net(env)
    assert env.balance_of(ALICE) < 3 * COIN  # no move is mined, so only the last two coins count
    assert env.snapshot.legs[ALICE][0].size == env.balance_of(ALICE)


def test_a_withdrawal_of_stranded_coins_needs_free_collateral_again_after_their_owners_exit():
    env = with_a_stranded_withdrawal_and_new_coins()
    env.chains[B].set_position(ALICE, ETH, 5 * E8, -10_000 * USD)
    (coin,) = payouts(env)[0].coins
    spend = Input(coin.outpoint, sequence=12_960)
    env.coins.waiting.append(Transaction((spend,), (BitcoinOutput(COIN, b"\x51"),)))
    net(env)
    assert (in_flight(env), payouts(env)) == ([], [])


@pytest.mark.parametrize(("coins", "is_paid"), [(4, True), (5, False)])
def test_a_debt_whose_payment_is_stranded_holds_back_other_collateral(coins, is_paid):
    env = with_coins(1)
    lose(env, 3_000)
    for epoch in (2, 3):
        install(env, epoch)
    env.view()
    env.pay_in(50 * COIN, key=2)
    net(env)
    env.coins.asked.append(WithdrawalRequest(ALICE, coins * COIN, PAYEE, 1))
    env.view()
    assert ("Release" in in_flight(env)) == is_paid


@pytest.mark.parametrize("has_payment", [False, True])
def test_a_leaving_lender_bears_its_share_of_stranded_coins(has_payment):
    env, leaver = CoinEnv(), trader(3)
    env.pay_in(200 * COIN)
    install(env, 1)
    for lender in (leaver, trader(4)):
        env.deposit(lender, B, 10_000 * USD)
        net(env)
        env.request_pool(lender, lend=10_000 * USD)
    net(env)
    env.pause(1_000)
    net(env)
    lose(env, 8_000)
    net(env, mines=True)
    if not has_payment:
        install(env, 2)  # the coins' move takes them
    env.request_pool(leaver, part=PPM)
    net(env)
    env.pause(1_000)
    net(env)
    assert in_flight(env) == ["Transfer"]
    for epoch in (2, 3)[not has_payment :]:
        install(env, epoch)
    net(env)
    env.pause(80 * 86_400)
    net(env)
    assert in_flight(env) == ["Transfer"] * has_payment
    shares = env.wealth(leaver), env.certified().covers[B].value
    assert shares == pytest.approx((10_000 * USD, 10_000 * USD), abs=USD)


def test_a_debt_whose_payment_is_stranded_stops_nobodys_withdrawal():
    env = with_coins(1)
    env.deposit(trader(3), A, 500 * USD)
    lose(env, 3_000)  # three times the insurance
    for epoch in (2, 3):
        install(env, epoch)
    net(env)
    env.request_withdraw(trader(3), A, 100 * USD)
    assert "Release" in {one.kind for one in env.view().decisions}
