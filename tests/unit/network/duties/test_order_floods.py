"""A crowd of small or expired orders does not keep members from filling a larger one."""

from dataclasses import replace

import pytest
import trio

from keeper.chain.index.table import EMPTY_TABLE, IndexedLog
from keeper.common.timing.round_robin import TURN_S
from keeper.contracts.quotes import QUOTE_S
from keeper.contracts.records import perps
from keeper.contracts.records.perps import MIN_CREDIT_LEFT_S, ORDERED_TOPIC
from keeper.network.duties.due_calls import schedule
from keeper.network.duties.due_calls.call import KINDS, NO_PRICE_YET, DueCall, GasCap
from keeper.network.duties.due_calls.payouts import unexplained_reserves
from keeper.network.duties.due_calls.sender import POLL_S
from keeper.network.duties.due_calls.submission import by_transaction
from keeper.network.duties.head_logs import IN_USE_S
from keeper.node.monitoring import overdue
from keeper.node.monitoring.kinds import ALERT_KINDS
from tests.support.blocks import in_background
from tests.support.chains.due_calls import StubWatcher, run_member
from tests.support.models.quotes import terms_of
from tests.unit.network.duties.stub_venue import (
    ETH_USD,
    FEE,
    GWEI,
    PRICE_E8,
    STOP,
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
    async with in_background(flood):
        await run_member(venue.setting, venue, PRICED_AFTER_S + 60, venue.snapshot, size=1)
    sent_at = {request.data[4:36]: at for at, request in reversed(venue.sent)}
    return max(sent_at.get(account_id(number), 1e9) for number in owners) - began - PRICED_AFTER_S


@pytest.mark.slow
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
    async with in_background(flood):
        seconds = PRICED_AFTER_S + 3 * POLL_S
        sent = await run_member(venue.setting, venue, seconds, venue.snapshot, size=1)
    assert {request.data[4:36] for request in sent} == {account_id(1)}


def new_venue(**fields):
    return Venue(version=7, order_delay_s=QUOTE_S, **fields)


def close(venue, number, dollars, fee=FEE):
    venue.close(number, dollars)
    venue.emit(
        (perps.DUE_TOPIC, account_id(number)), 1, terms_of(-dollars, venue.time, closes=True)
    )
    venue.fees_of[account_id(number)] = [fee]


async def test_an_order_is_not_simulated_while_it_can_get_a_quote(autojump_clock, nursery):
    venue = new_venue()
    close(venue, 0, 1_000)
    close(venue, 1, 100_000)
    nursery.start_soon(pass_time, venue, 200)
    assert (await venue.run(QUOTE_S - 3), venue.simulations, venue.pending) == ([], 0, [])
    assert set(await venue.run(6)) == {(0, 20), (1, 150)}


async def test_a_renewed_order_at_a_silent_feed_is_filled_after_its_new_delay(
    autojump_clock, nursery
):
    venue = new_venue()
    close(venue, 0, 1_000)
    venue.fees_of = {}

    async def renew():
        await pass_time(venue, 200)
        venue.emit((perps.DUE_TOPIC, account_id(0)), 1, terms_of(-1_000, venue.time, closes=True))
        await pass_time(venue, QUOTE_S)
        venue.fees_of = {account_id(0): [FEE]}
        await pass_time(venue, 10)

    nursery.start_soon(renew)
    assert set(await venue.run(200 + QUOTE_S + 8)) == {(0, 20)}


async def test_an_unpaid_order_has_the_cap_of_the_trigger_behind_it(autojump_clock):
    venue = new_venue(base_fee=GWEI)
    venue.hold(0, 10_000)
    for number in range(2):
        close(venue, number, 1, fee=0)
    words = 2, venue.prices[0].market, -10 * venue.unit, 1, TRIGGER_LIMIT
    venue.emit((perps.ORDERED_TOPIC, account_id(0)), *words)
    venue.time += QUOTE_S + 1
    assert await venue.run() == [(0, pytest.approx(50, abs=0.02))]
    venue.base_fee = GWEI // 100
    assert (1, 0.05) in await venue.run(9)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("version", "use", "hurried_s"),
    [
        (7, "", 0),
        (7, "far trigger", 0),
        (7, "near trigger", 1_010),
        (7, "order", IN_USE_S),
        (7, "credit", IN_USE_S),
        (6, "credit", 0),
    ],
)
async def test_a_chain_is_sampled_more_often_only_while_its_venue_is_in_use(
    autojump_clock, nursery, monkeypatch, version, use, hurried_s
):
    venue, began, untils = Venue(version=version), trio.current_time(), []
    monkeypatch.setattr(StubWatcher, "hurry", lambda _, until: untils.append(until - began))
    if use == "order":
        close(venue, 0, 1_000)
    elif use == "credit":
        venue.emit((perps.CREDIT_REQUESTED_TOPIC, account_id(0)), 1, 1)
    elif use:
        percent = 99 if use == "near trigger" else 98
        venue.hold(0, 1_000, replace(STOP, price_e8=PRICE_E8 * percent // 100))
    nursery.start_soon(pass_time, venue, 1_000)
    await venue.run(1_000)
    assert max(untils, default=0) == pytest.approx(hurried_s, abs=2)


@pytest.mark.parametrize(("closes", "is_searched"), [(False, False), (True, True)])
def test_a_pending_opening_explains_its_reserved_credit(closes, is_searched):
    venue, account = new_venue(), account_id(0)
    venue.emit((perps.PROMISED_TOPIC, account), 500)
    venue.emit((perps.DUE_TOPIC, account), 1, terms_of(100, venue.time, closes=closes))
    table = EMPTY_TABLE.apply([IndexedLog(one.address, one.topics, one.data) for one in venue.logs])
    network = venue.setting.network
    assert bool(unexplained_reserves(network, network.chains[0], table)) is is_searched
