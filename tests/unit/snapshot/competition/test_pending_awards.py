"""When an open award stops counting as executed, so that its position gets another task."""

from dataclasses import replace

import pytest

from keeper.snapshot.competition.pending_awards import pending_tasks
from keeper.snapshot.reports.facts import Fact, FactKind, Unfinalized
from tests.support.models.auction_cases import (
    NOW,
    OWNER,
    C,
    award_of,
    cash,
    perp,
    reported,
    task_of,
    usd,
    view_of,
)
from tests.support.models.clearing import A, B

TASK = task_of(300, seen_size=usd(-900))


def is_pending(context, award):
    return TASK.target.position in pending_tasks(context, context.book, [award])


@pytest.mark.parametrize(
    ("task", "age", "equity", "pending"),
    [
        (TASK, 15, 59, False),
        (TASK, 14, 59, True),  # the last turn has not ended
        (TASK, 0, 59, True),
        (TASK, 15, 60, True),  # an unreported execution would have been enough
        (TASK, 15, 90, True),
        (replace(TASK, pool=B), 15, 59, True),
        (replace(TASK, seen_size=0), 15, 59, True),
    ],
)
def test_a_voided_award_is_repeated_after_its_last_turn(task, age, equity, pending):
    context = view_of(cash(equity), perp(-900))
    assert is_pending(context, award_of(task, NOW - age, void_until=NOW)) is pending


@pytest.mark.parametrize(
    ("final", "newest", "pending"),
    [(900, None, True), (900, 600, True), (900, 601, False), (901, 600, False), (899, 600, True)],
)
def test_an_award_is_repeated_if_a_report_shows_that_it_falls_short(final, newest, pending):
    fields = {"unfinalized": reported(perp(-newest))} if newest else {}
    context = view_of(perp(-final), perp(5_000, A), perp(5_000, C), **fields)
    assert is_pending(context, award_of(TASK, NOW - 15)) is pending


@pytest.mark.parametrize(("current", "pending"), [({A, B}, False), ({A}, True)])
def test_a_reported_deposit_repeats_an_award_only_if_members_can_read_its_venue(current, pending):
    deposit = {(FactKind.DEPOSITS, A, OWNER, b"vault", b"token"): Fact(1)}
    reports = Unfinalized(deposit, current=frozenset(current))
    context = view_of(cash(60), perp(-900), unfinalized=reports)
    assert is_pending(context, award_of(TASK, NOW - 15, void_until=NOW)) is pending
