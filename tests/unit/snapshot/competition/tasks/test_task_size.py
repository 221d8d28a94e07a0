"""Exact limits of a task: the bonds and its age. auction_cases.py has the numbers."""

import pytest

from keeper.margin.breaker import BreakerLevel, RestrictedAction
from keeper.margin.cover import PoolCover
from keeper.snapshot.competition.bond import FreeBonds
from keeper.snapshot.competition.state import AwardState, BrokenHedge
from keeper.snapshot.competition.tasks import task_size
from keeper.snapshot.competition.tasks.task_size import TaskSizer
from keeper.snapshot.competition.turns import HeldAwards
from keeper.snapshot.decisions import Decision
from tests.support.models.auction_cases import (
    ACCOUNTS,
    FIRST_NETWORK,
    MEMBERS,
    NOW,
    OWNER,
    PARAMETERS,
    VIEW,
    C,
    award_of,
    cash,
    changed,
    perp,
    price,
    reported,
    task_of,
    usd,
    view_of,
)
from tests.support.models.clearing import BTC, ETH, A, B

RATE_KEY = OWNER, PARAMETERS.margin.market_of[ETH].underlying


def tasks(context, bonds=(), **fields):
    """`bonds` are in wei, and `fields` those of the previous state."""
    before = AwardState(**fields)
    free = FreeBonds(dict(zip(MEMBERS, bonds, strict=False)), max(bonds, default=0))
    held = HeldAwards(context, before.awards)
    return TaskSizer(context, before).tasks(before.awards, before.hedges, free, held)


@pytest.mark.parametrize(
    ("wei", "share", "value"),
    [
        (usd(30) - 1, 2_000, 10**6),  # no keeper can lock the minimum of $10
        (usd(30), 2_000, 5_000),
        (usd(60) + 2, 3_000, 6_666.666666),
        (usd(30), 0, 10**6),
    ],
)
def test_a_task_is_no_larger_than_the_largest_bond_covers(wei, share, value):
    context = view_of(perp(10**6), parameters=changed("competition", lock_value_ppm=share))
    assert tasks(context, [wei])[0].value == usd(value)


@pytest.mark.parametrize(
    ("age", "bonds", "value"),
    [
        (7, (1_280, 1), 640_000),
        (8, (1_280, 1), 320_000),
        (24, (1_280, 1), 80_000),
        (63, (1_280, 1), 5_000),
        (64, (1_280, 1), 640_000),
        (72, (1_280, 1), 320_000),
        (63, (1_280, 100, 0), 50_000),  # every free bond covers this
        (32, (10**6, 1), 625_000),  # a sixteenth of $10 million
        (8, (), 10**6),
    ],
)
def test_the_limit_of_a_task_without_an_award_halves_every_eight_views(age, bonds, value):
    wei = [3 * usd(bond) for bond in bonds]
    assert tasks(view_of(perp(10**6)), wei, tasks=(task_of(1, age=age),))[0].value == usd(value)


@pytest.mark.parametrize(("age", "bonus"), [(7, 20), (24, 40), (55, 320), (56, 640), (99, 640)])
def test_an_accounts_oldest_task_doubles_the_five_dollars_for_gas(age, bonus):
    before = task_of(1, B, BTC, age=age), task_of(1)
    assert tasks(view_of(perp(100_000)), tasks=before)[0].bonus == usd(bonus)


@pytest.mark.parametrize(("before", "after"), [(6, 6), (8, 7)])
def test_a_tasks_reserve_never_rises(before, after):
    old = task_of(1, reserve=usd(before))
    (task,) = tasks(view_of(cash(9_600), perp(100_000)), tasks=(old,))
    assert (task.view, task.reserve) == (old.view, usd(after))


@pytest.mark.parametrize(("busy", "age"), [(0, 4), (1, 4), (2, 3)])
def test_a_task_ages_unless_more_than_f_members_are_at_their_limit(busy, age):
    context = view_of(perp(900), parameters=changed("competition", open_awards=1))
    awards = tuple(award_of(task_of(1, A), ranks=(member,)) for member in MEMBERS[:busy])
    assert tasks(context, tasks=(task_of(1, age=3),), awards=awards)[0].age == age


@pytest.mark.parametrize(("was_awaited", "view", "age"), [(True, VIEW - 10, 3), (False, VIEW, 0)])
def test_a_waiting_task_does_not_age_and_restarts_for_a_new_first_side(was_awaited, view, age):
    first = award_of(task_of(900, pool=B))
    old = task_of(900, A, pool=B, age=3, awaits=(first.task.id,) * was_awaited)
    context, hedge = view_of(cash(900), perp(900), perp(-900, A)), BrokenHedge(B, usd(900), NOW + 1)
    (task,) = tasks(context, tasks=(old,), awards=(first,), hedges={(OWNER, ETH): hedge})
    assert (task.view, task.age) == (view, age)


