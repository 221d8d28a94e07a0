"""The routing policy keeps a reserve where funds are spent, and pays for speed only when needed."""

import pytest
from msgspec.structs import replace

from keeper.common.units import PPM, symbol
from policies.api import Act, Breaker, Holding, MarketView, Order, Price, Skip, Wide
from policies.backtest.simulators.protection import LANES, OTHER_CHAIN, USD
from policies.data.initial_state import CHAIN
from policies.routing import IN_USE_MS, Routing, RoutingConfig
from policies.testing import make_duty

SLOW, FAST = LANES


def moves(*history):
    """Return (lane, USD) of the moves after views of (seconds, USD here, USD elsewhere)."""
    state = b""
    for seconds, here, there in history:
        funds = tuple(
            Holding(chain, symbol("USDC"), Wide(amount * USD))
            for chain, amount in ((CHAIN, here), (OTHER_CHAIN, there))
        )
        view = MarketView(0, seconds * 1000, 0, inventory=funds, bridges=LANES)
        acts, state = Routing().decide(view, state)
    return [(act.steps[0].venue, round(act.size / USD, -3)) for act in acts]


def test_an_empty_place_is_refilled_although_it_shows_no_outflow():
    dry = [(10 * step, 0, 400_000) for step in range(1, 200)]
    assert moves((0, 1_000, 399_000), *dry) == [(FAST.bridge, 200_000)]


def test_a_place_that_is_not_in_use_gets_nothing():
    assert moves((0, 0, 400_000), (10, 0, 400_000)) == []
    idle = [(IN_USE_MS // 1000 + 10 * step, 0, 400_000) for step in range(1, 200)]
    assert moves((0, 1, 400_000), (10, 0, 400_000), *idle) == []


def test_the_cheap_lane_is_used_unless_the_place_would_run_empty_first():
    assert moves((0, 90_001, 310_000), (10, 90_000, 310_000)) == [(SLOW.bridge, 110_000)]
    assert moves((0, 100_000, 310_000), (10, 90_000, 310_000)) == [(FAST.bridge, 110_000)]


def first_decision(**fields):
    """Return the decision on an empty place with a floor."""
    funds = tuple(
        Holding(chain, symbol("USDC"), Wide(amount * USD))
        for chain, amount in ((CHAIN, 0), (OTHER_CHAIN, 400_000))
    )
    view = MarketView(0, 5_000, 0, inventory=funds, **fields)
    (decision,), _ = Routing(RoutingConfig(floor=100_000 * USD)).decide(view, b"")
    return decision


def test_a_lane_whose_fee_is_the_whole_amount_is_ignored():
    lanes = (replace(SLOW, fee_ppm=PPM), FAST)
    assert first_decision(bridges=lanes).steps[0].venue == FAST.bridge


def test_a_breaker_stops_transfers_until_it_expires():
    for until_ms, kind in ((0, Skip), (5_001, Skip), (5_000, Act)):
        breakers = (Breaker(bytes(32), 2, 2, until_ms),)
        assert isinstance(first_decision(bridges=LANES, breakers=breakers), kind)


def moved_for_duties(here, there, *duties, in_flight=0, **settings):
    """Return (origin, lane, USD) of the moves, if funds can move in both directions."""
    funds = (
        Holding(CHAIN, symbol("USDC"), Wide(here * USD), Wide(in_flight * USD)),
        Holding(OTHER_CHAIN, symbol("USDC"), Wide(there * USD)),
    )
    back = replace(FAST, origin=CHAIN, destination=OTHER_CHAIN)
    view = MarketView(0, 0, 0, inventory=funds, bridges=(*LANES, back), duties=duties)
    decisions, _ = Routing(RoutingConfig(**settings)).decide(view, b"")
    acts = (one for one in decisions if isinstance(one, Act))
    return [(act.steps[0].chain, act.steps[0].venue, round(act.size / USD, -3)) for act in acts]


HELD = make_duty("USDC", 50_000, 5, chain=CHAIN, auctioned=False, held=True)


def test_funds_that_a_held_duty_lacks_come_by_the_fastest_lane_once():
    assert moved_for_duties(20_000, 100_000, HELD) == [(OTHER_CHAIN, FAST.bridge, 30_000)]
    assert moved_for_duties(20_000, 70_000, HELD, in_flight=30_000) == []
    assert moved_for_duties(20_000, 100_000, replace(HELD, held=False)) == []
    assert moved_for_duties(20_000, 100_000, HELD, crash_ppm=100_000) == []


def test_funds_for_a_duty_never_leave_also_while_others_arrive():
    floor = 20_000 * USD
    assert moved_for_duties(55_000, 0, floor=floor) == [(CHAIN, FAST.bridge, 20_000)]
    assert moved_for_duties(55_000, 0, HELD, floor=floor) == []
    arriving = moved_for_duties(55_000, 0, HELD, in_flight=90_000, floor=floor)
    assert arriving == [(CHAIN, FAST.bridge, 5_000)]


def moved_for_order(dollars, fee, life_s=3_600, **settings):
    """Return the USD that move for an order, with 100,000 on each of two chains."""
    usdc = symbol("USDC")
    funds = tuple(Holding(chain, usdc, Wide(100_000 * USD)) for chain in (CHAIN, OTHER_CHAIN))
    given, asked = Wide((dollars + fee) * USD), Wide(dollars * USD)
    order = Order(b"1", OTHER_CHAIN, CHAIN, b"", usdc, given, usdc, asked, life_s * 1000)
    lane = replace(FAST, wait_ms=960_000)
    view = MarketView(
        0,
        0,
        0,
        prices=(Price(usdc, 10**8, 6, 0),),
        inventory=funds,
        bridges=(lane,),
        orders=(order,),
    )
    config = RoutingConfig(**{"order_value": 500_000 * USD} | settings)
    decisions, _ = Routing(config).decide(view, b"")
    return [round(act.size / USD, -3) for act in decisions if isinstance(act, Act)]


def test_funds_move_for_a_waiting_order_only_on_request():
    assert moved_for_order(115_000, 230) == [15_000]
    assert moved_for_order(100_004, 210) == [5_000], "a remainder of $4 would cost too much"
    assert moved_for_order(105_000, 210, order_value=0) == []
    assert moved_for_order(190_000, 380, floor=30_000 * USD) == [70_000]


@pytest.mark.parametrize(
    "order",
    [
        {"dollars": 100_000, "fee": 200},
        {"dollars": 150_000, "fee": 40},
        {"dollars": 210_000, "fee": 420},
        {"dollars": 105_000, "fee": 210, "life_s": 1_000},
        {"dollars": 105_000, "fee": 210, "order_value": 104_000 * USD},
    ],
    ids=["covered", "fee below the cost", "above all funds", "too urgent", "above the setting"],
)
def test_no_funds_move_for_an_order_that_a_transfer_cannot_serve_with_a_profit(order):
    assert moved_for_order(**order) == []
