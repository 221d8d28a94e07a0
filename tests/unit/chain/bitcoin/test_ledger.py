"""When Bitcoin deposits count as collateral: depth, age, key rotation, dust and the spender."""

import pytest

from keeper.chain.bitcoin.encoding import op_return_script
from keeper.chain.bitcoin.ledger import HELD_TOPIC, INPUT_VSIZE, SPEND_VSIZE, NewKey, Remark
from keeper.chain.bitcoin.transactions import RBF_SEQUENCE, BitcoinOutput, Input, Transaction
from keeper.chain.bitcoin.vault import EXIT_AFTER
from keeper.contracts.records.events import LEAF_USED_TOPIC
from tests.support.bitcoin.model import ACCOUNTS, COIN, KEYS, VAULT, CoinEnv

DAY = 86_400
LEAF = b"\x1e" * 32


def kept_back(env: CoinEnv, coins: int = 1) -> int:
    return (coins * INPUT_VSIZE + SPEND_VSIZE) * env.network.stress_rate


def test_credit_grows_with_depth() -> None:
    env = CoinEnv()
    env.block(env.pay((0, 10 * COIN), (1, COIN)))
    step = env.network.credit_step(env.height)
    assert step == 312_500_000 // 2
    seen = []
    for _ in range(8):
        seen.append(env.balance(0))
        env.block()
    # An applied block has `depth` blocks on top. Three confirmations give the first credit.
    shares = [min(11 * COIN, depth * step) for depth in range(3, 11)]
    assert seen == [10 * COIN * share // (11 * COIN) - kept_back(env) for share in shares]
    assert seen[-1] == 10 * COIN - kept_back(env) > seen[0]


def test_a_small_deposit_counts_in_full_at_the_minimum_depth() -> None:
    for depth, counts in ((1, False), (2, True)):
        env = CoinEnv(depth=depth)
        env.block(env.pay((0, COIN)))
        assert (env.balance(0) == COIN - kept_back(env)) is counts


def test_dust_is_neither_kept_nor_credited() -> None:
    env = CoinEnv()
    env.block(env.pay((0, env.network.min_deposit - 1)), env.pay((1, env.network.min_deposit)))
    assert (env.coins(0), len(env.coins(1))) == ((), 1)
    assert env.balance(1) == env.network.min_deposit - kept_back(env)
    assert int.from_bytes(env.table.get(VAULT, HELD_TOPIC) or b"", "big") == env.network.min_deposit


def test_aged_utxos_do_not_count_until_they_move() -> None:
    env = CoinEnv()
    env.block(env.pay((0, COIN)))
    env.block(passed=75 * DAY - 1)
    assert env.balance(0) == COIN - kept_back(env)
    env.block(passed=1)
    assert env.balance(0) == 0
    (move,) = env.view()
    (spend,) = env.spends(move)
    env.block(spend.transaction)
    assert env.balance(0) == COIN - spend.fee - kept_back(env)


def test_deposits_to_a_replaced_key_count_once_they_are_swept() -> None:
    env = CoinEnv()
    env.block(env.pay((0, COIN)))
    env.block(asked=[NewKey(2, KEYS[1])])
    assert env.balance(0) == COIN - kept_back(env)  # it came in time, and is swept now
    env.block(env.pay((1, COIN)), env.pay((2, COIN), committee=1))
    assert (env.balance(1), env.balance(2)) == (0, COIN - kept_back(env))
    moves = env.view()
    assert {move.account for move in moves} == {ACCOUNTS[0], ACCOUNTS[1]}
    env.block(*[env.spends(move)[0].transaction for move in moves])
    assert env.balance(1) == env.balance(0) > 0
    assert {coin.committee for index in range(3) for coin in env.coins(index)} == {KEYS[1]}
    env.block(asked=[NewKey(3, KEYS[2])])
    env.block(env.pay((3, COIN)))  # the first key is no longer watched
    assert env.coins(3) == ()


@pytest.mark.parametrize(("sequence", "ours"), [(RBF_SEQUENCE, True), (EXIT_AFTER, False)])
def test_a_unilateral_exit_cannot_mark_a_decision_as_used(sequence: int, ours: bool) -> None:
    """The exit's OP_RETURN names a decision, which would otherwise end without being paid."""
    env = CoinEnv()
    env.block(env.pay((0, COIN)))
    (coin,) = env.coins(0)
    data_output = BitcoinOutput(0, op_return_script(Remark(LEAF, ACCOUNTS[1]).encode()))
    to = BitcoinOutput(COIN - 1_000, env.home(1).locking)
    env.block(Transaction((Input(coin.outpoint, sequence),), (to, data_output)))
    assert (env.table.get(VAULT, LEAF_USED_TOPIC, LEAF) is not None) is ours
    assert env.coins(0) == ()
    # An output of an owner's exit is an ordinary deposit and needs confirmations.
    assert env.balance(1) == (COIN - 1_000 - kept_back(env))
