"""The notional that a price move liquidates, its bad debt, and the cascade that follows."""

from dataclasses import replace

import numpy as np
import pytest

from keeper.common.legs import LegKind
from keeper.common.units import PPM
from keeper.margin import cascade, stress
from keeper.margin.readings import CascadeReading
from keeper.settings.parameters import RiskGroup
from tests.support.models.round_margins import (
    BTC,
    COIN,
    DEVNET,
    E8,
    ETH,
    MARGIN,
    SOL,
    USD,
    USDC,
    VENUE,
    WETH,
    A,
    book_of,
    collateral,
    marks,
    position,
)

LONG = [position(COIN, 308 * USD)]
"""Liquidated by a fall of (308 − 120) / (2,000 − 120) = 10 %, and insolvent from 15.4 % on."""
SHORT = [position(-2 * COIN, 1_088 * USD)]
"""Liquidated by a rise of (1,088 − 240) / (4,000 + 240) = 20 %, and insolvent from 27.2 % on."""


def curve_of(*accounts, falling=True):
    return stress.curve(book_of(*accounts).columns, falling)


@pytest.mark.parametrize(
    ("falling", "move", "dollars", "bad_debt"),
    [
        (True, 99_999, 0, 0),
        (True, 100_000, 2_000, 0),
        (True, 154_000, 2_000, 0),
        (True, 154_001, 2_000, 2_000),
        (True, 500_000, 2_000, 692 * USD),
        (False, 199_999, 0, 0),
        (False, 200_000, 4_000, 0),
        (False, 272_001, 4_000, 4_000),
    ],
)
def test_a_move_liquidates_one_side_and_then_leaves_bad_debt(falling, move, dollars, bad_debt):
    curve = curve_of(SHORT, LONG, [collateral(USD)], falling=falling)
    assert (curve.liquidated(move), curve.bad_debt(move)) == (dollars * USD, bad_debt)


@pytest.mark.parametrize(
    ("leg", "fall", "liquidated", "bad_debt"),
    [
        (position(0, -1), 0, 0, 1),
        (position(-1, -7, SOL), PPM, 1, 7),  # a favourable move is not assumed to repay a debt
        (position(1, 0, SOL), 0, 1, 0),
        (position(-100, 9, SOL), PPM, 0, 0),  # exactly at its requirement
        (position(100, 100, SOL), PPM, 0, 0),  # without leverage
        (position(100, 10, SOL), 333_333, 100, 23),
        (position(3, 1, SOL), 333_333, 3, 0),
    ],
)
def test_the_curve_of_one_tiny_account(leg, fall, liquidated, bad_debt):
    curve = curve_of([leg])
    assert (curve.liquidated(fall), curve.bad_debt(fall)) == (liquidated, bad_debt)


@pytest.mark.parametrize(
    ("fall", "multiplier"), [(89_999, 0), (90_000, 666_666), (99_999, 666_666), (100_000, 0)]
)
def test_the_multiplier_is_the_next_percents_liquidations_over_the_depth(fall, multiplier):
    curve = curve_of(LONG, [position(COIN // 3)])  # the second is liquidated already
    assert curve.multiplier_ppm(fall, 300_000 * USD) == multiplier
    assert stress.worst_multiplier_ppm(curve, 300_000 * USD, 2 * fall, steps=2) == multiplier


@pytest.mark.parametrize(
    ("shock", "fall"),
    [
        (99_999, 99_999),
        (100_000, 185_647),  # 1 − 0.9 · exp(−0.1)
        (150_000, 304_079),  # 23.1 % reaches the second account: 1 − 0.85 · exp(−0.2)
    ],
)
def test_liquidations_deepen_a_fall_until_it_reaches_no_further_account(shock, fall):
    curve = curve_of(LONG, [position(COIN, 496 * USD)])  # liquidated at 20 %
    assert curve.cascade_ppm(shock, 20_000 * USD) == fall


def test_the_breaker_reads_the_worse_direction_and_the_bad_debt_of_a_fall():
    limits = replace(DEVNET.breakers, insurance_probe_ppm=200_000)
    curves = cascade.curves(book_of(LONG, SHORT).columns)
    assert cascade.reading(curves, 300_000 * USD, limits, 5) == CascadeReading(
        1_333_333, 92 * USD, 5
    )


@pytest.mark.parametrize(
    ("sizes", "depth"),
    [
        ({}, 320 * 10**12),  # ETH has $100 M, BTC $200 M and SOL $20 M
        ({ETH: COIN, SOL: 20 * COIN}, 66_666_666_666_666),  # 2² / (1/100 + 1/20)
        ({ETH: 25, BTC: 2}, 300 * 10**12),  # 3² / (1/100 + 4/200)
    ],
)
def test_the_depth_is_weighted_by_open_interest(sizes, depth):
    by_key = {(LegKind.PERP, A, VENUE, market): size for market, size in sizes.items()}
    assert cascade.market_depth(by_key, marks()) == depth


def test_the_depth_without_any_market_can_still_divide():
    assert cascade.sum_of_depths(replace(MARGIN, underlyings=())) == 1


@pytest.mark.parametrize(
    ("level", "expected"), [(0.01, (1, 4)), (0.5, (2, 5)), (0.51, (4, 6.5)), (0.99, (9, 9))]
)
def test_the_shortfall_is_the_mean_from_the_quantile_on(level, expected):
    assert stress.value_at_risk(np.array([9.0, 1, 4, 2]), level) == expected


@pytest.mark.parametrize("level", [-0.5, 0, 1, 1.5])
def test_a_level_must_lie_between_0_and_1(level):
    with pytest.raises(ValueError, match="between 0 and 1"):
        stress.value_at_risk(np.ones(3), level)


def test_a_shock_moves_whole_groups_and_keeps_prices_positive():
    shocked = stress.shocked(marks({ETH: 15}), {RiskGroup.MAJOR: -100_000, RiskGroup.ALT: -PPM})
    assert shocked.prices == {ETH: 13, WETH: 1_800 * E8, BTC: 45_000 * E8, SOL: 1, USDC: E8}


@pytest.mark.parametrize(("threshold", "multiplier"), [(305_000, PPM), (305_001, 0)])
def test_the_last_slope_of_a_30_percent_probe_starts_at_29_and_a_half(threshold, multiplier):
    curve = curve_of([position(COIN, 120 * USD + 1_880 * threshold)])
    assert stress.worst_multiplier_ppm(curve, 200_000 * USD, 300_000) == multiplier


@pytest.mark.parametrize(("count", "fall"), [(63, 63), (64, PPM)])
def test_a_cascade_that_does_not_settle_counts_as_a_total_fall(count, fall):
    """Each account moves the price by one ppm, which liquidates the next."""
    curve = curve_of(*([position(COIN, 120 * USD + 1_880 * ppm)] for ppm in range(count)))
    assert curve.cascade_ppm(0, 2_000 * USD * PPM) == fall
