"""Exact cases of the accounts that the agreed state omits."""

from dataclasses import replace

import pytest

from keeper.common.legs import Leg, LegKind
from keeper.snapshot.dust import DustFilter, advance, decode, next_state, small_accounts
from tests.support.models.clearing import (
    E8,
    ETH,
    USD,
    USDC,
    WETH,
    A,
)
from tests.support.models.clearing_scene import (
    ALICE,
    BOB,
    ETHER,
    FLAT,
    WBTC,
    Scene,
)

FILTER = DustFilter({USDC: USD, WETH: 3}, result=10, profit=30)


def held(size, asset=USDC):
    return Leg(A, bytes(20), asset, LegKind.COLLATERAL, size)


def result(quote, size=0):
    return Leg(A, bytes(20), ETH, LegKind.PERP, size, quote)


@pytest.mark.parametrize(
    ("leg", "is_kept"),
    [
        (held(USD - 1), False),
        (held(USD), True),
        (held(USD + 1), True),
        (held(ETHER, WBTC), False),
        (result(-9), False),
        (result(-10), True),
        (result(-11), True),
        (result(29), False),
        (result(30), True),
        (result(31), True),
        (result(0, 1), True),
        (result(0, -1), True),
    ],
)
def test_an_account_is_kept_from_each_threshold_on(leg, is_kept):
    assert FILTER.apply([leg]) == ((leg,) if is_kept else ())


@pytest.mark.parametrize(
    ("legs", "is_kept"),
    [
        ([held(50 * USD - 1)], False),
        ([held(50 * USD)], True),
        ([held(51 * USD)], True),
        ([held(49_333_333), held(2, WETH)], False),
        ([held(49_333_334), held(2, WETH)], True),
        ([held(USD), result(-9)], False),
        ([held(USD), result(-10)], True),
    ],
)
def test_a_small_account_has_fewer_than_50_thresholds_and_no_result(legs, is_kept):
    assert bool(replace(FILTER, omits_small=True).apply(legs)) == is_kept


# A dollar is 3,333.3 satoshis at $30,000.
@pytest.mark.parametrize(
    ("before", "after"),
    [(1, 3_334), (1_667, 3_334), (1_668, 1_668), (6_667, 6_667), (6_668, 3_334), (9_999, 3_334)],
)
def test_a_threshold_is_set_again_when_the_price_has_halved_or_doubled(before, after):
    scene = Scene()
    scene.price(WBTC, 30_000 * E8)
    tokens = advance(DustFilter({WBTC: before}, 0), FLAT, scene.prices).tokens
    assert tokens == {USDC: USD, WETH: ETHER // 2_000, WBTC: after}


def test_a_profit_is_dust_below_the_highest_minimum_of_a_chain():
    scene = Scene()
    scene.tune_chain(transfer_minimum=USD)
    assert advance(DustFilter({}, 0), scene.parameters, {}) == DustFilter({}, 10_000, USD, False)


@pytest.mark.parametrize(("count", "omits"), [(63, False), (64, False), (65, True)])
def test_small_accounts_are_omitted_once_there_are_more_than_64(count, omits):
    legs = {number.to_bytes(32): (held(USD),) for number in range(count)} | {
        ALICE: (held(50 * USD),)
    }
    small = small_accounts(FILTER, legs, None, frozenset())
    assert small_accounts(FILTER, legs, {ALICE, BOB}, small) == small
    assert decode(next_state(FILTER, small)).omits_small == omits


@pytest.mark.parametrize(("before", "after"), [(None, {ALICE, BOB}), (frozenset(), {BOB})])
def test_unchanged_accounts_are_counted_only_without_the_parents_result(before, after):
    legs = dict.fromkeys((ALICE, BOB), (held(USD),))
    assert small_accounts(FILTER, legs, {BOB}, before) == after
