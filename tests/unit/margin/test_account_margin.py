"""Funding, unpayable gains, hedges and local margin of single accounts, to the µUSD."""

from dataclasses import replace

import pytest

from keeper.margin.batch import exposures
from keeper.margin.engine import HEALTH_LIMIT, Engine, health_ppm, ratios
from keeper.margin.marks import Marks
from keeper.settings.parameters import VenueParameters
from tests.support.models.round_margins import (
    DEVNET,
    E8,
    MARGIN,
    PRICES,
    SOL,
    USD,
    VAULT,
    VENUE,
    WETH,
    A,
    B,
    C,
    account,
    book_of,
    collateral,
    debt,
    marks,
    position,
)

NO_SCENARIOS = ((0, 0, 0),)


def margin_of(legs, valued_at):
    """Return the margin on which both engines agree. Twenty accounts use the vectorised one."""
    book = book_of(*[legs] * 20, valued_at=valued_at)
    book.check(0)
    assert not book.mismatch
    return book.margins[account(0)]


@pytest.mark.parametrize(
    ("size", "hundredths", "accrued"),
    [(10, 325, -23), (-10, 325, 22), (10, -125, 22), (-10, -125, -23), (10, 100, 0)],
)
def test_longs_pay_a_rising_funding_index_and_shorts_a_falling_one(size, hundredths, accrued):
    """The index moves from 1 µUSD a unit by ± 2.25."""
    index, leg = hundredths * 10**10, replace(position(size), funding=10**12)
    assert Engine(marks(funding=index)).with_funding(leg) == replace(
        leg, quote=leg.quote + accrued, funding=index
    )
    assert margin_of([leg], marks(funding=index)).equity == accrued


@pytest.mark.parametrize(
    ("legs", "unpayable", "equity", "initial_equity"),
    [
        ([position(1, 1_001)], 701, 300, 900 - 631),  # 70 % is 700.7, and 90 % of 701 is 630.9
        ([position(0, 1_001)], 701, 300, 900 - 631),
        ([position(1, 1)], 1, 0, -1),
        ([position(1, -1_001)], 0, -1_001, -1_001),
        ([position(1, 1, chain=B)], 0, 1, 0),
        ([position(1, 1_000), position(1, -400, SOL)], 420, 180, 900 - 400 - 378),
        ([position(1, 1_000), position(1, -400, chain=B)], 700, -100, 900 - 400 - 630),
        ([position(1, 1_000, chain=B), collateral(50)], 0, 1_050, 950),
    ],
)
def test_a_net_gain_counts_only_with_the_share_that_its_pool_can_pay(
    legs, unpayable, equity, initial_equity
):
    margin = margin_of(legs, marks().replace(payable={A: 300_000}))
    assert (margin.unpayable, margin.equity, margin.initial_equity) == (
        unpayable,
        equity,
        initial_equity,
    )


@pytest.mark.parametrize(
    ("sizes", "requirement", "initial"),
    [
        ({A: 1_001}, 51, 101),  # 5 % and 10 %
        ({A: -1_001}, 51, 101),
        ({A: 1_000, B: 1_000}, 100, 200),
        ({A: 1_000, C: -1_000}, 10, 10),  # the basis of 0.5 %, and 0.5 % for the bridge
        ({A: 1_000, B: -1_000}, 25, 25),
        ({B: 1, C: -1}, 1, 1),
        ({B: 1_001, C: -3_002}, 101 + 26, 201 + 26),
        ({A: 600, B: 400, C: -1_000}, 25, 25),
        ({A: 1_000, B: 0, C: -1_000}, 10, 10),  # a closed position uses no bridge
    ],
)
def test_the_hedged_part_needs_the_basis_and_the_worst_bridge(sizes, requirement, initial):
    legs = [position(size, 0, SOL, chain) for chain, size in sizes.items()]
    margin = margin_of(legs, marks(scenarios=NO_SCENARIOS))
    assert (margin.requirement, margin.initial_requirement) == (requirement, initial)


@pytest.mark.parametrize("chain", [A, B, C])
def test_a_hedge_on_one_chain_needs_only_the_basis(chain):
    legs = [position(1_000, 0, SOL, chain), replace(position(-1_000, 0, SOL, chain), venue=VAULT)]
    assert margin_of(legs, marks()).requirement == 5


