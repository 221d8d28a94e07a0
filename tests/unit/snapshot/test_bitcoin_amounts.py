"""Exact cases of how far bitcoins count. The key of epoch n is the number n."""

from dataclasses import replace

import pytest

from keeper.chain.bitcoin.ledger import (
    COINS_TOPIC,
    HELD_TOPIC,
    VAULT_KEY_TOPIC,
    VaultUtxo,
)
from keeper.chain.bitcoin.payments import MAX_FEE_BUMPS
from keeper.chain.bitcoin.transactions import Outpoint
from keeper.chain.bitcoin.vault import NO_EXIT_KEY
from keeper.common.legs import Leg, LegKind
from keeper.common.units import symbol
from keeper.contracts.records.committee import EPOCH_INSTALLED
from keeper.settings.network import ChainSpec, Token
from keeper.snapshot import bitcoin
from keeper.snapshot.decisions import AgreedPrice, Decision
from keeper.snapshot.settlement.stranded import find_stranded
from tests.support.bitcoin.model import CHAIN
from tests.support.models.clearing import (
    E8,
    UNIT,
    USD,
    A,
    address,
    trader,
)
from tests.support.models.logged_context import (
    MEMBERS,
    NOW,
    WEI,
    balance,
    bond,
    context,
    log,
    padded,
)
from tests.support.models.orders import CURRENT

COIN = symbol("WBTC")
LEDGER = ChainSpec(
    CHAIN,
    (("Vault", address(CHAIN, "Vault")),),
    (Token(COIN, address(CHAIN, "coin"), 8),),
    finality_depth=6,
    ledger="bitcoin",
)
NETWORK = replace(CURRENT, chains=(LEDGER, *CURRENT.chains))
LEG = Leg(CHAIN, LEDGER.vault, COIN, LegKind.COLLATERAL, 100_000)


def coin(value, key, owner=NO_EXIT_KEY, time=NOW):
    return VaultUtxo(Outpoint(bytes(32), 0), value, padded(key), owner, time).encode()


def holding(*coins, installed=(4, 5, 6), **view):
    keys = [log(A, "Committee", (EPOCH_INSTALLED, epoch), epoch) for epoch in installed]
    return context(
        *keys,
        log(CHAIN, "Vault", [VAULT_KEY_TOPIC], 7, 7),
        log(CHAIN, "Vault", (COINS_TOPIC, trader(0)), *coins),
        balance(trader(0), LEG.size, CHAIN, "coin"),
        network=NETWORK,
        **view,
    )


def test_the_fee_reserve_pays_298_virtual_bytes_at_200_satoshis():
    assert list(map(bitcoin.fee_reserve, NETWORK.chains)) == [59_600, 0, 0]


@pytest.mark.parametrize(
    ("coins", "view", "counted"),
    [
        # A payment costs 48,000, and 11,600 for each coin. The current epoch is 6.
        ([(200_000, 4)], {}, 0),
        ([(200_000, 5)], {}, 100_000),
        ([(159_599, 6)], {}, 99_999),
        ([(59_601, 7)], {}, 1),
        ([(50_000, 5), (50_000, 6), (11_599, 6), (200_000, 4)], {}, 28_800),
        ([(200_000, 4)], {"installed": [6]}, 100_000),
        ([], {"times": {A: NOW}}, 100_000),
    ],
)
def test_a_balance_counts_as_far_as_coins_with_a_signing_key_can_pay_it(coins, view, counted):
    inputs = holding(*(coin(*entry) for entry in coins), **view)
    assert bitcoin.stranded_balance(inputs, LEDGER, trader(0)) == LEG.size - counted
    removed = find_stranded(NETWORK, inputs.tables, inputs.epoch, {}, ()).corrections
    lost = [(trader(0), replace(LEG, size=counted - LEG.size))]
    assert list(removed) == (lost if counted < LEG.size else [])


@pytest.mark.parametrize(("value", "ends"), [(559_600, False), (559_599, True)])
def test_a_decision_ends_if_its_coins_lack_more_than_the_largest_fee(value, ends):
    inputs, token = holding(coin(UNIT, 4), coin(value, 5)), LEDGER.tokens[0].address
    payment = (trader(0), trader(1), token, 500_000 + (1 + MAX_FEE_BUMPS) * 59_600, 0, NOW)
    transfer = Decision("Transfer", CHAIN, LEDGER.vault, b"", bytes(32), payment)
    found = find_stranded(NETWORK, inputs.tables, inputs.epoch, {}, [transfer])
    assert found.ended == (transfer,) * ends


@pytest.mark.parametrize(
    ("terms", "previous", "waits"),
    [
        ((100_000, 5), 5, True),
        ((99_999, 5), 5, False),
        ((UNIT, 4), 5, False),
        ((UNIT, 6), 5, False),
        ((UNIT, 4), None, True),
        ((UNIT, 7), None, False),
        ((UNIT, 8), None, True),
        ((UNIT, 5, NO_EXIT_KEY, NOW + 1), 5, True),
        ((UNIT, 5, padded(1), NOW + 1), 5, False),
        ((UNIT, 5, b"\xff" * 32, NOW + 1), 5, False),
        ((UNIT, 5, padded(1), NOW), 5, True),
        ((UNIT, 5, padded(1), NOW - 1), 5, True),
    ],
)
def test_a_coin_must_move_unless_it_is_small_or_a_late_deposit_with_an_exit_key(
    terms, previous, waits
):
    chains = holding(coin(*terms)).chains_at_cut()
    assert bitcoin.has_unmoved_coins(chains, NOW, padded(previous) if previous else b"") is waits


@pytest.mark.parametrize(
    ("chain", "elapsed_ms", "age"),
    [(A, 0, 0), (A, 1, 1), (CHAIN, 0, 0), (CHAIN, 13_200_000, 0), (CHAIN, 13_200_001, 1)],
)
def test_a_ledgers_age_begins_after_the_time_of_22_blocks(chain, elapsed_ms, age):
    assert bitcoin.age_s(context(network=NETWORK, now_ms=NOW * 1000 + elapsed_ms), chain) == age


@pytest.mark.parametrize(
    ("bonded", "counted"),
    [
        (90_000 * USD, 100_000),
        (60_000 * USD, 100_000),
        (60_000 * USD - 1, 99_999),
        (20_000 * USD, 33_333),
    ],
)
def test_coins_worth_60000_dollars_count_in_proportion_to_the_bonds(bonded, counted):
    logs = log(CHAIN, "Vault", [HELD_TOPIC], 2 * UNIT), bond(MEMBERS[0], bonded * WEI + 1)
    view = context(*logs, network=NETWORK, prices={COIN: AgreedPrice(COIN, 30_000 * E8 + 1, False)})
    assert bitcoin.capped_by_bonds(view, LEG).size == counted
    assert bitcoin.capped_by_bonds(replace(view, prices={}), LEG) == LEG
    assert bitcoin.capped_by_bonds(view, replace(LEG, kind=LegKind.DEBT)).size == LEG.size