def test_deleveraging_replaces_a_liquidation_and_takes_its_place(monkeypatch):
    monkeypatch.setattr(task_size, "MAX_TASKS", 4)
    others = {account: [perp(500, A)] for account in ACCOUNTS[1:6]}
    made = tasks(view_of(perp(900), others=others, covers={B: PoolCover(0, usd(90))}))
    assert [(task.target.chain, task.pool) for task in made] == [(B, B), *[(A, 0)] * 3]


SLOW = {B: {(ETH, RestrictedAction.LIQUIDATE): BreakerLevel.SLOW}}


@pytest.mark.parametrize(
    ("fields", "before", "after"),
    [
        ({}, 0, 1),
        ({}, 1, 2),
        ({}, 2, 3),
        ({}, 3, None),
        ({"faults": 3}, 4, 5),
        ({"faults": 3}, 5, None),
    ],
)
def test_a_task_outlasts_f_plus_two_stale_views(fields, before, after):
    state = AwardState(
        tasks=(task_of(1), task_of(1, B, BTC)), stale_views={ETH: before} if before else {}
    )
    sizer = TaskSizer(view_of(prices=[price(stale=True)], **fields), state)
    assert sizer.stale_views() == ({ETH: after} if after else {})


HEDGE = perp(0.000001), perp(-0.000001, A)


@pytest.mark.parametrize(
    ("legs", "before", "awarded", "fields", "after"),
    [
        (HEDGE, None, [task_of(1)], {}, 10_000),
        (HEDGE, 3_000, [task_of(1)], {}, 3_000),
        (HEDGE, 20_000, [task_of(1)], {}, 10_000),
        (HEDGE, None, [task_of(1, pool=B)], {}, None),
        (HEDGE, None, [task_of(1)], {"network": FIRST_NETWORK}, None),
        ([perp(900), perp(0, A)], None, [task_of(1)], {}, None),
        ([cash(1), perp(-900), perp(0, A)], None, [task_of(1)], {}, None),
        ([cash(89), perp(900)], 3_000, [], {}, 3_000),
        ([cash(90), perp(900)], 3_000, [], {}, None),
        ([cash(90), perp(900)], 3_000, [task_of(1)], {}, 3_000),
        ([cash(1), perp(0, gain=-5)], 3_000, [], {}, None),
        ([], 3_000, [task_of(1)], {}, None),
    ],
)
def test_a_hedged_account_keeps_its_lowest_rate_until_it_recovers(
    legs, before, awarded, fields, after
):
    sizer = TaskSizer(
        view_of(*legs, **fields), AwardState(rates={RATE_KEY: before} if before else {})
    )
    assert sizer.awarded_rates(list(map(award_of, awarded))).get(RATE_KEY) == after


def test_the_rates_of_the_largest_accounts_are_kept(monkeypatch):
    monkeypatch.setattr(task_size, "MAX_RATES", 1)
    larger = ACCOUNTS[1], RATE_KEY[1]
    context = view_of(perp(500), others={ACCOUNTS[1]: [perp(900)]})
    sizer = TaskSizer(context, AwardState(rates={RATE_KEY: 3_000, larger: 4_000}))
    assert sizer.awarded_rates([]) == {larger: 4_000}


@pytest.mark.parametrize(
    ("size", "fields", "other_legs", "is_judged"),
    [
        (600, {}, [], False),
        (600, {}, [perp(0, A)], False),
        (601, {}, [], True),
        (600, {"start": NOW}, [], True),
        (600, {"start": NOW - 1}, [], True),
        (600, {"void_until": NOW}, [], True),
        (600, {}, [perp(1, A)], True),
        (600, {}, [perp(1, C)], True),
    ],
)
def test_a_report_is_skipped_if_it_only_shows_an_open_award_as_executed(
    size, fields, other_legs, is_judged
):
    award = award_of(task_of(300, seen_size=usd(900)), **{"start": NOW + 1, **fields})
    context = view_of(cash(80), perp(900), *other_legs, unfinalized=reported(perp(size)))
    judged = TaskSizer(context, AwardState(awards=(award,))).judged
    assert judged.margins[OWNER].healthy == is_judged


@pytest.mark.parametrize(("in_flight", "count"), [(2_439, 1), (2_440, 0)])
def test_a_chain_with_a_full_queue_of_awards_has_no_tasks(in_flight, count):
    """The queue holds 20 awards a second for 122 s."""
    outstanding = (Decision("Award", B, b"", b"", b"", ()),) * in_flight
    assert len(tasks(view_of(perp(900), outstanding=outstanding))) == count
