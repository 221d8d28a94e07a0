"""A group whose owner changes its legs after the declaration."""

import random
from decimal import Decimal

import pytest
from msgspec import structs

from keeper.common.units import PPM, USD
from keeper.guard.history import Usage
from keeper.guard.margin.groups import GroupLeg, HedgeGroup
from keeper.guard.margin.matching import HedgeInputs, plan_hedged
from keeper.guard.margin.state import MarginState
from keeper.guard.planner import PlannedAccount
from keeper.guard.port import AccountReading
from keeper.guard.rescue import AUTO, GuardSettings, Rescue, RescueMethod, RescueState
from keeper.guard.setup.pairs import _aimed_at
from keeper.venues.margin_account import MarginAccount, MarginHolding

LONG, SHORT, PRICE, BAND = b"l", b"s", 2_000, 0.05
"""The band is in ETH."""


class Pair:
    """Two legs that were declared with 10 ETH each. `sizes` are unsigned."""

    def __init__(self, max_reduce_ppm=PPM):
        legs = GroupLeg(LONG, "a", Decimal(10)), GroupLeg(SHORT, "b", Decimal(-10))
        self.group = HedgeGroup(
            b"g", "ETH", legs, 100 * USD, max_reduce_ppm, one_sided=False, grace_s=0
        )
        self.sizes, self.now_s, self.rescues, self.previous = {LONG: 10, SHORT: 10}, 1_000, [], {}
        self.slices, self.recent = {}, ()

    @property
    def delta(self):
        return abs(self.sizes[LONG] - self.sizes[SHORT])

    def run(self, plans, endangered=None, filled=1):
        """Plan every 3 s, and fill a part of each order."""
        equities = {
            key: size * 40 if key == endangered else 1e7 for key, size in self.sizes.items()
        }
        for _ in range(plans):
            accounts, readings = {}, {}
            for leg in self.group.legs:
                size = Decimal(self.sizes[key := leg.account]).copy_sign(leg.size)
                held = (MarginHolding("ETH", "ETH", size, Decimal(PRICE)),)
                state = MarginState(MarginAccount(leg.venue, "", held, Decimal(equities[key])))
                own = state.reductions()
                accounts[key] = PlannedAccount(GuardSettings(0, AUTO, 0), state, own, Usage())
                readings[key] = AccountReading(state, (), own)
            inputs = HedgeInputs(
                self.now_s,
                readings,
                accounts,
                self.rescues,
                self.previous,
                slices=self.slices,
                recent=self.recent,
            )
            _, decisions, (status,) = plan_hedged(accounts, {}, [self.group], inputs)
            self.group, self.previous = status.group, {b"g": status}
            for key, decision in decisions.items():
                for action in decision.actions:
                    amount = int(action.amount * filled)
                    self.sizes[key] -= amount / USD / PRICE
                    order = Rescue(key, key, RescueMethod.UNWIND, amount, 0, "", self.now_s, 1)
                    self.rescues.append(order.ended(RescueState.DONE, self.now_s + 1, ""))
            self.now_s += 3


@pytest.mark.parametrize("calm_plans", [0, 4])
def test_a_group_that_grew_unevenly_follows_within_its_limit(calm_plans):
    pair = Pair(max_reduce_ppm=200_000)
    pair.sizes = {LONG: 50.1, SHORT: 50}
    pair.run(calm_plans)
    pair.run(12, SHORT)
    assert pair.sizes[SHORT] == pytest.approx(40, abs=0.01)
    assert pair.delta < 0.101


@pytest.mark.parametrize("calm_plans", [0, 4])
@pytest.mark.parametrize("shrunk", [0.01, 4])
def test_added_coins_stay_across_partial_fills_and_restarts(calm_plans, shrunk):
    pair = Pair()
    pair.sizes[LONG] += 30
    pair.run(calm_plans)
    pair.sizes[SHORT] -= shrunk
    pair.run(3, filled=0.5)
    pair.previous = {}
    pair.run(8)
    assert pair.delta == pytest.approx(30, abs=BAND)


@pytest.mark.parametrize("plans_before_jump", [0, 1])
def test_an_order_explains_its_size_once_across_a_jump_of_the_clock(plans_before_jump):
    pair = Pair()
    pair.group, pair.recent = structs.replace(pair.group, grace_s=None), (LONG, SHORT)
    pair.run(4)
    pair.run(1, SHORT)
    pair.run(plans_before_jump)
    pair.now_s += 600
    pair.run(12)
    assert pair.sizes[LONG] == pytest.approx(pair.sizes[SHORT], abs=BAND) != 10
    pair.sizes[SHORT] -= 2
    pair.run(2)
    assert pair.delta == pytest.approx(2, abs=BAND)


@pytest.mark.parametrize("false_short", [8, 30, 50])
def test_one_false_reading_of_an_uneven_group_causes_no_order(false_short):
    pair = Pair()
    for short, plans in ((10, 4), (false_short, 1), (10, 5)):
        pair.sizes = {LONG: 40, SHORT: short}
        pair.run(plans)
    assert not pair.rescues


@pytest.mark.slow
@pytest.mark.parametrize("seed", [*range(20), 40, 132])
def test_the_guards_orders_add_no_open_delta_and_follow_only_what_shrank(seed):
    rng, pair = random.Random(seed), Pair()
    for _ in range(6):
        old, both = dict(pair.sizes), rng.choice((1, 1, 0.8, 3))
        for key in old:
            pair.sizes[key] *= both * rng.choice((1, 1, 0.999, 1.002, rng.uniform(0.5, 2)))
        changed, before = dict(pair.sizes), pair.delta
        endangered = rng.choice((None, LONG, SHORT))
        pair.run(rng.choice((0, 1, 4)))
        pair.run(2, endangered, rng.choice((0.5, 1)))
        pair.previous = rng.choice(({}, pair.previous))
        pair.run(8)
        assert pair.delta <= before + BAND
        for key, other in ((LONG, SHORT), (SHORT, LONG)):
            shrunk = max(old[other], changed[other]) - pair.sizes[other]
            assert key == endangered or changed[key] - pair.sizes[key] <= shrunk + 2 * BAND
    for key in pair.sizes:
        pair.sizes[key] *= rng.choice((1, 1, 0, 1.006, 1.02, 2))
    one_slice = max(*pair.sizes.values(), 1) / 4
    pair.slices, most = {b"g": int(one_slice * PRICE * USD)}, max(pair.delta, one_slice)
    for _ in range(24):
        pair.run(1)
        assert pair.delta <= most + BAND
    assert pair.sizes == pytest.approx({LONG: 0, SHORT: 0}, abs=1e-6)
    assert pair.previous[b"g"].closed


@pytest.mark.parametrize("added", [0, 3])
def test_a_surplus_over_the_declared_target_is_closed_but_additions_stay(added):
    pair = Pair()
    long, short = pair.group.legs
    legs = _aimed_at([structs.replace(long, size=Decimal(12)), short], Decimal(0))
    pair.group, pair.sizes[LONG] = structs.replace(pair.group, legs=tuple(legs)), 12
    for kept in (added, 2 * added):
        pair.sizes[LONG] += added
        pair.run(4)
        pair.sizes[SHORT] -= 5
        pair.run(8)
        assert pair.delta == pytest.approx(kept, abs=BAND)
