"""Members fire and fill triggers, and end unpaid orders, within caps that follow from the value."""

from dataclasses import replace

import pytest
import trio

from keeper.common.storage.store import Store
from keeper.common.units import PPM
from keeper.contracts.records import perps
from keeper.contracts.triggers import Side, Trigger
from keeper.margin.feeds import FeedGap
from keeper.network.duties.due_calls.call import NO_PRICE_YET, TRIGGER_DELAYS
from keeper.network.duties.due_calls.orders import fill_cap
from keeper.network.duties.due_calls.unpaid_budget import DAILY_UUSD, UnpaidBudget
from keeper.network.duties.due_calls.venue import FIRST_VIEW_S
from keeper.network.duties.venue_head import UnfilledOrder
from keeper.snapshot.decisions import AgreedPrice
from keeper.transactions.request import Mode
from tests.unit.network.duties.stub_venue import (
    E8,
    ETH_USD,
    FEE,
    GWEI,
    PRICE_E8,
    STOP,
    TRIGGER_LIMIT,
    Venue,
    account_id,
)

TAKE = Trigger(0, Side.ABOVE, PRICE_E8)


async def test_reached_triggers_are_fired_each_with_a_cap_from_its_value(autojump_clock):
    venue = Venue()
    for number, dollars in enumerate((9, 1_000, 1_000_000, -20_000)):
        venue.hold(number, dollars)
    venue.hold(4, 4_000, replace(STOP, share_ppm=PPM // 2))
    venue.hold(5, 5_000, replace(STOP, price_e8=PRICE_E8 - 1))
    venue.hold(6, 3_000, Trigger(0, Side.ABOVE, PRICE_E8))
    assert sorted(await venue.run()) == [(1, 5), (2, 150), (3, 100), (4, 10), (6, 15)]


async def test_the_largest_triggers_go_first_among_thousands(autojump_clock):
    venue = Venue(mines=False)
    for number in range(2_000):
        venue.hold(number, 100 + number)
    assert {number for number, _ in await venue.run(1)} >= set(range(1_968, 2_000))


async def test_idle_ended_and_queued_triggers_are_not_simulated(autojump_clock):
    venue = Venue()
    venue.hold(0, 1_000, replace(STOP, price_e8=PRICE_E8 - 1))
    venue.hold(1, 1_000)
    venue.emit((perps.TRIGGER_SET_TOPIC, account_id(1), bytes(32)), 0)
    assert await venue.run(30) == []
    assert venue.simulations == 0
    venue.hold(2, 1_000)
    venue.close(2, 1_000, TRIGGER_LIMIT)
    assert await venue.run() == []


@pytest.mark.parametrize("is_fired", [False, True])
async def test_a_trigger_waits_as_overdue_work_until_its_cap_allows_the_fee(
    autojump_clock, is_fired
):
    venue = Venue(base_fee=100 * GWEI)
    for number, dollars in enumerate((1_000, 100_000)):
        venue.hold(number, dollars)
        if is_fired:
            venue.close(number, dollars, TRIGGER_LIMIT)
            venue.fees_of[account_id(number)] = [FEE]
    assert await venue.run() == [(1, 150)]
    assert {work.about: work.cause for work in venue.pending}[account_id(0)] == (
        "the fee of 100 gwei is more than this transaction may cost"
    )
    venue.base_fee = GWEI
    assert (0, 5) in await venue.run()


async def test_a_small_trigger_that_waits_for_a_lower_fee_holds_up_no_large_one(autojump_clock):
    venue = Venue(base_fee=10 * GWEI, fees_of={account_id(0): [FEE]})
    venue.close(0, 100_000, TRIGGER_LIMIT, count=2)
    venue.close(0, 100, TRIGGER_LIMIT + 1)

    async def price_the_second_order():
        await trio.sleep(9)
        venue.fees_of[account_id(0)].append(FEE)
        venue.emit((bytes(32),))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(price_the_second_order)
        assert await venue.run(11) == [(0, 75.25)] * 2


@pytest.mark.parametrize(
    ("revert", "causes"),
    [
        ("perps: no trigger", []),
        ("perps: stale price", ["perps: stale price"]),
        ("perps: not due", [TRIGGER_DELAYS["perps: not due"]]),
    ],
)
async def test_a_trigger_that_the_venue_refuses_is_pending_unless_it_has_ended(
    autojump_clock, revert, causes
):
    venue = Venue(result=None, revert=revert)
    venue.hold(0, 1_000)
    assert await venue.run() == []
    assert [work.cause for work in venue.pending] == causes


async def test_only_the_order_of_a_trigger_becomes_overdue_while_it_has_no_price(autojump_clock):
    venue = Venue(revert=NO_PRICE_YET)
    venue.hold(0, 1_000)
    venue.close(0, 1_000, TRIGGER_LIMIT)
    venue.close(1, 1_000)
    assert await venue.run() == []
    (work,) = venue.pending
    assert (work.about, work.cause) == (account_id(0), TRIGGER_DELAYS[NO_PRICE_YET])


@pytest.mark.parametrize("is_opening_filled", [False, True])
async def test_the_cap_of_a_fired_trigger_follows_the_size_at_its_fill(
    autojump_clock, is_opening_filled
):
    venue, account = Venue(), account_id(0)
    venue.hold(0, 120)
    venue.emit((perps.ORDERED_TOPIC, account), 1, ETH_USD, 19_880 * venue.unit // 1_000, 0, 0)
    venue.emit((perps.ORDERED_TOPIC, account), 2, ETH_USD, -venue.unit // 10, 1, TRIGGER_LIMIT)
    if is_opening_filled:
        venue.hold(0, 20_000)
        venue.emit((perps.FILLED_TOPIC, account), 1)
    venue.fees_of[account] = [FEE] * (2 - is_opening_filled)
    assert sum(cap for _, cap in await venue.run()) == (100 if is_opening_filled else 120)


@pytest.mark.parametrize("fault", ["", "no gas", "no price", "shadow"])
async def test_a_member_says_that_it_watches_only_if_it_could_fire(autojump_clock, fault):
    venue = Venue(has_gas=fault != "no gas")
    venue.prices = () if fault == "no price" else venue.prices
    venue.mode = Mode.SHADOW if fault == "shadow" else Mode.LIVE
    await venue.run()
    assert [row.watching for row in venue.duties] == [not fault]


async def test_no_trigger_is_fired_at_an_outvoted_feed_or_before_the_first_view(autojump_clock):
    venue = Venue()
    venue.hold(0, 1_000)
    gap = FeedGap(venue.setting.network.hub, PRICE_E8, PRICE_E8, 2 * PRICE_E8, 0)
    prices = {ETH_USD: AgreedPrice(ETH_USD, 2 * PRICE_E8, False, gaps=(gap,))}
    venue.snapshot = replace(venue.snapshot, state=replace(venue.snapshot.state, prices=prices))
    assert await venue.run(60) == []
    (work,) = (work for work in venue.pending if work.about)
    assert work.name == "call Perps.trigger"
    assert work.cause == "the venue's feed is too far from the agreed price"
    venue.snapshot = None
    assert await venue.run(FIRST_VIEW_S - 1) == []
    assert await venue.run(FIRST_VIEW_S + 3) == [(0, 5)]


@pytest.mark.parametrize(("trigger", "sent"), [(TAKE, []), (STOP, [(0, 5)])])
async def test_a_feed_that_favours_the_owner_fires_only_what_the_agreed_price_has_reached(
    autojump_clock, trigger, sent
):
    venue, agreed_e8 = Venue(), 800 * E8
    venue.hold(0, 1_000, trigger)
    gap = FeedGap(venue.setting.network.hub, PRICE_E8, agreed_e8, PRICE_E8, 0)
    prices = {ETH_USD: AgreedPrice(ETH_USD, agreed_e8, False, gaps=(gap,))}
    venue.snapshot = replace(venue.snapshot, state=replace(venue.snapshot.state, prices=prices))
    assert await venue.run() == sent


@pytest.mark.parametrize("fees", [[0], [0] * 8])
@pytest.mark.slow
async def test_unpaid_orders_stay_within_the_daily_budget_also_after_a_restart(
    autojump_clock, fees
):
    venue = Venue(base_fee=GWEI, gas_used=86_000)
    for number in range(200):
        venue.close(number, 10_000 + number, limit=2 * PRICE_E8, count=len(fees))
        venue.fees_of[account_id(number)] = fees
    sent = await venue.run(400)
    assert DAILY_UUSD * 0.8 <= len(sent) * 258_000 <= DAILY_UUSD
    assert await venue.run(60) == []
    assert venue.pending == []


async def test_without_a_budget_only_a_large_close_takes_cancelled_ones_along(autojump_clock):
    venue = Venue(base_fee=GWEI)
    venue.budget.charge(venue.setting.network.hub, venue.budget.hour, DAILY_UUSD)
    for number, dollars in enumerate((20, 40_000)):
        venue.close(number, dollars, count=8)
        venue.fees_of[account_id(number)] = [0] * 7 + [FEE]
    assert {number for number, _ in await venue.run()} == {1}


async def test_the_cancelled_order_of_a_trigger_that_can_fire_again_is_overdue_work(autojump_clock):
    venue = Venue(base_fee=100 * GWEI)
    venue.hold(0, 1_000)
    venue.close(0, 1_000, TRIGGER_LIMIT)
    venue.close(1, 1_000, TRIGGER_LIMIT)
    venue.fees_of = {account_id(0): [0], account_id(1): [0]}
    assert await venue.run(9) == []
    assert [work.about for work in venue.pending] == [account_id(0)]
    venue.base_fee = 0
    assert set(await venue.run(9)) == {(0, 5), (1, 5)}


async def test_unpaid_orders_wait_while_the_member_sends_paid_ones(autojump_clock):
    venue = Venue(mines=False, fees_of={account_id(0): [FEE], account_id(1): [0]})
    venue.close(0, 100)
    venue.close(1, 10_000)
    assert await venue.run(60) == [(0, 20)]


def close(dollars, side=None):
    return UnfilledOrder(ETH_USD, dollars, True, side)


def opening(dollars):
    return UnfilledOrder(ETH_USD, dollars, False, None)


@pytest.mark.parametrize(
    ("queue", "fees", "times", "dollars", "is_unpaid"),
    [
        ([close(1)], [FEE], 1, 20, False),
        ([None], [FEE], 1, 20, False),
        ([close(9)], [FEE - 1], 1, 0, True),
        ([close(1_000)] * 8, [0] * 8, 8, 40, True),
        ([close(1_000)] * 8, [FEE] + [0] * 7, 1, 20, False),
        ([close(1_000)] * 3, [FEE, 0, FEE], 3, 24.19, False),
        ([close(20)] * 8, [0] * 7 + [FEE], 8, 0.13, False),
        ([close(1_000)] * 7 + [opening(9)], [0] * 7 + [FEE], 7, 35, True),
        ([close(10**6)] * 7 + [opening(200)], [0] * 7 + [FEE], 8, 1.27, False),
        ([close(1), opening(10**6), close(1_000)], [0, FEE, FEE], 3, 190, False),
        ([close(1), close(10**6, Side.BELOW)], [0, FEE], 2, 300, False),
        ([close(1_000), close(10**6, Side.BELOW)], [FEE], 1, 20, False),
        ([close(8, Side.BELOW)], [FEE - 1], 1, 0.04, False),
        ([close(1, Side.BELOW)], [FEE - 1], 1, 0, True),
    ],
)
def test_a_paid_order_takes_unpaid_ones_along_in_proportion_to_its_value(
    queue, fees, times, dollars, is_unpaid
):
    cap = fill_cap(queue, fees, FEE, lambda _, size: size * PPM)
    assert (cap.times, round(cap.uusd / PPM, 2), cap.is_unpaid) == (times, dollars, is_unpaid)


def test_a_trigger_keeps_its_cap_at_a_venue_without_a_fill_fee():
    cap = fill_cap([close(10**6, Side.BELOW)], [0], 0, lambda _, size: size * PPM)
    assert cap.uusd == 150 * PPM


def test_the_budget_counts_the_last_24_hours_of_each_chain():
    now = [1_800_000_000 + 3_599]
    budget = UnpaidBudget(Store(":memory:"), lambda: now[0])
    budget.charge(1, budget.hour, DAILY_UUSD + 5)
    now[0] += 86_400
    assert (budget.left_uusd(1), budget.left_uusd(2)) == (0, DAILY_UUSD)
    now[0] += 1
    assert budget.left_uusd(1) == DAILY_UUSD
