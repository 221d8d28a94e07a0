"""Exact cases of free collateral after the decisions in flight, and with open results."""

from dataclasses import replace

import pytest

from keeper.common.legs import Leg, LegKind
from keeper.common.units import PPM
from keeper.margin.breaker import (
    GLOBAL_SCOPE,
)
from keeper.margin.engine import Engine
from keeper.snapshot.clearing.budget import Budget
from keeper.snapshot.clearing.leverage import max_leverage_ppm
from keeper.snapshot.clearing.outstanding import (
    REBATE_KEY,
    ActiveLimits,
    deducted_releases,
    free_collateral,
    reserved_tokens,
    without_gain,
)
from tests.support.models.clearing import (
    BTC,
    E8,
    ETH,
    HOUSE,
    UNIT,
    USD,
    WETH,
    A,
    B,
    ClearingEnv,
    address,
    trader,
)
from tests.support.models.clearing_scene import (
    ALICE,
    BITCOIN,
    BOB,
    CAROL,
    ETHER,
    FLAT,
    NOW,
    WBTC,
    token,
)


def free(scene, *limits):
    """Return Alice's free collateral with a limit here, and one on the other chain."""
    context = scene.context()
    places = [(chain, address(chain, "Perps")) for chain in (scene.here, scene.other)]
    return free_collateral(
        context.engine, context.legs[ALICE], dict(zip(places, limits, strict=False))
    )


@pytest.mark.parametrize(
    ("coins", "limits", "needed"),
    [
        (0, (), 0),
        (0, (0,), 0),
        (0, (1,), 100),
        (0, (300, 200), 500),
        (0, (0, 200), 200),
        (4, (300,), 400),
        (4, (500,), 500),
        (4, (300, 200), 600),
        (4, (0, 200), 600),
    ],
)
def test_each_venue_needs_the_larger_of_its_limit_and_its_positions(scene, coins, limits, needed):
    scene.hold(ALICE, 1_000 * USD)
    scene.position(ALICE, coins * UNIT)
    assert free(scene, *(limit * USD for limit in limits)) == (1_000 - needed) * USD


@pytest.mark.parametrize(
    ("long", "short", "needed"),
    [(3 * UNIT, 2 * UNIT, 300), (2 * UNIT, 4 * UNIT, 400), (1, 4 * UNIT, 400), (1, 0, 100)],
)
def test_a_hedge_needs_the_margin_of_its_larger_side(scene, long, short, needed):
    scene.hold(ALICE, 1_000 * USD)
    scene.position(ALICE, long)
    scene.position(ALICE, -short, chain=scene.other)
    assert free(scene) == (1_000 - needed) * USD


@pytest.mark.parametrize(("shock", "needed"), [(0, 500), (100_000, 1_500), (-100_000, 1_500)])
def test_a_credit_needs_its_worst_scenario_and_a_leg_cost_for_each_market(scene, shock, needed):
    scene.tune("margin", leg_cost=7, scenarios=((shock, 0, 0),))
    scene.hold(ALICE, 2_000 * USD)
    # The limits allow $10,000, and a scenario's loss counts one and a half times.
    assert free(scene, 300 * USD, 200 * USD) == (2_000 - needed) * USD - 2 * 3 * 7


def test_the_highest_ratio_applies_to_the_credits_of_all_venues(scene):
    eth, *others = FLAT.margin.markets
    scene.tune("margin", leg_cost=7, markets=(replace(eth, concentration=PPM), *others))
    scene.hold(ALICE, 2_000 * USD)
    # 4 ETH need 4 % + √(4 · 10**8) ppm = 6 %, and so does the fifth at the other venue.
    assert free(scene, 400 * USD, 100 * USD) == 1_400 * USD - 2 * 3 * 7


@pytest.mark.parametrize(
    ("gain", "limit", "left"), [(100, 300, 700), (-100, 300, 600), (100, 0, 990)]
)
def test_an_open_gain_does_not_secure_a_credit_at_its_own_venue(scene, gain, limit, left):
    scene.hold(ALICE, 1_000 * USD)
    scene.position(ALICE, UNIT, gain * USD)
    assert free(scene, limit * USD) == left * USD


@pytest.mark.parametrize(("limit", "left"), [(0, 1_799), (100, 1_329)])
def test_volatile_collateral_takes_its_latency_haircut_again_for_a_credit(scene, limit, left):
    scene.tune(
        "margin",
        underlyings=tuple(replace(row, jump_ppm=(100_000,) * 6) for row in FLAT.margin.underlyings),
    )
    scene.hold(ALICE, ETHER, WETH)  # 85 % are $1,700, and 90 % of that $1,530
    scene.hold(ALICE, 110 * USD)  # 90 % are $99
    assert free(scene, limit * USD) == left * USD  # the credit allows $2,000 at 15 %


@pytest.mark.parametrize(("size", "limit"), [(UNIT, 0), (0, USD)])
def test_nothing_is_free_without_prices(scene, size, limit):
    scene.hold(ALICE, 1_000 * USD)
    scene.position(ALICE, size)
    del scene.prices[ETH], scene.prices[BTC]
    assert free(scene, limit, USD) is None


