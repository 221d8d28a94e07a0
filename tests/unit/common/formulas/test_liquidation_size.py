"""The bonus and the size of a liquidation."""

from dataclasses import replace

import pytest

from keeper.common.formulas.liquidation_size import (
    Bound,
    Size,
    bonus_ppm,
    close_limit,
    close_to_target,
    size_position,
)
from keeper.common.units import PPM
from tests.support.models.round_margins import DEVNET

LIMITS = replace(DEVNET.liquidation, full_value=2_000, dust_value=1_000)


@pytest.mark.parametrize(
    ("equity", "requirement", "bonus"),
    [
        (301, 300, 5_000),
        (300, 300, 5_000),
        (299, 300, 5_666),  # 0.5 % + 20 % · 1/300
        (271, 300, 24_333),
        (270, 300, 25_000),
        (269, 300, 25_000),  # the cap
        (0, 1, 25_000),
        (-5, 0, 5_000),
    ],
)
def test_the_bonus_grows_with_the_shortfall_up_to_its_cap(equity, requirement, bonus):
    assert bonus_ppm(equity, requirement, LIMITS) == bonus


@pytest.mark.parametrize(
    ("value", "equity", "limit"),
    [
        (1_999, 951, 1_999),
        (2_000, 951, 2_000),
        (2_001, 951, 1_001),
        (2_001, 950, 2_001),
        (2_001, 949, 2_001),
    ],
)
def test_half_is_closed_unless_the_position_is_small_or_health_at_most_95_percent(
    value, equity, limit
):
    assert close_limit(value, equity, 1_000, LIMITS) == limit


@pytest.mark.parametrize(
    ("equity", "bonus", "notional"),
    [
        (1_019, 50_999, PPM),  # a unit gains 1.02 · 5 % − 5.0999 % = 1 ppm
        (1_019, 51_000, None),
        (1_019, 51_001, None),
        (1_020, 51_000, 0),
        (1_021, 51_000, 0),
    ],
)
def test_no_close_reaches_the_target_if_it_costs_what_it_frees(equity, bonus, notional):
    assert close_to_target(equity, 1_000, 50_000, bonus, 1_020_000) == notional


@pytest.mark.parametrize(
    ("value", "equity", "window", "closed", "bound"),
    [
        (500, 1_020, None, 0, Bound.TARGET),
        (20_000, 960, None, 1_500, Bound.TARGET),
        (3_000, 960, None, 1_500, Bound.TARGET),
        (2_998, 960, None, 1_499, Bound.CLOSE_FACTOR),
        (4_000, 900, None, 3_000, Bound.TARGET),
        (3_999, 900, None, 3_999, Bound.SMALL),  # 999 would remain
        (3_000, 900, None, 3_000, Bound.WHOLE),
        (2_999, 900, None, 2_999, Bound.WHOLE),
        (20_000, 960, 1_501, 1_500, Bound.TARGET),
        (20_000, 960, 1_500, 1_500, Bound.TARGET),
        (20_000, 960, 1_499, 1_499, Bound.WINDOW),
        (20_000, 960, -7, 0, Bound.WINDOW),
    ],
)
def test_a_size_names_the_constraint_that_set_it(value, equity, window, closed, bound):
    """A unit gains 1.02 · 5 % − 1.1 % = 4 %, so each µUSD below 1,020 needs 25."""
    assert size_position(value, equity, 1_000, 50_000, LIMITS, window, bonus=11_000) == Size(
        closed, 11_000, bound
    )


def test_a_toxic_position_is_closed_whole_despite_the_close_factor():
    # The bonus is 0.5 % + 20 % · 4 %, and closing frees 1 %.
    assert size_position(9_000, 960, 1_000, 10_000, LIMITS) == Size(9_000, 13_000, Bound.TOXIC)
