"""A crowd of small orders does not keep members from filling a larger one."""

from dataclasses import replace

import pytest
import trio

from keeper.common.timing.round_robin import TURN_S
from keeper.contracts.records.perps import MIN_CREDIT_LEFT_S, ORDERED_TOPIC
from keeper.network.duties.due_calls import schedule
from keeper.network.duties.due_calls.call import KINDS, NO_PRICE_YET, DueCall, GasCap
from keeper.network.duties.due_calls.sender import POLL_S
from keeper.network.duties.due_calls.submission import by_transaction
from keeper.node.monitoring import overdue
from keeper.node.monitoring.kinds import ALERT_KINDS
from tests.support.due_calls import run_member
from tests.unit.network.duties.test_trigger_duty import (
    ETH_USD,
    FEE,
    TRIGGER_LIMIT,
    Venue,
    account_id,
)

CROWD = range(10_000, 11_000)
PRICED_AFTER_S = 32


async def pass_time(venue, seconds):
    """Make a block for each poll."""
    for _ in range(round(seconds / POLL_S)):
        venue.time += round(POLL_S)
        venue.emit((bytes(32),))
        await trio.sleep(POLL_S)


async def publish_and_mine(venue):
    venue.time += 1
    venue.prices = (replace(venue.prices[0], published_at=venue.time),)
    await pass_time(venue, 3_600)


def venue_with_delay():
    return Venue(order_delay_s=PRICED_AFTER_S - 2)


async def last_fill_s(owners, dollars, crowd_dollars):
    """Return the time from the price until one member has sent the fills of all `owners`."""
    venue = venue_with_delay()
    for number in owners:
        venue.close(number, dollars)

    async def flood():
        await pass_time(venue, 20)
        for number in CROWD if crowd_dollars else ():
            venue.close(number, crowd_dollars)
        await pass_time(venue, PRICED_AFTER_S - 20)
        venue.fees_of = {account_id(number): [FEE] for number in owners}
        venue.fees_of |= {account_id(number): [0] for number in CROWD}
        await publish_and_mine(venue)

    began = trio.current_time()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(flood)
        await run_member(venue.setting, venue, PRICED_AFTER_S + 60, venue.snapshot, size=1)
        nursery.cancel_scope.cancel()
    sent_at = {request.data[4:36]: at for at, request in reversed(venue.sent)}
    return max(sent_at.get(account_id(number), 1e9) for number in owners) - began - PRICED_AFTER_S


@pytest.mark.parametrize(
    ("owners", "dollars", "crowd_dollars"),
    [(1, 2_000_000, 1), (1, 2_000_000, 50), (1, 100, 1), (16, 2_000, 1)],
)
async def test_an_order_is_filled_as_soon_beside_smaller_ones(
    autojump_clock, monkeypatch, owners, dollars, crowd_dollars
):
    monkeypatch.setattr(schedule, "BATCH_SIZE", 8)
    alone = await last_fill_s(range(owners), dollars, 0)
    assert await last_fill_s(range(owners), dollars, crowd_dollars) <= alone + 2 * POLL_S


async def test_an_opening_that_waits_is_overdue_before_its_credit_can_expire(autojump_clock):
    venue = Venue(revert=NO_PRICE_YET)
    for number, dollars in ((1, 50_000), (2, 3)):
        size = dollars * venue.unit // 1_000
        venue.emit((ORDERED_TOPIC, account_id(number)), 1, ETH_USD, size, 0, 0)
    venue.close(3, 50_000)
    await run_member(venue.setting, venue, 10, venue.snapshot)
    (work,) = (work for work in venue.pending if work.name == "opening")
    assert work.about == account_id(1)
    assert work.cause == "its credit can expire, and the feed has no price for it"
    alert_s = work.expected_s + 2 * overdue.POLL_S + ALERT_KINDS[overdue.KIND].raise_after_s
    assert alert_s < MIN_CREDIT_LEFT_S


def test_many_plain_fills_share_transactions_in_the_order_of_their_value():
    fills = [DueCall(1, b"", "fill", (account_id(number),)) for number in range(40)]
    caps = dict.fromkeys(fills, GasCap(20, 1))
    assert by_transaction(dict(list(caps.items())[:8])) == [[call] for call in fills[:8]]
    caps[fills[0]] = GasCap(1, 1, is_for_trigger=True)
    caps[fills[39]] = GasCap(20, 1, times=2)
    groups = [fills[:1], fills[1:17], fills[17:33], fills[33:39], fills[39:]]
    assert by_transaction(caps) == groups


def fill(number, **terms):
    return DueCall(1, b"", "fill", (account_id(number),), urgent=True, **terms)


@pytest.mark.parametrize("decoy", ["value_uusd", "stake_uusd"])
def test_no_larger_order_without_a_price_keeps_one_with_a_price_from_being_simulated(decoy):
    calls = schedule.CallSchedule(KINDS["fill"], me=0, size=4)
    opening = fill(0, stake_uusd=10**9, first=1, news=1)
    calls.update([*(fill(number, **{decoy: 10**10}) for number in CROWD), opening], now=0)
    assert calls.to_simulate("head", now=1)[0] == opening


def test_orders_with_a_price_are_simulated_by_value_until_none_is_left():
    calls, simulated = schedule.CallSchedule(KINDS["fill"], me=0, size=4), []
    listed = [fill(number, stake_uusd=10**8 + number, news=1) for number in range(3_000)]
    calls.update(listed, now=0)
    for poll in range(3):
        for call in calls.to_simulate("head", now=poll):
            calls.simulated(call, "head", poll, succeeds=False, passes=True)
            simulated.append(call)
    assert list(dict.fromkeys(simulated[:1_024])) == listed[::-1][:1_024]
    assert set(simulated) == set(listed)


def test_smaller_orders_do_not_make_the_turn_of_a_member_that_is_down_longer():
    calls = schedule.CallSchedule(KINDS["fill"], me=1, size=4)
    listed = [fill(0, stake_uusd=10**10), *(fill(number, stake_uusd=10**7) for number in CROWD)]
    calls.update(listed, now=0)
    for call in listed:
        calls.simulated(call, "head", 0, succeeds=True, passes=True)
    assert calls.start(0) == []
    assert calls.start(TURN_S) == listed[:1]


async def test_an_opening_is_filled_beside_newer_larger_ones_triggers_and_closes(
    autojump_clock, monkeypatch
):
    monkeypatch.setattr(schedule, "BATCH_SIZE", 8)
    venue = venue_with_delay()

    def open_position(number, dollars):
        size = dollars * venue.unit // 1_000
        venue.emit((ORDERED_TOPIC, account_id(number)), 1, ETH_USD, size, 0, 0)

    async def flood():
        await pass_time(venue, 20)
        for number in CROWD[:200]:
            open_position(number, 100_000)
            venue.close(number + 1_000, 100_000)
            venue.close(number + 2_000, 100_000, TRIGGER_LIMIT)
        await pass_time(venue, PRICED_AFTER_S - 20)
        venue.fees_of = {account_id(1): [FEE]}
        await publish_and_mine(venue)

    open_position(1, 50_000)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(flood)
        seconds = PRICED_AFTER_S + 3 * POLL_S
        sent = await run_member(venue.setting, venue, seconds, venue.snapshot, size=1)
        nursery.cancel_scope.cancel()
    assert {request.data[4:36] for request in sent} == {account_id(1)}
