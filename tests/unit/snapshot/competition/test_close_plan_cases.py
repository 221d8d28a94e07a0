"""Exact sizes and bonuses of one account's closes. auction_cases.py gives the parameters."""

from dataclasses import replace

import pytest

from keeper.settings.parameters import VenueParameters
from keeper.snapshot.competition.tasks.close_plan import (
    ClosePlan,
    PositionClose,
    after_close,
    notional_of,
    size_within,
)
from tests.support.models.auction_cases import (
    PARAMETERS,
    SOL,
    C,
    cash,
    changed,
    changed_chain,
    perp,
    price,
    usd,
    view_of,
)
from tests.support.models.clearing import BTC, ETH, USD, A, B, address

USUAL = 10_000


def plan(
    positions, equity, limits=None, max_legs=4, awarded=None, parameters=PARAMETERS, **options
):
    """Return index → (dollars, bonus in ppm)."""
    engine, legs = view_of(parameters=parameters).engine, [*positions, cash(equity)]
    margin = engine.margin(engine.rows(legs))
    planner = ClosePlan(engine, parameters.liquidation, legs, margin, awarded or {}, **options)
    closes = planner.closes(limits or dict.fromkeys(range(len(legs))), max_legs)
    return {index: (size / USD, bonus) for index, (size, bonus) in closes.items()}


def sizes(*arguments, **options):
    return {index: size for index, (size, _) in plan(*arguments, **options).items()}


def hedge(value, market=ETH):
    return [perp(value, B, market), perp(-value, A, market)]


@pytest.mark.parametrize(
    ("held", "closed", "bonus", "left", "quote"),
    [
        (10, 7, 0, 3, 17),  # 7 · 2.5 = 17.5
        (-10, 7, 0, -3, -18),
        (10, 7, 100_000, 3, 15),  # the bonus of 1.7 is rounded up
        (-10, 7, 100_000, -3, -20),
        (1, 1, 0, 0, 2),
        (-1, 1, 0, 0, -3),
    ],
)
def test_a_close_is_rounded_against_the_account(held, closed, bonus, left, quote):
    engine, leg = view_of(prices=[price(250)]).engine, replace(perp(0), size=held)
    after = after_close(engine, leg, closed, bonus) if bonus else after_close(engine, leg, closed)
    assert (after.size, after.quote) == (left, quote)


@pytest.mark.parametrize(
    ("limit", "size", "value"), [(None, 11, 28), (99, 11, 28), (18, 7, 18), (17, 6, 15), (2, 0, 0)]
)
def test_the_size_within_a_limit_is_rounded_down_and_its_value_up(limit, size, value):
    engine, leg = view_of(prices=[price(250)]).engine, replace(perp(0), size=-11)
    assert (size_within(engine, leg, limit), notional_of(engine, leg, size)) == (size, value)


@pytest.mark.parametrize("side", [1, -1])
@pytest.mark.parametrize(
    ("equity", "closed"),
    [
        (10_000, {}),
        (9_999.999999, {0: 10_000.00001}),
        (9_600, {0: 14_000}),
        (5_001, {0: 50_000}),  # the close factor
        (5_000, {0: 60_000}),
        (1_000, {0: 100_000}),
    ],
)
def test_one_position_is_closed_to_the_target(side, equity, closed):
    assert sizes([perp(side * 100_000)], equity) == closed


@pytest.mark.parametrize(
    ("options", "closed"),
    [
        ({}, {0: 50_000, 1: 26_000}),
        ({"max_legs": 1}, {0: 50_000}),
        ({"limits": {0: usd(47_000), 1: None}}, {0: 47_000, 1: 29_000}),
        ({"limits": {0: 0, 1: None}}, {1: 30_000}),
        ({"limits": {1: None}, "awarded": {0: PositionClose(usd(55_000), USUAL)}}, {1: 21_000}),
        ({"limits": {1: None}, "awarded": {0: PositionClose(usd(900_000), USUAL)}}, {}),
    ],
)
def test_the_next_position_closes_what_the_largest_cannot(options, closed):
    """The target needs 10 · (17,600 − 10,000) = $76,000."""
    assert sizes([perp(100_000), perp(60_000, B, BTC)], 10_000, **options) == closed


def test_a_position_at_its_close_factor_does_not_hold_up_a_smaller_one():
    assert sizes([perp(100_000), perp(20_000, B, BTC)], 6_100) == {0: 50_000, 1: 10_000}


