"""Exact cases of the coins that payments take, at a fee of 5 satoshis for each virtual byte."""

from dataclasses import replace

import pytest

from keeper.chain.bitcoin.ledger import (
    COINS_TOPIC,
    EXIT_KEY_TOPIC,
    FEE_RATE_TOPIC,
    VAULT_KEY_TOPIC,
    VaultUtxo,
)
from keeper.chain.bitcoin.networks import NETWORKS
from keeper.chain.bitcoin.payments import spends
from keeper.chain.bitcoin.transactions import Outpoint
from keeper.chain.bitcoin.vault import NO_EXIT_KEY, vault_address
from keeper.cli.trade.account.state_text import print_coin_payments
from keeper.contracts.records.committee import EPOCH_INSTALLED
from keeper.settings.network import ChainSpec
from keeper.snapshot.queries.account_basis import coin_payments
from keeper.snapshot.settlement import bitcoin
from keeper.snapshot.settlement.bitcoin import BitcoinRule, payments_of
from tests.support.bitcoin.model import CHAIN, KEYS, LTC, OWNERS
from tests.support.models.clearing import (
    UNIT,
    A,
    address,
)
from tests.support.models.logged_context import (
    BLOCK,
    DAY,
    EPOCH,
    NOW,
    context,
    decision,
    log,
    padded,
)
from tests.support.models.orders import CURRENT, USER

LEDGER = ChainSpec(
    CHAIN, (("Vault", address(CHAIN, "Vault")),), (LTC,), finality_depth=3, ledger="bitcoin"
)
NETWORK = replace(CURRENT, chains=(LEDGER, *CURRENT.chains))
RETIRED, NEW, OLD = sorted(KEYS)


def coin(value, key=NEW, age=0):
    return VaultUtxo(Outpoint(padded(value), 0), value, key, NO_EXIT_KEY, NOW - age)


def release(amount, account=0, chain=CHAIN):
    return decision("Release", chain, padded(account), b"", amount, USER, 1, leaf=padded(amount))


def transfer(amount):
    return decision("Transfer", CHAIN, padded(0), padded(9), b"", amount, leaf=padded(amount))


def derive(accounts, *decisions, state=b"", keys=(OLD, NEW), **view):
    """Return the next state, given the coins of accounts 0, 1 and so on."""
    logs = [
        *(
            log(A, "Committee", (EPOCH_INSTALLED, epoch), key)
            for epoch, key in enumerate(keys, EPOCH - 1)
        ),
        log(CHAIN, "Vault", [VAULT_KEY_TOPIC], keys[1], EPOCH),
        log(CHAIN, "Vault", [FEE_RATE_TOPIC], 5_000),
        log(CHAIN, "Vault", (EXIT_KEY_TOPIC, 9), OWNERS[0]),
        *(
            log(CHAIN, "Vault", (COINS_TOPIC, number), *map(VaultUtxo.encode, coins))
            for number, coins in enumerate(accounts)
        ),
    ]
    return BitcoinRule().derive(
        context(*logs, network=NETWORK, outstanding=decisions, **view), state
    )[0]


def spent(state):
    """Return each payment's payout, which is 0 for a move, and the sum of its coins."""
    return sorted(
        (sent.payout.value if sent.payout else 0, sum(held.value for held in sent.coins))
        for sent in payments_of(state).get(CHAIN, ())
    )


@pytest.mark.parametrize(
    ("coins", "moved"),
    [
        ([coin(9_000, age=60 * DAY - 1)], []),
        ([coin(9_000, age=60 * DAY), coin(291)], [9_291]),
        ([coin(9_000, age=61 * DAY)], [9_000]),
        ([coin(9_000), coin(290, age=60 * DAY)], []),  # an input costs 290
        ([coin(9_000, OLD), coin(8_000, RETIRED), coin(7_000)], [9_000]),
        ([coin(9_000, OLD, 1), coin(8_000, RETIRED)], [9_000]),
        ([coin(300, OLD)], []),
        # A transaction takes the 32 largest coins: 1,001 + … + 1,032 = 32,528.
        ([coin(1_000 + extra) for extra in range(32)], []),
        ([coin(1_000 + extra) for extra in range(33)], [32_528]),
        ([coin(1_000 + extra, OLD) for extra in range(33)], [1_000, 32_528]),
    ],
)
def test_coins_move_when_they_are_old_too_many_or_under_an_earlier_key(coins, moved):
    assert spent(derive([coins])) == [(0, value) for value in moved]


