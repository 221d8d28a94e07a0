"""UTXO collateral backs a position on another chain, pays for its loss, and is withdrawn.

Two EVM chain models and one UTXO chain run through the real state transition with all rules and no
daemon. Payments that a finalized view authorises are mined in a later block.
"""

import random

import pytest

from keeper.chain.bitcoin.ledger import COINS_TOPIC, NewKey, WithdrawalRequest, decode_coins
from keeper.contracts.records.ledger import decode as decode_ledger
from keeper.contracts.records.positions import LEDGER_STATE
from keeper.devnet.nodes.litecoind import CHAIN, UNITS_PER_COIN
from keeper.snapshot.clearing.conservation import clearing_sums
from tests.simulation.bitcoin.coin_model import ALICE, PAYEE, TOKEN, VAULT, WITH_COINS, opened
from tests.support.bitcoin.model import KEYS
from tests.support.models.clearing import E8, ETH, HOUSE, USD, B, fields


def test_a_loss_on_another_chain_is_paid_in_coins_and_the_rest_is_withdrawn() -> None:
    env = opened()
    env.prices[ETH] = 1_800 * E8
    lost = -env.close(ALICE)
    assert lost == 6_000 * USD
    decisions = env.views(12)
    moved = [decision for decision in decisions if decision.kind == "Transfer"]
    assert {decision.chain for decision in moved} == {CHAIN}
    env.views(4)
    # 6,000 dollars at a price of 80, less the 1 % discount on the collateral that pays the loss
    paid = sum(fields(decision)[3] for decision in moved)
    assert paid == -(-6_000 * UNITS_PER_COIN * 100 // (80 * 99))
    assert env.held(HOUSE) == paid
    ledger = decode_ledger(env.snapshot.state.rules[LEDGER_STATE])
    settled = {account: value for (_, _, account), value in ledger.settled.items()}
    assert settled[ALICE] == -lost == -settled[HOUSE]
    tables = {chain: model.table for chain, model in env.chains.items()}
    sums = clearing_sums(WITH_COINS, tables, env.snapshot.state.rules)
    assert (sums.unsettled, *sums.realised.values(), *sums.settled.values()) == (0,) * 7
    assert sums.held[CHAIN, TOKEN] < env.coins.ledger.total  # the rest is the fee reserve

    venue = env.chains[B]
    left = venue.credits[ALICE][2] - venue.now  # seconds until her credit expires
    env.views(2 * left + 4)
    rest = env.balance_of(ALICE)
    env.coins.asked = [WithdrawalRequest(ALICE, rest, PAYEE, 3)]
    decisions = env.views(8)
    assert [fields(decision)[2] for decision in decisions if decision.kind == "Release"] == [rest]
    env.views(20)
    assert env.coins.paid == rest  # paid once, however many views pass
    assert not [decision for decision in env.snapshot.state.outstanding if decision.chain == CHAIN]
    assert (
        env.held(ALICE) + env.held(HOUSE) + env.coins.paid + env.coins.fees == 200 * UNITS_PER_COIN
    )


def test_coins_that_back_a_position_cannot_be_withdrawn() -> None:
    env = opened()
    env.coins.asked = [WithdrawalRequest(ALICE, 150 * UNITS_PER_COIN, PAYEE, 1)]
    env.views(10)
    assert env.coins.paid == 0
    env.coins.asked = [WithdrawalRequest(ALICE, 10 * UNITS_PER_COIN, PAYEE, 2)]
    env.views(10)
    assert env.coins.paid == 10 * UNITS_PER_COIN


def test_key_rotation_moves_all_coins_while_withdrawals_continue() -> None:
    env = opened()
    env.coins.asked = [NewKey(2, KEYS[1]), WithdrawalRequest(ALICE, 10 * UNITS_PER_COIN, PAYEE, 1)]
    env.views(12)
    assert env.coins.paid == 10 * UNITS_PER_COIN
    rows = env.coins.table.records(VAULT, COINS_TOPIC)
    assert {coin.committee for _, data in rows for coin in decode_coins(data)} == {KEYS[1]}
    assert env.held(ALICE) + env.coins.paid + env.coins.fees == 200 * UNITS_PER_COIN


@pytest.mark.parametrize("seed", range(3))
def test_coins_are_conserved_under_random_operations(seed: int) -> None:
    draw, env, total = random.Random(seed), opened(), 200 * UNITS_PER_COIN
    nonce, epoch = 10, 1
    for step in range(40):
        match draw.randrange(5):
            case 0:
                value = draw.randrange(1, 50) * UNITS_PER_COIN // 10
                env.pay_in(value, epoch - 1)
                total += value
            case 1:
                nonce += 1
                wish = WithdrawalRequest(
                    ALICE, draw.randrange(UNITS_PER_COIN // 100, 5 * UNITS_PER_COIN), PAYEE, nonce
                )
                env.coins.asked.append(wish)
            case 2 if step in (10, 11, 12, 13, 14, 15):
                epoch = 2
                env.coins.asked.append(NewKey(2, KEYS[1]))
        env.views(1)
    env.views(12)
    assert total == env.held(ALICE) + env.coins.paid + env.coins.fees
