"""Vault payments: deterministic construction, fee bumping, and the signing lock on disk."""

import random
from dataclasses import replace
from pathlib import Path

import pytest

from keeper.chain.bitcoin.encoding import pay_to_key_hash
from keeper.chain.bitcoin.ledger import NewKey
from keeper.chain.bitcoin.payments import MAX_INPUTS, fee_rates
from keeper.chain.bitcoin.transactions import Transaction
from keeper.common.storage.store import Store
from keeper.snapshot.settlement.bitcoin import MOVE_AFTER_S
from keeper.transactions.bitcoin_lock import BitcoinLock, Claim
from tests.support.bitcoin.fee_rise import blocks_until_mined
from tests.support.bitcoin.model import ACCOUNTS, COIN, KEYS, CoinEnv

PAYEE = b"\x99" * 20
LEAF, OTHER = b"\x01" * 32, b"\x02" * 32


def paid(transaction: Transaction) -> int:
    """Return what a transaction pays to the payee."""
    to = pay_to_key_hash(PAYEE)
    return sum(output.value for output in transaction.outputs if output.locking == to)


def test_a_payout_is_paid_in_full_and_the_change_returns_to_the_account() -> None:
    env = CoinEnv()
    env.block(env.pay((0, COIN), (0, 2 * COIN), (1, COIN)))
    env.block(asked=[NewKey(2, KEYS[1])])
    env.decide(LEAF, "Release", 0, 2 * COIN, PAYEE)
    moves = env.view()
    assert [move.account for move in moves if move.leaf != LEAF] == [
        ACCOUNTS[1]
    ]  # no other is pending
    (payment,) = [move for move in moves if move.leaf == LEAF]
    (spend,) = env.spends(payment)
    assert len(spend.transaction.inputs) == 2  # the small UTXO is consolidated
    assert paid(spend.transaction) == 2 * COIN
    size = spend.transaction.signed([(bytes(64),)] * 2).vsize
    assert spend.fee == -(-size * env.rate // 1000)
    env.block(spend.transaction)
    (rest,) = env.coins(0)
    assert (rest.value, rest.committee) == (COIN - spend.fee, KEYS[1])
    assert [move.account for move in env.view()] == [ACCOUNTS[1]]


def test_uneconomical_change_goes_to_the_fee() -> None:
    env = CoinEnv()
    env.block(env.pay((0, COIN)))
    env.decide(LEAF, "Release", 0, COIN - 1_400, PAYEE)
    (payment,) = env.view()
    (spend,) = env.spends(payment)
    assert spend.fee == 1_400
    assert len(spend.transaction.outputs) == 2  # the payout and the remark


@pytest.mark.parametrize("name", ["bitcoin", "litecoin"])
def test_an_unmined_payment_is_fee_bumped_and_pays_once(name: str) -> None:
    env = CoinEnv(name, height=2_900_000)
    env.block(env.pay((0, 30 * COIN)))
    env.decide(LEAF, "Release", 0, COIN, PAYEE)
    versions = set[bytes]()
    fees = []
    for _ in range(80):
        (payment,) = env.view()
        attempts = env.spends(payment)
        assert [tx_input.outpoint for tx_input in attempts[0].transaction.inputs] == [
            coin.outpoint for coin in payment.coins
        ]
        assert [paid(tx_input.transaction) for tx_input in attempts] == [COIN] + [0] * (
            len(attempts) - 1
        )
        versions.add(attempts[0].transaction.txid)
        fees.append(sum(tx_input.fee for tx_input in attempts))
        env.block()
    assert fees == sorted(fees)
    assert fee_rates(env.network, payment)[-1] == 1_000 * env.network.stress_rate
    # Bitcoin nodes accept replace-by-fee. Litecoin nodes do not, so a child pays the fee.
    assert len(versions) == (11 if name == "bitcoin" else 1)
    assert fees[-1] > 10 * fees[0]


@pytest.mark.parametrize("name", ["bitcoin", "litecoin"])
def test_the_first_bump_answers_a_rise_from_2_to_40_satoshis(name: str) -> None:
    assert blocks_until_mined(name) == 15


@pytest.mark.parametrize("name", ["bitcoin", "litecoin"])
@pytest.mark.parametrize(
    ("spare", "bumps"), [(COIN // 2, (40_000,)), (7_000, (7_500,)), (1_100, ())]
)
def test_a_payment_that_cannot_afford_the_agreed_rate_rises_by_half_or_stays(name, spare, bumps):
    env = CoinEnv(name)
    env.block(env.pay((0, COIN)))
    env.decide(LEAF, "Release", 0, COIN - spare, PAYEE)
    env.view()
    env.rate = 40_000
    for _ in range(8):
        env.block()
    (payment,) = env.view()
    assert fee_rates(env.network, payment) == (5_000, *bumps)
    assert paid(env.spends(payment)[0].transaction) == COIN - spare


def test_utxos_move_before_the_exit_timelock_expires() -> None:
    env = CoinEnv()
    env.block(env.pay((0, COIN)))
    env.block(passed=MOVE_AFTER_S - 1)
    assert env.view() == ()
    env.block(passed=1)
    (move,) = env.view()
    assert (move.payout, move.remark) == (None, b"")


def test_many_utxos_are_consolidated_until_they_cover_the_payout() -> None:
    env = CoinEnv()
    env.block(*[env.pay((0, COIN)) for _ in range(3 * MAX_INPUTS)])
    env.decide(LEAF, "Release", 0, 2 * MAX_INPUTS * COIN, PAYEE)
    for _ in range(6):
        for payment in env.view():
            assert len(payment.coins) <= MAX_INPUTS
            env.block(*[spend.transaction for spend in env.spends(payment)])
            if payment.leaf == LEAF:
                return
    pytest.fail("it was never paid")


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
def test_no_decision_is_paid_twice_whatever_is_mined(seed: int) -> None:
    """Miners take any version, late ones too, and the committee changes in between."""
    draw = random.Random(seed)
    env = CoinEnv(draw.choice(["bitcoin", "litecoin"]), height=2_900_000)
    spent, known, epoch = set(), dict[bytes, Transaction](), 1
    amounts, total = dict[bytes, int](), 0
    for step in range(120):
        if draw.random() < 0.3:
            value = draw.randrange(1, 20) * COIN
            total += value
            env.block(env.pay((draw.randrange(4), value), committee=epoch - 1))
        if draw.random() < 0.3:
            account_index, leaf = draw.randrange(4), step.to_bytes(32, "big")
            free = sum(coin.value for coin in env.coins(account_index))
            free -= sum(
                amounts[one.leaf]
                for one in env.decisions
                if one.fields[0] == ACCOUNTS[account_index]
            )
            if free > 2 * COIN:
                amounts[leaf] = draw.randrange(COIN // 100, free - COIN)
                env.decide(leaf, "Release", account_index, amounts[leaf], PAYEE)
        if step in (40, 80):
            epoch += 1
            env.block(asked=[NewKey(epoch, KEYS[epoch - 1])])
        for payment in env.view():
            known |= {one.transaction.txid: one.transaction for one in env.spends(payment)}
        mined, unspent = [], env.unspent.keys()
        for transaction in draw.sample(sorted(known.values(), key=lambda t: t.txid), len(known)):
            coins = {one.outpoint for one in transaction.inputs}
            there = coins <= unspent
            if there and not coins & spent and draw.random() < 0.2:
                mined.append(transaction)
                spent |= coins
        env.block(*mined)
        served = [one for one in mined if paid(one)]
        for one in served:
            leaf = next(d.leaf for d in env.decisions if d.leaf in one.encode())
            assert paid(one) == amounts[leaf]  # a second payout would find no decision here
            env.decisions = [d for d in env.decisions if d.leaf != leaf]
    assert len(amounts) > len(env.decisions)


# ---- the lock


def lock_of(folder: Path, name: str = "node.db") -> BitcoinLock:
    (folder / "keys").mkdir(exist_ok=True)
    return BitcoinLock(Store(folder / name), folder / "keys")


COINS = [b"coin %d" % at for at in range(4)]


def may(lock: BitcoinLock, leaf: bytes, coins: list[bytes], payout: bytes, unspent: list[bytes]):
    (acquired,) = lock.acquire([Claim(leaf, tuple(coins), payout)], unspent)
    return acquired


def test_a_decision_keeps_one_payout_across_restarts(tmp_path: Path) -> None:
    first = lock_of(tmp_path)
    assert may(first, LEAF, COINS[:2], b"payout", COINS)
    # killed here, between the lock and the signature, or between that and its broadcast
    again = lock_of(tmp_path)
    assert may(again, LEAF, COINS[:2], b"payout", COINS)  # the same or a fee-bumped version
    assert not may(again, LEAF, COINS[:2], b"another payout", COINS)
    assert not may(again, LEAF, COINS[2:], b"payout", COINS)
    assert not may(again, OTHER, COINS[1:3], b"payout", COINS)
    assert may(again, OTHER, COINS[2:], b"payout", COINS)


def test_two_payments_of_one_view_share_no_input(tmp_path: Path) -> None:
    claims = [Claim(leaf, tuple(COINS[at : at + 2]), b"") for at, leaf in enumerate((LEAF, OTHER))]
    assert lock_of(tmp_path).acquire(claims, COINS) == (True, False)


def test_a_payment_may_use_other_inputs_once_a_locked_input_is_spent(tmp_path: Path) -> None:
    lock = lock_of(tmp_path)
    assert may(lock, LEAF, COINS[:2], b"payout", COINS)
    left = COINS[1:]
    assert may(lock, LEAF, COINS[1:3], b"payout", left)
    assert not may(lock, LEAF, COINS[3:], b"payout", left)
    lock.release_spent(COINS[3:])
    assert may(lock, OTHER, COINS[3:], b"payout", COINS[3:])


def test_a_refused_claim_leaves_the_decision_payable_exactly_once(tmp_path: Path) -> None:
    lock = lock_of(tmp_path)
    assert may(lock, LEAF, COINS[:2], b"payout", COINS)
    assert may(lock, OTHER, COINS[2:3], b"payout", COINS)
    left = COINS[1:]
    assert not may(lock, LEAF, COINS[1:3], b"payout", left)  # `OTHER` holds one input
    assert not may(lock, LEAF, COINS[3:], b"payout", COINS)  # the first payment could be mined
    assert may(lock, LEAF, COINS[3:], b"payout", left)
    assert not may(lock_of(tmp_path), LEAF, COINS[1:2], b"payout", left)


def test_a_decision_is_free_once_its_payment_can_never_be_mined(tmp_path: Path) -> None:
    """The owner spent one of two inputs unilaterally while the decision was not due."""
    lock = lock_of(tmp_path)
    assert may(lock, LEAF, COINS[:2], b"payout", COINS)
    lock.release_spent(COINS[1:])
    assert may(lock, LEAF, COINS[1:3], b"payout", COINS[1:])


def test_a_keeper_that_lost_its_lock_signs_only_for_new_utxos(tmp_path: Path) -> None:
    assert may(lock_of(tmp_path), LEAF, COINS[:2], b"payout", COINS[:3])
    lost = lock_of(tmp_path, "new.db")
    assert not may(lost, OTHER, COINS[2:3], b"payout", COINS[:3])
    assert not may(lock_of(tmp_path, "new.db"), LEAF, COINS[:2], b"payout", COINS)
    assert may(lost, OTHER, COINS[3:], b"payout", COINS)


def test_a_fee_bump_keeps_the_inputs_and_the_payout() -> None:
    """The lock compares only the parts that all versions of a payment share."""
    env = CoinEnv()
    env.block(env.pay((0, COIN)))
    env.decide(LEAF, "Release", 0, COIN // 2, PAYEE)
    (payment,) = env.view()
    bumped = replace(payment, raised=3)
    first, second = env.spends(payment)[0].transaction, env.spends(bumped)[0].transaction
    assert first.txid != second.txid
    assert first.inputs == second.inputs
    assert first.outputs[0] == second.outputs[0]
