"""Exact free bonds, in wei."""

from dataclasses import replace

import pytest

from keeper.snapshot.competition.bond import FreeBonds, free_bonds_of
from keeper.snapshot.competition.decisions import penalty_decision
from keeper.snapshot.competition.state import Charge
from keeper.snapshot.decisions import Decision
from tests.support.models.auction_cases import (
    NOW,
    RUNNER_UP,
    WINNER,
    award_of,
    task_of,
    view_of,
    with_bond,
)
from tests.support.models.clearing import A


def charge(amount):
    return Charge(bytes(32), WINNER, amount, RUNNER_UP)


@pytest.mark.parametrize(
    ("locks", "orders", "due", "sealed", "free"),
    [
        ((), 0, (), (), 100),
        ((7, 5), 0, (), (), 88),
        ((), 9, (), (), 91),
        ((), 0, (7, 5), (), 88),
        ((), 0, (), (7, 5), 88),
        ((30,), 22, (26,), (21,), 1),
        ((30,), 22, (26,), (22,), 0),
        ((), 0, (), (150,), 0),
    ],
)
def test_locks_and_unpaid_penalties_reduce_the_free_bond(locks, orders, due, sealed, free):
    context = with_bond(with_bond(view_of(), WINNER, 100), RUNNER_UP, 60)
    others = [Decision(kind, A, b"", b"", b"", ()) for kind in ("Award", "Transfer")]
    penalties = [penalty_decision(context, charge(amount), 0, NOW) for amount in sealed]
    context = replace(context, outstanding=(*others, *penalties))
    awards = [award_of(task_of(1), lock=lock) for lock in locks]
    bonds = free_bonds_of(context, awards, map(charge, due), {WINNER: orders} if orders else {})
    assert bonds == FreeBonds({WINNER: free, RUNNER_UP: 60}, largest=100)
    assert (WINNER in bonds.eligible()) == (free > 0)


def test_no_bond_is_free_without_the_hubs_records():
    assert free_bonds_of(view_of(tables={}), [], [], {}) == FreeBonds({})


def test_the_whole_free_bond_can_be_locked_but_no_more():
    bonds = FreeBonds({WINNER: 10})
    bonds.lock(WINNER, 7)
    bonds.lock(WINNER, 3)
    with pytest.raises(AssertionError, match="locks exceed the bond"):
        bonds.lock(WINNER, 1)
