"""When Bitcoin deposits count as collateral: depth, age, key rotation, dust and the spender."""

import pytest

from keeper.chain.bitcoin.encoding import op_return_script
from keeper.chain.bitcoin.ledger import HELD, INPUT_VSIZE, SPEND_VSIZE, NewKey, Remark
from keeper.chain.bitcoin.transactions import REPLACEABLE, BitcoinOutput, Input, Transaction
from keeper.chain.bitcoin.vault import EXIT_AFTER
from keeper.contracts.records.events import LEAF_USED
from tests.support.bitcoin_model import ACCOUNTS, COIN, KEYS, VAULT, CoinWorld

DAY = 86_400
LEAF = b"\x1e" * 32


def kept_back(world: CoinWorld, coins: int = 1) -> int:
    return (coins * INPUT_VSIZE + SPEND_VSIZE) * world.network.stress_rate


def test_credit_grows_with_depth() -> None:
    world = CoinWorld()
    world.block(world.pay((0, 10 * COIN), (1, COIN)))
    step = world.network.credit_step(world.height)
    assert step == 312_500_000 // 2
    seen = []
    for _ in range(8):
        seen.append(world.balance(0))
        world.block()
    # An applied block has `depth` blocks on top. Three confirmations give the first credit.
    shares = [min(11 * COIN, depth * step) for depth in range(3, 11)]
    assert seen == [10 * COIN * share // (11 * COIN) - kept_back(world) for share in shares]
    assert seen[-1] == 10 * COIN - kept_back(world) > seen[0]


def test_a_small_deposit_counts_in_full_at_the_minimum_depth() -> None:
    for depth, counts in ((1, False), (2, True)):
        world = CoinWorld(depth=depth)
        world.block(world.pay((0, COIN)))
        assert (world.balance(0) == COIN - kept_back(world)) is counts


def test_dust_is_neither_kept_nor_credited() -> None:
    world = CoinWorld()
    world.block(world.pay((0, world.network.least - 1)), world.pay((1, world.network.least)))
    assert (world.coins(0), len(world.coins(1))) == ((), 1)
    assert world.balance(1) == world.network.least - kept_back(world)
    assert int.from_bytes(world.table.get(VAULT, HELD) or b"", "big") == world.network.least


def test_aged_utxos_do_not_count_until_they_move() -> None:
    world = CoinWorld()
    world.block(world.pay((0, COIN)))
    world.block(passed=75 * DAY - 1)
    assert world.balance(0) == COIN - kept_back(world)
    world.block(passed=1)
    assert world.balance(0) == 0
    (move,) = world.view()
    (spend,) = world.spends(move)
    world.block(spend.transaction)
    assert world.balance(0) == COIN - spend.fee - kept_back(world)


def test_deposits_to_a_replaced_key_count_once_they_are_swept() -> None:
    world = CoinWorld()
    world.block(world.pay((0, COIN)))
    world.block(asked=[NewKey(2, KEYS[1])])
    assert world.balance(0) == COIN - kept_back(world)  # it came in time, and is swept now
    world.block(world.pay((1, COIN)), world.pay((2, COIN), committee=1))
    assert (world.balance(1), world.balance(2)) == (0, COIN - kept_back(world))
    moves = world.view()
    assert {one.account for one in moves} == {ACCOUNTS[0], ACCOUNTS[1]}
    world.block(*[world.spends(one)[0].transaction for one in moves])
    assert world.balance(1) == world.balance(0) > 0
    assert {coin.committee for who in range(3) for coin in world.coins(who)} == {KEYS[1]}
    world.block(asked=[NewKey(3, KEYS[2])])
    world.block(world.pay((3, COIN)))  # the first key is no longer watched
    assert world.coins(3) == ()


@pytest.mark.parametrize(("sequence", "ours"), [(REPLACEABLE, True), (EXIT_AFTER, False)])
def test_a_unilateral_exit_cannot_mark_a_decision_as_used(sequence: int, ours: bool) -> None:
    """The exit's OP_RETURN names a decision, which would otherwise end without being paid."""
    world = CoinWorld()
    world.block(world.pay((0, COIN)))
    (coin,) = world.coins(0)
    data_output = BitcoinOutput(0, op_return_script(Remark(LEAF, ACCOUNTS[1]).encode()))
    to = BitcoinOutput(COIN - 1_000, world.home(1).locking)
    world.block(Transaction((Input(coin.outpoint, sequence),), (to, data_output)))
    assert (world.table.get(VAULT, LEAF_USED, LEAF) is not None) is ours
    assert world.coins(0) == ()
    # An output of an owner's exit is an ordinary deposit and needs confirmations.
    assert world.balance(1) == (COIN - 1_000 - kept_back(world))
