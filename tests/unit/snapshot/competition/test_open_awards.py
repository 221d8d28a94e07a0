"""Exact ends of an award with a price of $30 and a lock of $50: voids, excuses and charges."""

from dataclasses import replace

import pytest

from keeper.snapshot import block_rate
from keeper.snapshot.competition.missed_turns import MissedTurns
from keeper.snapshot.competition.open_awards import OpenAwards
from keeper.snapshot.competition.penalties import Penalties
from keeper.snapshot.competition.state import AwardState
from keeper.snapshot.decisions import Decision
from keeper.snapshot.reports.answers import with_answers
from tests.support.models.auction_cases import (
    ACCOUNTS,
    FIRST_NETWORK,
    NOW,
    WINNER,
    C,
    award_of,
    cash,
    perp,
    reported,
    task_of,
    usd,
    view_of,
    with_event,
    with_execution,
)
from tests.support.models.clearing import A, B

TASK, NOBODY = task_of(5_000, seen_size=usd(9_000)), bytes(20)
UNHEALTHY, HEALTHY = (cash(899), perp(9_000)), (cash(900), perp(9_000))


def follow(context, *awards, missed=()):
    """Return the awards that stay open, the voids and the penalties."""
    penalties = Penalties(context, AwardState(missed=missed))
    step = OpenAwards(context, penalties, with_answers(context).book)
    return step.follow(awards), step.voids, penalties


def charges(context, award, missed=()):
    """Return the winner's charges as (dollars, beneficiary)."""
    due = follow(context, award, missed=missed)[2].due
    assert all(charge.keeper == WINNER for charge in due)
    return [(charge.amount / usd(3), charge.beneficiary) for charge in due]


@pytest.mark.parametrize(
    ("legs", "age", "fields", "is_charged"),
    [
        (UNHEALTHY, 74, {}, False),
        (UNHEALTHY, 75, {}, True),
        (HEALTHY, 75, {}, False),
        (UNHEALTHY, 75, {"liable": False}, False),
        (UNHEALTHY, 75, {"void_until": 1}, False),
    ],
)
def test_an_award_that_expires_while_executable_costs_its_lock(legs, age, fields, is_charged):
    assert (
        charges(view_of(*legs), award_of(TASK, NOW - age, **fields)) == [(50, NOBODY)] * is_charged
    )


@pytest.mark.parametrize(
    ("fields", "left", "is_charged"),
    [
        ({}, 0.0001, True),  # a bonus of 1 µUSD
        ({}, 0.000099, False),
        ({"network": FIRST_NETWORK}, 1_200, True),  # 2.5 % pays the price
        ({"network": FIRST_NETWORK}, 1_199.999999, False),
    ],
)
def test_an_expiry_is_excused_if_too_little_was_left_to_close(fields, left, is_charged):
    context = view_of(perp(4_000 + left), perp(700, A), perp(700, C), **fields)
    assert charges(context, award_of(TASK, NOW - 75)) == [(50, NOBODY)] * is_charged


@pytest.mark.parametrize(
    ("bonus", "paid", "liable", "charged"),
    [
        (40, 0, True, [(50, NOBODY)]),
        (40, 0, False, []),
        (40, 50, True, [(30, NOBODY)]),  # the price is due again within an incident
        (20, 50, True, [(20, NOBODY)]),
    ],
)
def test_a_winner_pays_if_the_next_rank_executes(bonus, paid, liable, charged):
    award = award_of(TASK, liable=liable)
    context = with_execution(view_of(), award, rank=1, bonus=usd(bonus))
    assert charges(context, award, (MissedTurns(WINNER, 1, NOW, 3 * usd(paid)),)) == charged


@pytest.mark.parametrize(
    ("chain", "is_slashed", "count"), [(A, True, 0), (A, False, 1), (B, False, 1)]
)
def test_a_miss_that_the_hub_has_slashed_is_only_counted(chain, is_slashed, count):
    award = award_of(task_of(5_000, chain))
    context = with_execution(view_of(), award, rank=1, bonus=usd(50))
    if is_slashed:
        event = "Bonds.Slashed(address,bytes32,uint256,address)"
        context = with_event(context, A, event, [WINNER, award.task.id], 1, 0)
    _, _, penalties = follow(context, award)
    assert (len(penalties.due), penalties.missed[WINNER].count) == (count, 1)


