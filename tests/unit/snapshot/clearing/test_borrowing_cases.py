"""Exact cases of the borrowing fee. The rate is 12 % at a use of 80 %, and 60 % at full use."""

from dataclasses import replace

import pytest

from keeper.chain.index.observation import ObservationBody, SeenPrice
from keeper.common.units import PPM
from keeper.contracts.records.pool import BorrowingIndex
from keeper.margin.borrowing import YEAR_S
from keeper.snapshot.clearing.pools.borrowing import MAX_CHARGED, PoolUse, charge_borrowing
from keeper.snapshot.decisions import AttachedObservation
from tests.support.models.clearing import (
    ETH,
    UNIT,
    USD,
    A,
    B,
    trader,
)
from tests.support.models.clearing_scene import (
    ALICE,
    BOB,
    NOW,
    Scene,
)

ONE_PERCENT = BorrowingIndex(NOW, NOW, collecting=10_000 * YEAR_S)


def observed(scene, published_at=NOW):
    """Return the view's inputs with a reading of ether's feeds."""
    body = ObservationBody(0, (), (SeenPrice(ETH, scene.prices[ETH].price_e8, published_at),))
    return scene.context(observed=(AttachedObservation(0, b"", body),))


def charge(scene, index, use=None, published_at=NOW):
    context = observed(scene, published_at)
    ledger = replace(scene.ledger, borrowing={scene.here: index})
    ledger = charge_borrowing(context, ledger, {scene.here: use} if use else {})
    return scene.booked(ledger), ledger.borrowing[scene.here]


@pytest.mark.parametrize(
    ("size", "gain", "in_doubt", "fee"),
    [
        (UNIT, 100 * USD, False, 20 * USD),
        (UNIT, 100 * USD, True, 19 * USD),
        (UNIT, -100 * USD, False, 21 * USD),
        (-UNIT, -100 * USD, False, 20 * USD),
        (-UNIT, 1, False, 20 * USD + 1),
    ],
)
def test_a_position_pays_on_the_larger_of_its_cost_and_its_reliable_value(
    scene, size, gain, in_doubt, fee
):
    scene.add_bitcoin()
    scene.hold(ALICE, 1_000 * USD)
    scene.position(ALICE, size, gain)
    scene.position(ALICE, UNIT, chain=scene.other)
    scene.realise(ALICE, 50 * USD)
    scene.price(ETH, in_doubt=in_doubt)
    assert charge(scene, ONE_PERCENT)[0] == {ALICE: fee, scene.pool: -fee}


@pytest.mark.parametrize(
    ("equity", "total"), [(-1, 0), (0, 0), (1, 1), (33 * USD, 33 * USD), (41 * USD, 40 * USD)]
)
def test_the_fees_of_two_venues_together_take_at_most_the_equity(scene, equity, total):
    scene.position(ALICE, -UNIT, -USD)
    scene.position(ALICE, UNIT, chain=scene.other)
    scene.hold(ALICE, USD + equity)
    ledger = replace(scene.ledger, borrowing={A: ONE_PERCENT, B: ONE_PERCENT})
    ledger = charge_borrowing(observed(scene), ledger, {})
    assert sum(scene.booked(ledger, chain).get(ALICE, 0) for chain in (A, B)) == total


# 8.76 % a year of $2,000 is two cents an hour.
@pytest.mark.parametrize(
    ("elapsed_s", "fee", "left_s"), [(3_599, 0, 3_599), (3_600, 20_000, 0), (3_601, 20_006, 0)]
)
def test_a_collection_charges_the_accrued_time_once(scene, elapsed_s, fee, left_s):
    scene.hold(ALICE, 1_000 * USD)
    scene.position(ALICE, UNIT)
    before = BorrowingIndex(NOW - elapsed_s, NOW - 7, 87_600 * (elapsed_s - 7), rate_ppm=87_600)
    fees, after = charge(scene, before)
    assert fees.get(ALICE, 0) == fee
    assert after == BorrowingIndex(NOW - left_s, NOW, 87_600 * left_s, rate_ppm=87_600)


def test_nothing_accrues_for_the_time_before_the_first_view(scene):
    scene.cut_times[scene.here] = NOW - 960
    index = charge_borrowing(scene.context(now_ms=NOW * 1000 + 999), scene.ledger, {}).borrowing[
        scene.here
    ]
    assert index == BorrowingIndex(NOW, NOW)
    assert charge(scene, index)[1] == index


@pytest.mark.parametrize(("target", "rate"), [(0, 200_000), (205_000, 205_000), (600_000, 210_000)])
def test_a_rate_rises_one_point_in_a_quarter_of_an_hour_up_to_its_target(scene, target, rate):
    index = BorrowingIndex(NOW - 900, NOW - 900, rate_ppm=200_000, target_ppm=target)
    assert charge(scene, index)[1].rate_ppm == rate


@pytest.mark.parametrize(
    ("value", "used", "rate", "target", "earned"),
    [
        (7_000 * USD, 0, 0, 0, 0),
        (7_000 * USD, 40, 60_000, 0, 17_142),  # 6 % · 2,000 / 7,000
        (7_000 * USD, 90, 120_000, 360_000, 34_285),
        (USD, 40, 60_000, 0, 120 * PPM),
        (USD - 1, 40, 60_000, 0, 0),
    ],
)
def test_the_use_of_a_pool_sets_its_rate_and_yield(scene, value, used, rate, target, earned):
    scene.position(ALICE, UNIT)
    scene.position(BOB, 3 * UNIT, chain=scene.other)
    _, index = charge(scene, BorrowingIndex(NOW, NOW), PoolUse(value, used, 100))
    assert (index.rate_ppm, index.target_ppm, index.yield_ppm) == (rate, target, earned)


def test_a_long_collection_charges_each_account_once_over_two_nettings():
    scene, accounts = Scene(), sorted(map(trader, range(MAX_CHARGED + 3)))
    for account in accounts:
        scene.position(account, UNIT, 100 * USD)
    _, index = charge(scene, ONE_PERCENT)
    fees, index = charge(scene, index)
    assert fees == {**dict.fromkeys(accounts[-3:], 20 * USD), scene.pool: -60 * USD}
    assert index == BorrowingIndex(NOW, NOW)


@pytest.mark.parametrize(("late_s", "pays"), [(0, True), (1, False)])
def test_a_position_pays_nothing_once_its_feed_is_stale(scene, late_s, pays):
    scene.hold(ALICE, 1_000 * USD)
    scene.position(ALICE, UNIT)
    published_at = NOW - scene.parameters.breakers.oracle_age_s - late_s
    assert bool(charge(scene, ONE_PERCENT, published_at=published_at)[0]) is pays
