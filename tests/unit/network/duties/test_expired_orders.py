"""At a venue that takes quotes, members send `fill` only for an order that has missed its quote."""

from dataclasses import replace

import pytest
import trio

from keeper.chain.index.table import EMPTY_TABLE, IndexedLog
from keeper.contracts.quotes import QUOTE_S
from keeper.contracts.records import perps
from keeper.network.duties.due_calls.payouts import unexplained_reserves
from keeper.network.duties.head_logs import IN_USE_S
from tests.support.due_calls import StubWatcher
from tests.support.models.quotes import terms_of
from tests.unit.network.duties.test_order_floods import pass_time
from tests.unit.network.duties.test_trigger_duty import (
    FEE,
    GWEI,
    PRICE_E8,
    STOP,
    TRIGGER_LIMIT,
    Venue,
    account_id,
)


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