@pytest.mark.parametrize(
    ("legs", "age", "fields", "liable", "lock"),
    [
        (UNHEALTHY, 0, {}, True, 50),
        (HEALTHY, 0, {}, False, 0),
        (HEALTHY, 10, {}, False, 0),
        (HEALTHY, 11, {}, True, 50),
        ((), 11, {}, False, 0),
        (UNHEALTHY, 0, {"cut": NOW - 60}, True, 50),
        (UNHEALTHY, 0, {"cut": NOW - 61}, False, 0),
    ],
)
def test_a_recovery_in_its_turn_or_a_stale_chain_excuses_a_winner(legs, age, fields, liable, lock):
    (after,), _, _ = follow(view_of(*legs, **fields), award_of(TASK, NOW - age))
    assert (after.liable, after.lock) == (liable, 3 * usd(lock))


@pytest.mark.parametrize(
    ("age", "fields", "liable"),
    [
        (-1, {}, True),
        (0, {}, False),
        (5, {}, False),
        (5, {"network": FIRST_NETWORK}, True),
    ],
)
def test_a_chain_that_stalls_in_its_turn_excuses_a_winner(age, fields, liable):
    rates = block_rate.advance({}, view_of(cut=NOW - 100).cut)
    previous = {B: replace(view_of(cut=NOW - 1).cut[B], timestamp=NOW - 20)}
    context = view_of(*UNHEALTHY, block_rates=rates, previous_cut=previous, **fields)
    assert follow(context, award_of(TASK, NOW - age))[0][0].liable is liable


@pytest.mark.parametrize(
    ("legs", "pool", "void_until", "is_voided"),
    [
        (HEALTHY, 0, 0, True),
        (HEALTHY, 0, NOW, False),
        (HEALTHY, 0, NOW + 1, False),
        (UNHEALTHY, 0, NOW - 1, True),  # the earlier void has expired
        (UNHEALTHY, 0, 0, False),
        (HEALTHY, B, 0, False),
        ((), B, 0, True),
    ],
)
def test_an_award_that_is_no_longer_needed_has_one_void_at_a_time(
    legs, pool, void_until, is_voided
):
    award = award_of(replace(TASK, pool=pool), void_until=void_until)
    _, voids, _ = follow(view_of(*legs), award)
    assert [void.expiry for void in voids] == [award.last] * is_voided


@pytest.mark.parametrize(
    ("newest", "age", "pool", "voids"),
    [
        (8_991, 0, 0, 0),
        (8_990, 0, 0, 1),
        (4_001, 74, 0, 1),
        (4_001, 75, 0, 0),
        (4_000, 0, 0, 0),
        (8_990, 0, B, 0),
    ],
)
def test_a_reported_recovery_voids_an_award_that_can_still_close_something(
    newest, age, pool, voids
):
    context = view_of(*UNHEALTHY, cut=NOW - 5, unfinalized=reported(perp(newest)))
    assert len(follow(context, award_of(replace(TASK, pool=pool), NOW - age))[1]) == voids


@pytest.mark.parametrize(
    ("age", "in_flight", "voided"),
    [
        (0, 0, range(6, 30)),
        (74, 0, range(6, 30)),
        (75, 0, range(18, 30)),
        (75, 2_435, range(25, 30)),  # the queue holds 20 a second for 122 s
    ],
)
def test_expired_awards_get_half_of_the_places_for_voids(age, in_flight, voided):
    awards = [award_of(task_of(1, account=account), NOW - age) for account in ACCOUNTS[:30]]
    outstanding = (Decision("Attestation", B, b"", b"", b"", ()),) * in_flight
    after, _, _ = follow(view_of(cut=NOW - 5, outstanding=outstanding), *awards)
    assert [award.task for award in after] == [award.task for award in awards]
    assert [index for index, award in enumerate(after) if award.void_until] == list(voided)


@pytest.mark.parametrize("missing", ["tables", "cut"])
def test_awards_stay_unchanged_while_their_chain_is_not_in_the_view(missing):
    context, awards = view_of(), [award_of(TASK, NOW - 99), award_of(task_of(1, C))]
    context = replace(context, **{missing: {A: getattr(context, missing)[A]}})
    assert follow(context, *awards)[:2] == (awards, [])


def test_a_keeper_without_a_rank_gets_no_part_of_the_winners_penalty():
    context = with_execution(view_of(), award_of(TASK), rank=1)
    assert charges(context, award_of(TASK, ranks=(WINNER,))) == [(50, NOBODY)]