@pytest.mark.parametrize(
    ("value", "equity", "options", "bonus"),
    [
        (30_000, 300, {}, USUAL),
        (30_000, 100, {}, 3_333),  # 100 / 30,000
        (30_000, 100, {"caps_bonus": False}, USUAL),
        (30_000, 5, {}, 200),  # the floor
        (1_500, 0, {}, 3_334),  # $5 for gas
        (1_500, 0, {"gas_doublings": 1}, 6_667),
        (1_500, 0, {"gas_doublings": 2}, USUAL),
        (
            1_500,
            0,
            {"parameters": changed_chain(B, transaction_cost=usd(0.25))},
            4_000,
        ),  # $5 + 4 · 0.25
        (1_000, 0, {}, 5_000),
        (0.000001, 0, {}, USUAL),
    ],
)
def test_the_equity_caps_the_bonus_down_to_the_cost_of_gas(value, equity, options, bonus):
    assert plan([perp(value)], equity, **options) == {0: (value, bonus)}


@pytest.mark.parametrize(
    ("rate", "close"), [(5_000, (13_333.333334, 5_000)), (20_000, (14_000, USUAL))]
)
def test_an_earlier_award_caps_the_bonus(rate, close):
    """The size is 1,400 / (0.11 − bonus)."""
    underlying = view_of().engine.marks.rate(perp(1)).underlying
    assert plan([perp(100_000)], 9_600, awarded_rates={underlying: rate}) == {0: close}


@pytest.mark.parametrize("side", [1, -1])
@pytest.mark.parametrize(
    ("equity", "closes"),
    [
        (4_500, {0: (5_600, USUAL)}),
        (800, {0: (40_000, 5_000)}),  # the $600 that remain cover the hedge
        # $525 remain. Both sides close the same value, and the larger pays its mean rate.
        (700, {0: (60_374.283128, 3_636), 1: (20_374.283128, 2_187)}),
    ],
)
def test_a_hedge_is_closed_only_if_the_net_exposure_is_not_enough(side, equity, closes):
    assert plan([perp(side * 100_000), perp(-side * 60_000, A)], equity) == closes


@pytest.mark.parametrize(
    ("value", "equity", "options", "close"),
    [
        (100_000, 900, {}, (30_769.23077, 2_250)),  # 100 / (0.0055 − 0.00225)
        (100_000, 901, {}, (30_634.236454, 2_252)),  # 99.5 / (0.0055 − 0.002252)
        (100_000, 600, {}, (50_000, 1_500)),  # the close factor
        (100_000, 400, {}, (77_777.777778, 1_000)),  # 350 / (0.0055 − 0.001)
        (100_000, 0, {}, (100_000, 200)),
        (100_000, 900, {"caps_bonus": False}, (100_000, USUAL)),
        (5_000, 45, {}, (2_222.222223, 2_250)),  # it grows until it pays $5
        (1_500, 13.5, {}, (1_500, 3_334)),
        (300, 2.7, {}, (300, USUAL)),
        (0.000001, 0, {}, (0.000001, USUAL)),
        # 5 / (0.0055 − 0.0005): a task with the usual bonus does not grow.
        (5_000, 45, {"parameters": changed("liquidation", bonus_ppm=500)}, (1_000, 500)),
    ],
)
def test_the_bonuses_for_a_hedge_take_half_of_the_equity_behind_it(value, equity, options, close):
    assert plan(hedge(value), equity, **options) == {0: close, 1: close}


@pytest.mark.parametrize(
    ("equity", "max_legs", "closed"),
    [
        (1_350, 4, {2: 46_153.846154, 3: 46_153.846154}),  # 150 / (0.0055 − 0.00225)
        (0, 4, {0: 50_000, 1: 50_000, 2: 100_000, 3: 100_000}),
        (0, 3, {2: 100_000, 3: 100_000}),
        (0, 1, {}),
    ],
)
def test_the_largest_hedge_is_closed_first(equity, max_legs, closed):
    assert sizes(hedge(50_000, BTC) + hedge(100_000), equity, max_legs=max_legs) == closed


@pytest.mark.parametrize(("max_legs", "count"), [(3, 3), (4, 4), (5, 4), (6, 5)])
def test_small_net_exposures_leave_half_of_the_places_to_a_hedge(max_legs, count):
    small = [perp(300, A, BTC), perp(200, B, BTC), perp(100, C, BTC)]
    assert sorted(plan(hedge(100_000) + small, 0, max_legs=max_legs)) == list(range(count))