@pytest.mark.parametrize(
    ("decisions", "expected"),
    [
        ([transfer(2_000), release(1_000)], [(0, 5_000), (2_000, 9_000)]),
        (
            [
                release(1_000, chain=A),
                release(1_000, chain=1),
                decision("Stay", CHAIN),
                decision("Credit", CHAIN),
                decision("Unfilled", CHAIN),
            ],
            [(0, 5_000)],
        ),
    ],
)
def test_an_account_pays_one_decision_at_a_time_beside_its_moves(decisions, expected):
    coins = [[coin(9_000, age=1), coin(5_000, OLD)]]
    state = derive(coins, *decisions)
    assert spent(state) == expected
    assert derive(coins, *decisions, state=state) == state


def test_a_transfer_pays_to_the_current_key_and_the_receivers_exit_key():
    (sent,) = payments_of(derive([[coin(9_000, OLD)]], transfer(2_000)))[CHAIN]
    assert (
        sent.payout.locking == vault_address(NETWORKS["bitcoin"], NEW, padded(9), OWNERS[0]).locking
    )
    assert (sent.owner, sent.rate) == (NO_EXIT_KEY, 5_000)


@pytest.mark.parametrize(
    ("earlier", "keys", "expected"),
    [
        ([], (OLD, NEW), [(0, 9_000), (2_000, 8_000)]),
        ([], (NEW, NEW), [(2_000, 8_000)]),
        ([release(1_000)], (OLD, NEW), [(1_000, 9_000)]),
        ([release(1_000)], (NEW, NEW), [(1_000, 9_000), (2_000, 8_000)]),
    ],
)
def test_a_payout_outlasts_its_key_but_then_holds_up_no_other(earlier, keys, expected):
    state = derive([[coin(9_000, OLD)]], *earlier)
    assert (
        spent(
            derive(
                [[coin(9_000, OLD), coin(8_000)]], *earlier, release(2_000), state=state, keys=keys
            )
        )
        == expected
    )
    assert spent(derive([], state=state)) == []


@pytest.mark.parametrize(
    ("value", "blocks", "raised", "since"),
    [
        (9_000, [7], 0, 0),
        (9_000, [8], 1, 8),
        (9_000, [9, 16, 17], 2, 17),
        (UNIT, range(8, 112, 8), 10, 104),
        (1_000, [8], 0, 8),
    ],
)
def test_the_fee_rises_every_8_blocks_up_to_the_highest_rate_if_the_coins_can_pay_it(
    value, blocks, raised, since
):
    state = b""
    for block in (0, *blocks):
        state = derive([[coin(value, OLD)]], state=state, now=NOW + block)
    (sent,) = payments_of(state)[CHAIN]
    assert (sent.raised, sent.since) == (raised, BLOCK + since)


@pytest.mark.parametrize(("moves", "payouts"), [(0, 3), (1, 3), (2, 3), (3, 2)])
def test_two_of_five_places_are_kept_for_moves_to_the_new_key(monkeypatch, moves, payouts):
    monkeypatch.setattr(bitcoin, "MAX_PAYMENTS", 5)
    monkeypatch.setattr(bitcoin, "KEY_MOVE_SLOTS", 2)
    accounts = [[coin(9_000 + number, NEW if number < 6 else OLD)] for number in range(6 + moves)]
    releases = [release(1_000 + number, number) for number in range(6)]
    state = derive(accounts, *releases, state=derive(accounts, releases[0]))
    assert [payout for payout, _ in spent(state)] == [0] * moves + list(
        range(1_000, 1_000 + payouts)
    )


@pytest.mark.parametrize(("age", "moved"), [(2, 8_000), (3, 3_000)])
def test_the_last_place_goes_to_the_largest_value_times_age(monkeypatch, age, moved):
    monkeypatch.setattr(bitcoin, "MAX_PAYMENTS", 2)
    accounts = [[coin(9_000, OLD)], [coin(3_000, OLD, age)], [coin(8_000, OLD)]]
    assert spent(derive(accounts, state=derive(accounts[:1]))) == [(0, moved), (0, 9_000)]


def test_an_owner_sees_the_transaction_and_the_rate_of_its_waiting_payment(capsys):
    state = derive([[coin(900_000)], [coin(9_000, OLD)]], release(100_000))
    (payment,) = coin_payments(NETWORK, {bitcoin.NAME: state}, padded(0))
    sent = next(one for one in payments_of(state)[CHAIN] if one.payout)
    txid = spends(NETWORKS["bitcoin"], sent)[0].transaction.txid[::-1].hex()
    assert (payment.transaction, payment.amount, payment.raise_at) == (txid, 100_000, BLOCK + 8)
    assert not list(coin_payments(NETWORK, {bitcoin.NAME: state}, padded(1)))  # it is only a move
    print_coin_payments([payment])
    printed = "".join(capsys.readouterr().out.split())
    assert (txid in printed, "5sat/vB" in printed, "0.001" in printed) == (True, True, True)
