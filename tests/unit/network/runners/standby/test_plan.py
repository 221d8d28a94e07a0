"""The choice of the due orders that a keeper fills or requests."""

from dataclasses import replace

import pytest

from keeper.common.timing.round_robin import TURN_S
from keeper.network.runners.standby.plan import HEAD_START_S, DueOrder, plan
from keeper.transactions.lifecycle import MAX_IN_FLIGHT

TOKEN, NOW = b"usdc", 1_000
MINE = DueOrder(b"mine", TOKEN, 1_000, minimum=100, deadline=NOW + 20, is_mine=True, has_duty=True)
OTHER = DueOrder(b"other", TOKEN, 1_000, 100, age_s=HEAD_START_S, has_duty=True, break_even=300)


def chosen(*due, held=0, required=0):
    return plan(due, {TOKEN: held}, {TOKEN: required}, NOW)


def test_duties_that_can_be_filled_completely_go_before_a_partial_fill():
    large = replace(MINE, order=b"large", amount=5_000, deadline=NOW + 5)
    assert list(chosen(large, MINE, held=3_000).items()) == [(b"mine", 1_000), (b"large", 2_000)]


def test_a_running_window_goes_before_a_missed_one_and_before_a_loan_without_a_request():
    missed = replace(MINE, order=b"missed", deadline=NOW - 1)
    unrequested = replace(MINE, order=b"falling", deadline=None)
    assert chosen(missed, unrequested, MINE, held=1_000) == {b"mine": 1_000}


@pytest.mark.parametrize(("held", "taken"), [(99, 0), (100, 100), (950, 900), (1_000, 1_000)])
def test_a_partial_fill_keeps_the_contracts_minimum_on_both_sides(held, taken):
    assert MINE.fillable(held) == taken
    assert bool(chosen(MINE, held=held)) == bool(taken)


@pytest.mark.parametrize(
    ("changes", "held", "expected"),
    [
        ({}, 7_000, 1_100),
        ({}, 5_500, 500),
        ({}, 5_299, None),
        ({"break_even": None}, 7_000, None),
        ({"age_s": HEAD_START_S - 1}, 7_000, None),
        ({"age_s": 0, "has_duty": False}, 7_000, 1_100),
        ({"turn": 0}, 5_000, 0),
        ({"turn": 1}, 5_000, None),
        ({"turn": 1, "age_s": HEAD_START_S + TURN_S}, 5_000, 0),
        ({"turn": 0, "deadline": NOW + 20}, 5_000, None),
        ({"turn": 0, "has_duty": False}, 5_000, None),
    ],
)
def test_another_order_gets_only_spare_inventory_or_else_a_members_request(changes, held, expected):
    assert chosen(replace(OTHER, **changes), held=held, required=5_000).get(b"other") == expected


def test_members_wait_longer_with_requests_while_many_orders_are_due():
    due = [replace(OTHER, order=bytes([at]), turn=0) for at in range(MAX_IN_FLIGHT)]
    assert not chosen(*due)
    assert len(chosen(*(replace(one, age_s=HEAD_START_S + TURN_S) for one in due))) == len(due)