@pytest.mark.parametrize(("quote", "after"), [(-70, -70), (-50, -64)])
def test_a_gain_includes_funding(scene, quote, after):
    scene.price(ETH, 2_050 * E8)
    context = scene.context()
    leg = Leg(
        scene.here, scene.venue, ETH, LegKind.PERP, 3, quote, 10**12
    )  # 61.5 µUSD, and 3 of funding
    assert without_gain(context.engine, leg).quote == after


@pytest.mark.parametrize(
    ("granted", "promised", "coming", "limit"),
    [(0, 0, 0, 0), (30, 0, 20, 30), (30, 0, 40, 40), (30, 50, 0, 153), (200, 50, 0, 200)],
)
def test_the_largest_of_the_granted_promised_and_coming_credit_is_active(
    scene, granted, promised, coming, limit
):
    scene.add_bitcoin()
    scene.price(ETH, 2_050 * E8)
    scene.position(ALICE, -100)  # 5 % are 102.5 µUSD, to which a flow's promise adds
    scene.position(ALICE, UNIT, chain=scene.other)
    scene.credit(ALICE, granted)
    scene.log("Perps.Promised(bytes32,uint256)", [ALICE], promised)
    scene.send("Credit", ALICE, coming, 2, NOW)
    scene.send("BreakerChange", GLOBAL_SCOPE, 0, 0, 1, 0)
    limits = ActiveLimits(scene.context(), scene.outstanding)
    assert (dict(limits), len(limits)) == ({ALICE: {(scene.here, scene.venue): limit}}, 1)


@pytest.mark.parametrize(("held", "left"), [(100, 88), (12, 0), (11, 0)])
def test_an_accounts_releases_and_rebates_are_deducted_once(scene, held, left):
    scene.hold(BOB, held)
    scene.hold(BOB, 9, WETH)
    for account in (ALICE, BOB, CAROL):
        scene.send_release(account, 5)
    scene.send("Transfer", BOB, ALICE, token(scene.here), 7, 0, NOW, key=REBATE_KEY)
    scene.send("Credit", BOB, 1, 1, NOW, holds=((BOB, 1),))
    scene.send("Transfer", BOB, ALICE, token(scene.here), 20, 1, NOW, holds=((BOB, 20),))
    deducted = {BOB: [scene.send_release(BOB, 30, holds=((BOB, 30),))]}
    assert deducted_releases(scene.network, scene.outstanding) == deducted
    context = scene.context(deducted=deducted)
    legs = Budget(context, scene.outstanding).left(BOB, context.legs[BOB])
    assert [leg.size for leg in legs] == [left, 9]


def test_each_bitcoin_payment_in_flight_reserves_a_fee(scene):
    scene.add_bitcoin()
    for amount in (100_000, 300_000):
        scene.send_release(ALICE, amount, WBTC, BITCOIN)
    assert list(reserved_tokens(scene.context(), scene.outstanding).values()) == [
        400_000 + 2 * 59_600
    ]


@pytest.mark.parametrize(
    ("fee_ppm", "leverage_ppm"), [(0, 20 * PPM), (1_000, 19_607_800)]
)  # $10,000 / 5.1 % = $196,078
def test_the_highest_leverage_leaves_credit_for_the_fee(fee_ppm, leverage_ppm):
    assert (
        max_leverage_ppm(FLAT, {ETH: 2_000 * E8}, B, ETH, age_s=0, fee_ppm=fee_ppm) == leverage_ppm
    )


def test_a_position_without_a_price_leaves_nothing_free_at_a_venue_with_credit(scene):
    scene.hold(ALICE, 1_000 * USD)
    scene.position(ALICE, UNIT)
    del scene.prices[ETH]
    assert free(scene, USD) is None


def test_a_position_under_a_credit_hedges_none_at_another_venue(scene):
    scene.hold(ALICE, 1_000 * USD)
    scene.position(ALICE, 3 * UNIT)
    scene.position(ALICE, -2 * UNIT, chain=scene.other)
    assert free(scene, 300 * USD) == (1_000 - 300 - 200) * USD


def free_dollars(gain, chain, limit):
    env, account = ClearingEnv(), trader(1)
    env.deposit(HOUSE, B, 100_000 * USD)
    env.deposit(account, A, 10_000 * USD)
    env.chains[B].set_position(account, ETH, 5 * UNIT, (gain - 10_000) * USD)
    env.view()
    legs = env.snapshot.legs[account]
    (venue,) = (leg.venue for leg in legs if leg.kind is LegKind.PERP)
    engine, limits = Engine(env.snapshot.book.marks), {(chain, venue): limit * USD}
    return free_collateral(engine, legs, limits) // USD


@pytest.mark.parametrize(
    ("gain", "chain", "limit", "counted"),
    [(1_000, B, 600, 0), (1_000, B, 0, 900), (1_000, A, 600, 900), (-1_000, B, 600, -1_000)],
)
def test_a_gain_is_not_free_while_its_venue_has_a_credit(gain, chain, limit, counted):
    without = free_dollars(0, chain, limit)
    assert free_dollars(gain, chain, limit) - without == counted


def test_a_gain_does_not_secure_a_credit_at_its_own_venue():
    env, account = ClearingEnv(), trader(1)
    env.deposit(HOUSE, B, 100_000 * USD)
    env.deposit(account, A, 1_000 * USD)
    env.chains[B].set_position(account, ETH, 5 * UNIT, -1_000 * USD)  # a gain of $9,000
    env.request_credit(account, 2_000 * USD)
    assert "Credit" not in [decision.kind for decision in env.view().decisions]
