"""Exact cases of the balances that pay a loss or a profit."""

from dataclasses import replace

import pytest

from keeper.common.units import PPM
from keeper.snapshot.clearing.balances import (
    VaultBalance,
    available_balances,
    carried_loss,
    paying_amount,
    paying_value,
)
from keeper.snapshot.clearing.outstanding import reserved_tokens
from tests.support.models.clearing import (
    E8,
    USD,
    USDC,
    WETH,
    A,
    B,
)
from tests.support.models.clearing_scene import (
    ALICE,
    BITCOIN,
    BOB,
    CAROL,
    ETHER,
    NOW,
    WBTC,
    Scene,
    token,
)

# 101 units at 3.5 µUSD, or at 3.15 after the haircut.
COINS = VaultBalance(A, bytes(20), ALICE, bytes(20), 1, 101, 100, 350, 100_000, minimum=3)


def spendable(scene, receiver=None):
    context = scene.context()
    balances = available_balances(context, reserved_tokens(context, context.outstanding))
    return balances.spendable(ALICE, scene.here, receiver)


@pytest.mark.parametrize(
    ("owed", "tokens", "settled"),
    [(6, 0, 0), (7, 3, 7), (63, 20, 63), (64, 21, 64), (316, 101, 316), (319, 101, 318)],
)
def test_a_loser_pays_tokens_after_their_haircut_rounded_up(owed, tokens, settled):
    assert paying_amount(COINS, owed) == (tokens, settled)


@pytest.mark.parametrize(
    ("won", "tokens", "settled"),
    [(10, 0, 0), (11, 3, 11), (69, 19, 67), (70, 20, 70), (999, 101, 354)],
)
def test_a_winner_gets_tokens_without_a_haircut_rounded_down(won, tokens, settled):
    assert paying_amount(COINS, won, to_owner=True) == (tokens, settled)


@pytest.mark.parametrize(
    ("haircut_ppm", "settled"),
    [(50_000, 1_980), (4_000, 1_992), (100_000, 1_980), (101_000, 1_798)],
)
def test_an_ordinary_haircut_costs_at_most_one_percent(scene, haircut_ppm, settled):
    assets = scene.context().parameters.margin.assets
    scene.tune("margin", assets=tuple(replace(row, haircut_ppm=haircut_ppm) for row in assets))
    scene.hold(ALICE, ETHER, WETH)
    assert paying_amount(*spendable(scene), 5_000 * USD) == (ETHER, settled * USD)


def test_a_whole_balance_is_valued_rounded_down():
    assert paying_value(COINS) == 353


def test_only_a_worthless_token_pays_nothing():
    assert paying_amount(replace(COINS, discount_ppm=PPM), 10) == (0, 0)
    assert paying_amount(replace(COINS, price_e8=1), 1, to_owner=True) == (100, 1)


@pytest.mark.parametrize("receiver", [None, BOB])
def test_dollars_pay_first_on_the_receivers_chain_and_then_on_the_venues(scene, receiver):
    scene.hold(ALICE, 1)
    scene.hold(ALICE, 2, chain=scene.other)
    scene.hold(ALICE, 3, WETH)
    scene.hold(BOB, 1, chain=scene.other)
    assert [source.amount for source in spendable(scene, receiver)] == (
        [2, 1, 3] if receiver else [1, 2, 3]
    )


@pytest.mark.parametrize(("released", "left"), [(6, [1]), (7, []), (8, [])])
def test_tokens_in_flight_cannot_pay(scene, released, left):
    scene.hold(ALICE, 7)
    scene.send_release(ALICE, released)
    assert [source.amount for source in spendable(scene)] == left


@pytest.mark.parametrize(
    ("flags", "values"),
    [
        ({}, [5, 2_000 * USD]),
        ({"price_e8": 1}, [5, 0]),
        ({"stale": True}, [5]),
        ({"in_doubt": True}, [5]),
    ],
)
def test_only_dollars_pay_without_a_reliable_price(scene, flags, values):
    scene.hold(ALICE, 5)
    scene.hold(ALICE, ETHER, WETH)
    scene.price(USDC, E8 // 2, stale=True)
    scene.price(WETH, **flags)
    assert list(map(paying_value, spendable(scene))) == values


def test_a_chains_minimum_of_one_dollar_is_converted_to_tokens(scene):
    scene.tune_chain(transfer_minimum=USD)
    scene.price(WETH, 3_000 * E8)
    scene.hold(ALICE, USD)
    scene.hold(ALICE, ETHER, WETH)
    assert [source.minimum for source in spendable(scene)] == [USD, ETHER // 3_000]


@pytest.mark.parametrize(("minimum", "carried"), [(0, 0), (USD, 10 * USD), (11 * USD, 11 * USD)])
def test_small_losses_are_carried_only_where_transfers_have_a_minimum(scene, minimum, carried):
    scene.tune_chain(transfer_minimum=minimum)
    assert carried_loss(scene.context()) == carried


# Each payment holds back 298 virtual bytes at 200 satoshis: 59,600.
@pytest.mark.parametrize(
    ("in_flight", "paid", "left"),
    [
        (0, 100_000, [840_400]),
        (0, 940_399, [1]),
        (0, 10**6, []),
        (2, 100_000, [840_400]),
        (3, 100_000, []),
    ],
)
def test_a_bitcoin_payment_takes_a_fee_and_one_of_four_places(scene, in_flight, paid, left):
    scene.add_bitcoin()
    scene.hold(ALICE, 10**6, WBTC, BITCOIN)
    scene.send_release(ALICE, 1, WBTC, BITCOIN)
    for nonce in range(in_flight):
        scene.send("Transfer", ALICE, BOB, token(BITCOIN, WBTC), 1, nonce, NOW, chain=BITCOIN)
    balances = available_balances(scene.context(), {})
    balances.deduct(*balances.spendable(ALICE, scene.here), paid)
    assert [source.amount for source in balances.spendable(ALICE, scene.here)] == left


@pytest.mark.parametrize(
    ("payer", "count", "pays"),
    [
        (ALICE, 3, True),
        (ALICE, 4, False),
        (ALICE, 5, False),
        (BOB, 511, True),
        (BOB, 512, False),
        (BOB, 513, False),
    ],
)
def test_a_full_bitcoin_queue_leaves_the_other_chains_paying(payer, count, pays):
    scene = Scene()
    scene.add_bitcoin()
    scene.hold(ALICE, 10**6, WBTC, BITCOIN)
    scene.hold(ALICE, USD)
    for nonce in range(count):
        scene.send("Transfer", payer, CAROL, token(BITCOIN, WBTC), 1, nonce, NOW, chain=BITCOIN)
    assert [source.chain for source in spendable(scene)] == ([B, BITCOIN] if pays else [B])


@pytest.mark.parametrize("flags", [{"stale": True}, {"in_doubt": True}, None], ids=str)
def test_a_token_without_a_reliable_price_leaves_the_next_one_paying(scene, flags):
    scene.tune("clearing", settlement_assets=(WBTC,))
    scene.hold(ALICE, 5)
    scene.hold(ALICE, 7, WETH)
    if flags:
        scene.price(USDC, **flags)
    else:
        del scene.prices[USDC]
    assert [source.amount for source in spendable(scene)] == [7]


def test_only_a_bitcoin_balance_has_a_limited_number_of_payments(scene):
    scene.add_bitcoin()
    scene.hold(ALICE, USD)
    scene.hold(ALICE, 10**6, WBTC, BITCOIN)
    assert [source.slots for source in spendable(scene)] == [None, 4]
