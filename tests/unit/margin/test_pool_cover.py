"""A pool's requirement, the levels of its cover, and the order of deleveraging."""

from dataclasses import replace

import numpy as np
import pytest

from keeper.common.legs import LegKind
from keeper.common.units import PPM
from keeper.margin import cover
from keeper.margin.cover import CoverLevel, PoolCover
from keeper.settings.network import ChainSpec
from tests.support.models.round_margins import (
    DEVNET,
    ETH,
    MARGIN,
    SOL,
    USD,
    VENUE,
    A,
    B,
    C,
    book_of,
    collateral,
    position,
)

SPEC = ChainSpec(B, ())
"""Its venue assumes a gap of 50 %."""


@pytest.mark.parametrize(
    ("value", "requirement", "level", "text"),
    [
        (601, 300, CoverLevel.COVERED, "2.00"),
        (600, 300, CoverLevel.COVERED, "2.00"),
        (2 * PPM - 1, PPM, CoverLevel.LOW, "1.99"),
        (300, 300, CoverLevel.LOW, "1.00"),
        (299, 300, CoverLevel.DELEVERAGING, "0.99"),
        (0, 300, CoverLevel.DELEVERAGING, "0.00"),
        (-1, 300, CoverLevel.INSOLVENT, "-0.01"),
        (0, 0, CoverLevel.COVERED, "-"),
    ],
)
def test_the_level_follows_the_value_over_the_requirement(value, requirement, level, text):
    pool = PoolCover(value, requirement)
    assert (pool.level, cover.cover_text(pool.cover_ppm)) == (level, text)


@pytest.mark.parametrize(
    ("payable", "pays", "shares"),
    [(1_000_000, True, {}), (999_900, True, {A: 999_900}), (999_899, False, {A: 999_899})],
)
def test_a_pool_pays_while_it_lacks_at_most_a_basis_point(payable, pays, shares):
    pool = PoolCover(0, 0, payable)
    assert (pool.pays, cover.payable_shares({A: pool})) == (pays, shares)


@pytest.mark.parametrize(
    ("value", "requirement", "elapsed_s", "is_final"),
    [
        (-75_000, 1_000, 3_599, False),  # the gains are 100,000, and 1 % of them may stay at risk
        (-75_000, 1_000, 3_600, True),
        (-75_000, 1_001, 604_799, False),
        (-75_000, 1_001, 604_800, True),
        (-1, 0, 3_601, True),
        (0, 0, 604_800, False),
        (1, 0, 604_800, False),
    ],
)
def test_a_shortfall_is_final_after_an_hour_without_exposure_or_after_a_week(
    value, requirement, elapsed_s, is_final
):
    pool = PoolCover(value, requirement, payable_ppm=250_000, insolvent_since=1_023)
    assert pool.has_final_shortfall(1_023 + elapsed_s) == is_final


@pytest.mark.parametrize(
    ("finality_s", "move"),
    [
        (50, 30_000 + 32_000),  # with 10 s to execute and no bridge, the first bucket
        (51, 30_000 + 66_833),
        (3_000, 30_000 + 152_952),  # 6 % + 1.2 % · √60
        (4_000, 200_000),  # the gap over 2.5
    ],
)
def test_the_move_is_the_maintenance_ratio_plus_the_latency_haircut(finality_s, move):
    chains = (replace(MARGIN.chain_of[B], finality_s=finality_s),)
    assert cover.move_ppm(replace(DEVNET.margin, chains=chains), SPEC, ETH) == move


@pytest.mark.parametrize(
    ("exposures", "requirement"),
    [
        ({}, 0),
        ({ETH: 1_000}, 30),
        ({ETH: 1_001}, 31),
        ({ETH: -1_001}, 31),
        ({ETH: 1_001, SOL: -1_001}, 31 + 51),
    ],
)
def test_net_longs_and_net_shorts_of_each_market_need_cover(exposures, requirement):
    assert cover.pool_requirement(MARGIN, SPEC, exposures, {}) == requirement


def test_the_risk_of_a_gap_is_that_of_each_markets_larger_side():
    sizes = [
        (1, ETH, B),
        (9, ETH, B),
        (-1, ETH, B),
        (3, SOL, B),
        (-7, SOL, B),
        (5, ETH, A),
        (5, ETH, C),
    ]
    risks = cover.gap_risks(book_of(*([position(size, 0, *place)] for size, *place in sizes)), SPEC)
    assert risks == {(ETH, True): 100, (ETH, False): 10, (SOL, True): 2, (SOL, False): 4}
    assert cover.total_risk(risks) == 104


def test_gains_are_netted_within_one_account_and_venue():
    book = book_of(
        [position(1, 70, ETH, B), position(0, -20, SOL, B)],
        [position(1, -5, ETH, B)],
        [position(1, 9), collateral(9, chain=B), position(1, 9, chain=C)],
    )
    assert cover.net_gains(book, B).tolist() == [50, 0, 0]


@pytest.mark.parametrize("scale", [1, 2**70])
def test_gains_per_dollar_are_rounded_to_the_nearest_basis_point(scale):
    book = book_of(
        *([position(USD * scale, gain * scale, SOL)] for gain in (49, 50, -50, -51, USD))
    )
    assert cover.gain_ratios_bps(book, np.arange(5)).tolist() == [0, 1, 0, -1, 10_000]


@pytest.mark.parametrize(("is_long", "queue"), [(True, [0, 2, 1]), (False, [4, 3])])
def test_positions_are_ranked_by_gain_per_dollar(is_long, queue):
    held = [(1, 10), (100, 50), (2, 20), (-1, -3), (-5, 1), (0, 99)]
    book = book_of(
        *([position(size, gain, chain=B)] for size, gain in held),
        [position(1), position(1, chain=C)],
    )
    key = LegKind.PERP, B, VENUE, ETH
    assert cover.deleveraging_queue(book, key, is_long=is_long).tolist() == queue


def test_venues_with_one_address_on_two_chains_have_their_own_queues():
    book = book_of([position(1, 5)], [position(1, 5, chain=B)])
    keys = [(LegKind.PERP, chain, VENUE, ETH) for chain in (A, B)]
    queues = [cover.deleveraging_queue(book, key, is_long=True) for key in keys]
    assert [queue.tolist() for queue in queues] == [[0], [1]]
