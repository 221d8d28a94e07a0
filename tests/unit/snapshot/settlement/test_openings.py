"""Exact cases of the openings that a pool of 10,000 dollars backs. Each ETH risks 1,000."""

from dataclasses import replace

import pytest

from keeper.contracts.records.perps import CREDIT_SET_TOPIC, PROMISED_TOPIC
from keeper.snapshot.flow_state import FlowOpening
from keeper.snapshot.settlement import openings
from keeper.snapshot.settlement.openings import Openings
from tests.support.models.clearing import (
    E8,
    ETH,
    HOUSE,
    UNIT,
    USD,
    A,
    B,
    trader,
)
from tests.support.models.logged_context import (
    BONDED,
    NOW,
    balance,
    context,
    log,
    opening,
    payment,
    position,
    priced,
)
from tests.support.models.orders import CURRENT, USER

POOL = BONDED, balance(HOUSE, 10_000 * USD, B)


def held(dollars, chain=B, committed=False):
    return FlowOpening(chain, trader(0), b"earlier", ETH, True, dollars * USD, committed)


def promised(chain=B):
    return log(chain, "Perps", (PROMISED_TOPIC, trader(0)), 1)


@pytest.mark.parametrize(("size", "risk"), [(7, 71), (-7, 71), (100, 1_001), (200, 2_001)])
def test_the_risk_is_half_of_the_value_rounded_up(size, risk):
    book = Openings(context(*POOL, prices=priced(2_001 * E8)), (), ())
    expected = FlowOpening(B, CURRENT.account(USER), b"flow", ETH, size > 0, risk, False)
    assert book.hold(b"flow", [payment(A, USER), opening(USER, size)]) == [expected]


@pytest.mark.parametrize(
    ("before", "largest"),
    [(held(3_000), 4 * UNIT), (held(3_000, A), 7 * UNIT), (held(3_000), -9 * UNIT)],
)
def test_each_side_may_risk_nine_tenths_of_the_pool(before, largest):
    book = Openings(context(*POOL, position(trader(1), 2 * UNIT)), [before], [before.flow])
    leg = opening(USER, largest)
    assert book.hold(b"flow", [replace(leg, amount=leg.amount + 1)]) is None
    assert book.rows() == (before,)
    assert book.hold(b"flow", [leg])


@pytest.mark.parametrize(("places", "fits"), [(1, False), (2, True), (3, True)])
def test_a_second_opening_needs_a_second_place(monkeypatch, places, fits):
    monkeypatch.setattr(openings, "MAX_OPENINGS", places)
    book = Openings(context(*POOL), [held(1)], [b"earlier"])
    assert bool(book.hold(b"flow", [opening(USER, 1)])) is fits


@pytest.mark.parametrize("excess", [0, 1])
@pytest.mark.parametrize(
    ("before", "dollars"),
    [
        (held(3_000), 9_000),
        (held(3_000, B, True), 6_000),
        (held(3_000, A, True), 9_000),
        (held(9_500, B, True), 0),
    ],
)
def test_the_pools_credit_must_leave_room_for_1000_and_the_committed_openings(
    before, dollars, excess
):
    credit = log(B, "Perps", (CREDIT_SET_TOPIC, HOUSE), dollars * USD + excess, 1, NOW)
    book = Openings(context(*POOL, credit, promised(before.chain)), [before], [before.flow])
    assert book.have_room([held(1_000)]) == (not excess)


@pytest.mark.parametrize(
    ("committed", "logs", "waiting", "released", "stays"),
    [
        (False, [], [b"earlier"], b"another", True),
        (False, [], [b"earlier"], b"later", True),
        (False, [], [b"earlier"], b"earlier", False),
        (False, [promised()], [], b"later", False),
        (True, [promised()], [], b"earlier", True),
        (True, [], [b"earlier"], b"later", False),
    ],
)
def test_an_opening_is_held_while_its_flow_waits_or_its_fill_does(
    committed, logs, waiting, released, stays
):
    book = Openings(context(*logs), [held(1, B, committed)], waiting)
    book.release(released)
    assert bool(book.rows()) is stays