@pytest.mark.parametrize(
    ("legs", "requirement", "initial", "free"),
    [
        ([collateral(100)], 0, 0, 100),
        ([debt(0)], 0, 0, 0),
        ([debt(100)], 7, 7, -107),  # no scenario raises a stablecoin
        ([position(1_001, 0, SOL), collateral(200)], 91 + 7, 137 + 7, 56),  # 90.09, and 1.5 · 91
        # The debt is worth 2,001 and counts as 2,102. Its loss of 121 includes those 101.
        ([debt(10**12 + 1, WETH)], 20 + 7, 81 + 7, -2_190),
        ([position(100), position(-1_000, 0, SOL)], 175 + 14, 263 + 14, -277),  # −5 %, +7.5 %
    ],
)
def test_the_worst_scenario_and_the_leg_costs_set_the_requirement(legs, requirement, initial, free):
    margin = margin_of(legs, marks(leg_cost=7))
    assert (margin.requirement, margin.initial_requirement, margin.free_collateral) == (
        requirement,
        initial,
        free,
    )


@pytest.mark.parametrize(
    ("size", "equity", "mmr", "imr"), [(1, 100, 6, 11), (-1, -101, 6, 11), (2, 201, 11, 21)]
)
def test_a_value_is_rounded_down_and_a_notional_up(size, equity, mmr, imr):
    margin = margin_of([replace(position(size, 0, SOL), quote=0)], marks({SOL: 10_050 * E8}))
    assert (margin.equity, margin.mmr, margin.imr) == (equity, mmr, imr)


@pytest.mark.parametrize(
    ("size", "maintenance", "initial"),
    [
        (120_000**2, 30_000, 50_000),  # 80 % of each ratio, plus 0.05 ppm · √size
        (120_000**2 + 1, 30_001, 50_000),
        (-(200_000**2) - 1, 34_001, 50_001),
    ],
)
def test_a_large_position_has_higher_ratios(size, maintenance, initial):
    rate = marks(markets=DEVNET.margin.markets).rate(position(size))
    assert ratios(rate, size) == (maintenance, initial)


@pytest.mark.parametrize(
    ("gain", "balance", "locally", "globally"),
    [(40, 50, True, True), (41, 50, True, True), (40, 49, True, False), (39, 51, False, True)],
)
def test_an_account_needs_its_requirement_and_a_venues_local_share(
    gain, balance, locally, globally
):
    """The requirement is 90, and the venue demands 80 % of its MMR of 50."""
    legs = [collateral(balance), position(1_000, gain, SOL)]
    valued_at = marks(venues=(VenueParameters(A, VENUE, 800_000),))
    margin = margin_of(legs, valued_at)
    assert (margin.healthy_local, margin.healthy_global) == (locally, globally)
    book, is_unhealthy = book_of(legs, valued_at=valued_at), not (locally and globally)
    assert book.is_unhealthy(account(0)) == book.columns.unhealthy[0] == is_unhealthy


@pytest.mark.parametrize(
    ("equity", "requirement", "health"),
    [
        (2, 3, 666_666),
        (-2, 3, -666_667),
        (0, 1, 0),
        (0, 0, HEALTH_LIMIT),
        (-1, 0, -HEALTH_LIMIT),
        (2**60, 1, HEALTH_LIMIT),
        (-(2**60), 1, -HEALTH_LIMIT),
    ],
)
def test_a_health_factor_is_rounded_down_and_clamped(equity, requirement, health):
    assert health_ppm(equity, requirement) == health


@pytest.mark.parametrize(
    ("leg", "gross", "direction"),
    [
        (collateral(100), 0, 0),
        (debt(100), 100, 0),
        (collateral(10**12, WETH), 0, 1_900),
        (debt(10**12, WETH), 2_000, -2_100),
        (position(-100, 55), 2_000, -2_000),
    ],
)
def test_collateral_has_no_notional_and_a_stablecoin_no_exposure(leg, gross, direction):
    assert exposures(Engine(marks()).rows([leg])) == (gross, direction)


def test_collateral_on_a_halted_chain_keeps_positions_open_but_backs_no_credit():
    engine = Engine(Marks(PRICES, {}, MARGIN, {A: 100_000}))
    legs = [collateral(10**18, WETH)]
    assert engine.margin(engine.rows(legs)).equity == 1_900 * USD
    assert engine.live.margin(engine.live.rows(legs)).equity == 0