@pytest.mark.parametrize("closable", [(0, 3), (1, 2), (0, 2)])
def test_one_side_of_a_hedge_is_never_closed_alone(closable):
    assert plan(hedge(50_000, BTC) + hedge(100_000), 0, dict.fromkeys(closable)) == {}


@pytest.mark.parametrize(
    ("gain", "closed"), [(5_000, {}), (4_999, {1: 60_010}), (4_000, {1: 70_000})]
)
def test_a_venues_own_requirement_is_restored_at_that_venue_without_offsets(gain, closed):
    parameters = changed("margin", venues=(VenueParameters(B, address(B, "Perps"), 500_000),))
    positions = [perp(-200_000, A), perp(100_000, gain=gain), perp(3_000, C)]
    assert sizes(positions, 90_000, parameters=parameters) == closed


@pytest.mark.parametrize(
    ("slow", "equity", "limit", "closed"),
    [
        (2_000, 12_495, None, {1: 2_000}),
        (2_000, 12_495, usd(1_999), {0: 12_000}),  # 1,530 / 0.1275
        (1_992, 12_493.9, None, {0: 12_000}),  # it is too small to find a bid
        (16_000, 13_909, None, {1: 16_000}),
        (16_000, 13_910, None, {0: 16_000}),  # it is no smaller than the other close
        (16_000, 14_420, None, {0: 12_000}),
        (19_999, 13_000, None, {1: 19_999}),
        (20_000, 13_440, None, {0: 24_000}),  # it frees 25 %, exactly twice as much
        (24_000, 13_225, None, {0: 30_000}),
    ],
)
def test_a_small_position_that_raises_the_ratio_of_a_large_one_goes_first(
    slow, equity, limit, closed
):
    """The position on the slow chain makes both require 12.5 %."""
    positions, parameters = [perp(100_000), perp(slow, C)], changed_chain(C, finality_s=100)
    assert sizes(positions, equity, {0: None, 1: limit}, parameters=parameters) == closed


@pytest.mark.parametrize(
    ("long", "short", "equity", "close_factor", "closed"),
    [
        (100_000, 40_000, 22_100, 500_000, 10_000),  # the first quarter frees 40 %: 4,300 / 0.43
        (100_000, 40_000, 13_000, 500_000, 31_737),  # that quarter, and then 2,650 / 0.3933
        (100_000, 40_000, 13_000, 300_000, 30_000),  # the close factor limits both steps together
        (120_000, 11_000, 42_800, 500_000, 12_000),  # 5,160 / 0.43
        (
            120_000,
            10_000,
            43_000,
            500_000,
            15_140,
        ),  # half frees only 3/5 of the whole: 5,400 / 0.3567
    ],
)
def test_a_scenarios_loss_is_lowered_by_the_part_that_frees_most(
    long, short, equity, close_factor, closed
):
    parameters = changed("margin", scenarios=((400_000, 0, 0), (-400_000, 0, 0)) * 8)
    parameters = changed("liquidation", parameters, close_factor_ppm=close_factor)
    positions = [perp(long), perp(-short, B, BTC)]
    assert sizes(positions, equity, parameters=parameters) == {0: pytest.approx(closed, abs=0.5)}


@pytest.mark.parametrize(("equity", "closed"), [(1_250, []), (1_249, [0, 1])])
def test_a_hedge_stays_if_a_later_close_of_net_exposure_will_be_enough(equity, closed):
    """That close will cost a fifth of the equity, and the hedge requires $1,000."""
    positions = [*hedge(100_000), perp(50_000, B, BTC)]
    assert sorted(plan(positions, equity, {0: None, 1: None, 2: 0})) == closed


@pytest.mark.parametrize("others", [[], [perp(0, A)], hedge(300, SOL)])
def test_net_exposure_that_is_enough_may_take_all_places(others):
    positions = [perp(100_000), perp(60_000, B, BTC), *others]
    assert sorted(plan(positions, 10_000, max_legs=2)) == [0, 1]


def test_an_account_without_a_hedge_leaves_no_places_for_one():
    assert sizes([perp(900), perp(-600, B, BTC)], 0, max_legs=2) == {0: 900, 1: 600}


def test_nothing_is_planned_once_awards_close_everything():
    awarded = {0: PositionClose(usd(900), USUAL)}
    assert plan([perp(900)], 0, awarded=awarded) == {}
