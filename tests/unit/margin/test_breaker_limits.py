"""The exact limits and durations of the breakers, and the chains that each restricts."""

from dataclasses import replace

import pytest

from keeper.margin import readings
from keeper.margin.breaker import (
    GLOBAL_SCOPE,
    BreakerLevel,
    RestrictedAction,
    feed_of,
    feed_scope,
    levels_on_chain,
    next_board,
    scope_text,
)
from tests.support.models.round_margins import (
    DEVNET,
    ETH,
    USDC,
    A,
    B,
    C,
)

LIMITS = replace(DEVNET.breakers, bad_debt_begin=100, insurance_ppm=500_000, outflow_begin=100)
STALE_PRICE = readings.OracleReading(ETH, 1, 121, 1)


def board_after(*observed, board=(), now=1_007):
    return next_board(board, observed, now, LIMITS)


@pytest.mark.parametrize(
    ("owed", "insurance", "trips"),
    [(99, 0, 0), (100, 0, 1), (150, 301, 0), (150, 300, 0), (151, 301, 1)],
)
def test_bad_debt_trips_from_its_minimum_on_and_above_half_of_insurance(owed, insurance, trips):
    assert len(board_after(readings.Shortfall(A, 0, owed, insurance))) == trips
    assert len(board_after(readings.CascadeReading(0, owed, insurance))) == trips


@pytest.mark.parametrize(
    ("before", "left", "trips"),
    [(99, 0, 0), (100, 69, 1), (100, 70, 0), (101, 70, 1), (101, 71, 0)],
)
def test_an_outflow_trips_if_less_than_70_percent_is_left(before, left, trips):
    assert len(board_after(readings.OutflowReading(USDC, before, left, 2_000))) == trips


@pytest.mark.parametrize(
    ("causes", "later", "end"),
    [
        ([STALE_PRICE], [replace(STALE_PRICE, age_s=0)], 1_017),
        (
            [readings.FeedReading(A, ETH, True, "wrong")],
            [readings.FeedReading(A, ETH, True, "")],
            1_017,
        ),
        ([readings.OutflowReading(USDC, 100, 0, 2_000)], [], 2_000),
        (
            [readings.ScopePaused(ETH), readings.ScopeUnpaused(ETH)],
            [readings.ScopeUnpaused(ETH)],
            1_307,
        ),
    ],
)
def test_a_trip_ends_exactly_when_its_time_has_passed(causes, later, end):
    board = board_after(*causes)
    assert [len(board_after(*later, board=board, now=now)) for now in (end - 1, end, end + 1)] == [
        1,
        0,
        0,
    ]


@pytest.mark.parametrize(
    ("chain_time", "until", "owed"), [(99, 150, 500), (100, 150, 500), (101, 151, 700)]
)
def test_only_a_later_shortfall_extends_the_gate(chain_time, until, owed):
    (trip,) = board_after(
        readings.Shortfall(A, 100, 500, 0), readings.Shortfall(A, chain_time, 700, 0)
    )
    assert trip.until == until
    assert f"owe {owed} " in trip.why
    assert board_after(readings.ClockReading(A, until + 1), board=(trip,)) == ()


@pytest.mark.parametrize(
    ("first_price", "second_price", "since"), [(1, 1, 1_007), (1, 0, 1_009), (0, 1, 1_009)]
)
def test_a_trip_starts_again_if_its_levels_change(first_price, second_price, since):
    board = board_after(replace(STALE_PRICE, price=first_price))
    (trip,) = board_after(replace(STALE_PRICE, price=second_price), board=board, now=1_009)
    assert trip.since == since


@pytest.mark.parametrize(
    ("reading", "ending"),
    [
        (readings.AgeReading(A, 599), "is 599 s old, above 60 s"),
        (readings.AgeReading(A, 600), "is 600 s old, above 60 s"),
        (readings.OracleReading(ETH, -1, 0, 1), "ETH-USD has no positive price"),
        (readings.CascadeReading(1_239_999, 0, 0), "is 123.99 %, above 100.00 %"),
        (
            readings.ExposureReading((1, 0, 2, 0)),
            "66.66 % of all collateral is behind bonded bridges, above 30.00 %",
        ),
    ],
)
def test_a_trip_states_its_figures(reading, ending):
    assert board_after(reading)[0].why.endswith(ending)


@pytest.mark.parametrize(
    ("causes", "scope", "levels"),
    [
        ([readings.AgeReading(B, 61)], GLOBAL_SCOPE, (2, 2, 2, 0, 0, 0)),
        ([readings.FinalityBroken(B, ""), readings.AgeReading(B, 61)], GLOBAL_SCOPE, (3,) * 6),
        ([readings.FinalityBroken(A, ""), STALE_PRICE], ETH, (2, 2, 2)),
        ([replace(STALE_PRICE, price=0)], ETH, (2, 2, 2, 0, 2, 0)),
        ([readings.ExposureReading((0, 0, 0, 1))], GLOBAL_SCOPE, (2, 2)),
        ([readings.ExposureReading((0, 0, 1, 0))], GLOBAL_SCOPE, ()),
        ([readings.CascadeReading(0, 100, 0)], GLOBAL_SCOPE, (1, 1)),
        ([readings.FeedReading(chain, ETH, True, "wrong") for chain in (A, B)], ETH, (2, 2)),
        ([readings.FeedReading(chain, ETH, True, "wrong") for chain in (A, C)], ETH, ()),
        ([readings.FeedReading(B, ETH, False, "wrong")], ETH, ()),  # no venue trades at it
    ],
)
def test_a_chain_enforces_the_strictest_of_the_trips_that_concern_it(causes, scope, levels):
    """Levels and actions have the numbers of `Breaker.vy`."""
    by_action = {
        (scope, RestrictedAction(action)): BreakerLevel(level)
        for action, level in enumerate(levels)
    }
    assert levels_on_chain(board_after(*causes), B, bridge_class=3) == {
        key: level for key, level in by_action.items() if level
    }


def test_a_feeds_market_may_contain_a_colon():
    assert feed_of(feed_scope(A, b"x:ETH")) == (A, b"x:ETH")


@pytest.mark.parametrize(
    ("scope", "text"), [(bytes(32), "everywhere"), (ETH, "ETH-USD"), (b"\xff" * 32, "ff" * 32)]
)
def test_every_scope_has_a_text(scope, text):
    assert scope_text(scope) == text
