"""Exact cases of a duty's period, premium and lock, and of how it ends."""

from dataclasses import replace

import pytest

from keeper.snapshot.competition import duties as duty_rules
from keeper.snapshot.competition.bids import PAYEE_PREFIX, Bid, make_vector
from keeper.snapshot.competition.bond import FreeBonds
from keeper.snapshot.competition.duties import DutyStep, bond_covers
from keeper.snapshot.competition.duty_state import (
    DutyAward,
    DutyOutcome,
    DutyTask,
    MissedDuty,
    Roster,
    StandbyState,
)
from keeper.snapshot.competition.rounds import RevealedBids
from tests.support.models.clearing import (
    USD,
    A,
    B,
    address,
)
from tests.support.models.logged_context import (
    DAY,
    HOUR,
    MEMBERS,
    NOW,
    VIEW,
    WEI,
    bond,
    context,
    cut_at,
    halted,
    padded,
    revealed,
    standby_claim,
    standby_lock,
    standby_progress,
)
from tests.support.models.orders import CURRENT, KEEPERS, USER, payee

KEEPER, RIVAL, _ = KEEPERS
START, END, LOCK, NOBODY = NOW - 1_000, NOW + 2_000, 100 * USD * WEI, bytes(20)
DUTY = DutyAward(
    padded(1),
    B,
    KEEPER,
    payee(KEEPER),
    START - 10,
    START,
    END,
    0,
    1_000,
    100 * USD,
    LOCK,
    1_000 * USD,
)
TASK = DutyTask(padded(1), B, NOW + 10, NOW + 10 + DAY, 2 * USD, 100 * USD, LOCK, 1_000 * USD, VIEW)
SERVED, MISSED, VOID = DutyOutcome
LATE = standby_progress(1, requested_at=NOW - 31, unfilled=1)
"""The request's window of 30 seconds ended a second ago."""


def judge(*logs, duties=(DUTY,), premiums=None, state=None, now=NOW, **view):
    """Judge the duties a second after the last view. Return the step and its charges."""
    view = {"previous_cut": cut_at({B: now - 1})} | view
    before = StandbyState(
        encoded_roster=Roster(duties, premiums or {}).encoded, last_view_s=now - 1
    )
    logs = standby_lock(1), bond(KEEPER, 10 * LOCK), bond(RIVAL, LOCK), *logs
    charges = []
    step = DutyStep(context(*logs, now=now, **view), replace(before, **state or {}), charges.append)
    step.judge()
    return step, [(charge.amount // WEI, charge.beneficiary) for charge in charges]


def outcomes(*logs, **options):
    return [result.outcome for result in judge(*logs, **options)[0].state.results]


def auction(*logs, bids=None, duties=(), premiums=None, misses=(), free=10 * LOCK, **view):
    """Auction orders 1 to 3, where they are locked. Every bond is worth 10,000 dollars."""
    bonds = [bond(keeper, 100 * LOCK) for keeper in (*MEMBERS, KEEPER, RIVAL)]
    inputs, free_bonds = context(*bonds, *logs, **view), FreeBonds(dict.fromkeys(KEEPERS, free))
    tasks = tuple(replace(TASK, order=padded(number)) for number in range(4))
    step = DutyStep(
        inputs,
        StandbyState(tasks, Roster(duties, premiums or {}).encoded, misses=misses),
        pytest.fail,
    )
    step.auction(revealed(inputs, map(padded, (1, 2, 3)), bids or {}), free_bonds, ())
    return step.state, free - free_bonds.free[KEEPER]


@pytest.mark.parametrize(
    ("task", "free", "whole", "covers"),
    [
        (True, 21, 14, True),
        (True, 20, 14, False),
        (True, 21, 13, False),
        (False, 7, 9, True),
        (False, 6, 9, False),
        (False, 7, 8, False),
    ],
)
def test_a_bond_covers_a_new_lock_twice_and_the_guarded_value_once(task, free, whole, covers):
    new = replace(TASK, lock=7, value=5) if task else None
    assert bond_covers(new, locked=7, free=free, guarded=9, bond=whole) is covers


@pytest.mark.parametrize(
    ("terms", "view", "period", "premium"),
    [
        ({}, {}, (10, 10 + DAY), 2 * USD),
        ({}, {"network": replace(CURRENT, tick_ms=2_100)}, (16, 16 + DAY), 2 * USD),  # eight ticks
        ({}, {"network": replace(CURRENT, tick_ms=1_999)}, (15, 15 + DAY), 2 * USD),
        ({}, {"network": replace(CURRENT, tick_ms=2_000)}, (16, 16 + DAY), 2 * USD),
        ({}, {"times": {A: NOW, B: NOW + 7}}, (17, 17 + DAY), 2 * USD),
        ({"at": NOW + 11, "window": 4, "minimum": 900 * USD}, {}, (11, 11 + DAY), 2 * USD),
        ({}, {"duties": (DUTY, replace(DUTY, end=NOW + HOUR))}, (HOUR, HOUR + DAY), 2 * USD),
        ({"until": NOW + 11}, {}, (10, 11), 23),  # 2,000,000 / 86,400
        ({"premium": 2**70}, {}, (10, 10 + DAY), 2**63 - 1),
    ],
)
def test_a_task_covers_up_to_a_day_after_the_notice(terms, view, period, premium):
    state, _ = auction(standby_lock(1, **terms), **view)
    assert state.tasks == (
        replace(TASK, start=NOW + period[0], end=NOW + period[1], premium=premium),
    )


@pytest.mark.parametrize(
    ("terms", "progress", "view"),
    [
        ({"until": NOW + 10}, {}, {}),
        ({"until": NOW + 9}, {}, {}),
        ({"window": 3}, {}, {}),
        ({"value": 30_000 * USD + 1}, {}, {}),
        ({}, {"filled": 891 * USD + 1}, {}),
        ({}, {"cancelled_at": NOW}, {}),
        ({}, {}, halted(A)),
        ({}, {}, {"duties": (DUTY, DUTY, replace(DUTY, end=NOW + HOUR + 1))}),
        ({}, {}, {"duties": (replace(DUTY, value=30_000 * USD + 1),)}),
    ],
)
def test_an_order_that_needs_no_duty_or_cannot_have_one_is_not_auctioned(terms, progress, view):
    state, _ = auction(
        standby_lock(1, **terms), standby_progress(1, **progress), bids={KEEPER: 0}, **view
    )
    assert (state.tasks, state.roster.duties) == ((), view.get("duties", ()))


@pytest.mark.parametrize(
    ("signed", "unspent", "penalty"),
    [(0, 900, 10), (11, 900, 11), (201, 900, 200), (11, 1_200, 12), (900, 20_100, 201)],
)
def test_the_penalty_is_capped_at_200_but_is_at_least_1_percent_of_the_unspent_budget(
    signed, unspent, penalty
):
    lock = standby_lock(1, penalty=signed * USD * WEI, budget=(unspent + 300) * USD)
    (task,) = auction(lock, standby_progress(1, filled=300 * USD))[0].tasks
    assert (task.penalty, task.lock) == (penalty * USD, penalty * USD * WEI)


@pytest.mark.parametrize(
    ("second", "rebate", "premium"),
    [(0, 0, 10**12 + 1), (700, 700, 65 * 10**10), (2_001, 2_000, 0)],
)
def test_the_second_bid_reduces_a_premium_of_2000_uusd_in_proportion(second, rebate, premium):
    lock = standby_lock(
        1, asset=address(A, "WETH"), debt_token=address(B, "WETH"), premium=10**12 + 1
    )
    (duty,) = auction(lock, bids={KEEPER: 3_000, RIVAL: second})[0].roster.duties
    assert (duty.rebate, duty.premium, duty.payee) == (rebate, premium, payee(duty.keeper))


@pytest.mark.parametrize(
    ("value", "free", "won"),
    [
        (USD, 4 * LOCK, 2),
        (USD, 4 * LOCK - 1, 1),
        (5_000 * USD, 9 * LOCK, 2),
        (5_000 * USD + 1, 9 * LOCK, 1),
        (USD, LOCK, 0),
    ],
)
def test_the_awards_of_one_view_share_a_keepers_bond(value, free, won):
    state, locked = auction(
        standby_lock(2, value), standby_lock(3, value), bids={KEEPER: 0}, free=free
    )
    assert (len(state.roster.duties), locked, state.capacity) == (
        won,
        won * LOCK,
        30_000 * USD - won * value,
    )
    assert state.last_view_s == (NOW if won else 0)


@pytest.mark.parametrize(("holder", "locked"), [(KEEPER, 0), (RIVAL, LOCK)])
def test_a_renewal_needs_no_capacity_and_only_a_new_keeper_locks_bond(holder, locked):
    bonds = [
        bond(member, dollars * USD * WEI)
        for member, dollars in zip(MEMBERS, (900, 200, 500, 300), strict=True)
    ]
    state, found = auction(
        standby_lock(1), *bonds, bids={KEEPER: 0}, duties=(replace(DUTY, keeper=holder),)
    )
    assert (len(state.roster.duties), found, state.capacity) == (
        2,
        locked,
        0,
    )  # 200 + 300 + 500 - 1,000


@pytest.mark.parametrize(("places", "won"), [(2, 0), (3, 0), (4, 1), (6, 1), (7, 2), (8, 3)])
def test_only_renewals_get_the_last_quarter_of_the_places(monkeypatch, places, won):
    monkeypatch.setattr(duty_rules, "MAX_OPEN", places)
    taken = {
        "duties": (DUTY,),
        "premiums": {(padded(1), USER): 1},
        "misses": (MissedDuty(DUTY, 0, 0, USER),),
    }
    state, _ = auction(*map(standby_lock, (1, 2, 3)), bids={KEEPER: 9, RIVAL: 0}, **taken)
    assert [duty.keeper for duty in state.roster.duties[1:]] == [
        RIVAL
    ] * won  # the other has missed


@pytest.mark.parametrize(
    ("view", "page"), [(7, [2, 3]), (16, [4, 5]), (23, [4, 5]), (24, [6, 7]), (80, [4, 5])]
)
def test_the_largest_and_newest_orders_are_listed_with_a_page_that_turns_every_8_views(
    monkeypatch, view, page
):
    monkeypatch.setattr(duty_rules, "PLACES", 2)
    state, _ = auction(
        *(standby_lock(number, USD - number, at=number) for number in range(11)), view=view
    )
    assert [task.order[-1] for task in state.tasks] == [0, 1, 10, 9, *page]


@pytest.mark.parametrize(
    ("now", "cancelled_at", "expected"),
    [
        (END + 29, 0, []),
        (END + 30, 0, [(SERVED, 1_000)]),
        (END + 31, 0, [(SERVED, 1_000)]),
        (END + 9, END + 9, [(SERVED, 1_000)]),
        (NOW, NOW, [(SERVED, 333)]),
        (NOW, START + 1, [(SERVED, 0)]),
        (NOW, START, [(VOID, 0)]),
        (NOW, START - 1, [(VOID, 0)]),
    ],
)
def test_a_duty_earns_its_premium_after_its_last_window_or_pro_rata(now, cancelled_at, expected):
    step, _ = judge(standby_progress(1, cancelled_at=cancelled_at), now=now)
    assert [(result.outcome, result.premium) for result in step.state.results] == expected
    assert not any(result.penalty or result.compensation for result in step.state.results)


@pytest.mark.parametrize(
    ("now", "before", "totals"),
    [(NOW, 40, []), (NOW, 41, [41]), (END + 30, 39, [1_040]), (END + 30, 41, [1_041])],
)
def test_premiums_add_to_the_40_that_are_claimed(now, before, totals):
    step, _ = judge(
        standby_claim(1, DUTY.payee, 7, 40), premiums={(DUTY.order, DUTY.payee): before}, now=now
    )
    assert list(step.roster.premiums.values()) == totals


@pytest.mark.parametrize(
    ("last_view", "now", "expected"),
    [(4, 10, []), (4, 11, [VOID]), (5, 11, []), (6, 11, []), (4, 9, [])],
)
def test_an_award_is_void_if_views_stop_in_the_first_half_of_its_notice(last_view, now, expected):
    assert (
        outcomes(state={"last_view_s": DUTY.awarded + last_view}, now=DUTY.awarded + now)
        == expected
    )


@pytest.mark.parametrize(
    ("logs", "options", "expected"),
    [
        ([bond(KEEPER, LOCK)], {}, []),
        ([bond(KEEPER, LOCK - 1)], {}, [VOID]),
        ([], {"duties": (replace(DUTY, order=padded(9)),)}, [VOID]),
        ([LATE], {"now": NOW - 1}, []),
        ([LATE], {}, [MISSED]),
        ([LATE], {"now": NOW + 1}, []),
        ([LATE], halted(B), []),
        # The window is from 31 seconds ago to 1 second ago.
        ([LATE], {"state": {"halts": {B: (START, NOW - 32)}}}, [MISSED]),
        ([LATE], {"state": {"halts": {B: (START, NOW - 31)}}}, [MISSED]),
        ([LATE], {"state": {"halts": {B: (START, NOW - 30)}}}, []),
        ([LATE], {"state": {"halts": {B: (NOW - 2, NOW)}}}, []),
        ([LATE], {"state": {"halts": {B: (NOW - 1, NOW)}}}, [MISSED]),
        ([LATE], {"state": {"halts": {B: (NOW, NOW)}}}, [MISSED]),
    ],
)
def test_a_miss_counts_in_the_first_cut_after_its_window_unless_a_halt_overlaps(
    logs, options, expected
):
    assert outcomes(*logs, **options) == expected


@pytest.mark.parametrize(
    ("requested", "is_covered"),
    [(START - 1, False), (START, True), (END - 1, True), (END, False), (END + 1, False)],
)
def test_a_duty_covers_requests_from_its_start_until_before_its_end(requested, is_covered):
    progress = standby_progress(1, requested_at=END + 50, missed_at=requested)
    assert outcomes(progress, now=END + 60, previous_cut=cut_at({B: START})) == [
        MISSED if is_covered else SERVED
    ]
    assert bool(Roster((DUTY,)).on_duty(DUTY.order, requested)) is is_covered


@pytest.mark.parametrize(
    ("age", "before", "after"),
    [
        (60, (-9, -2), (-9, -2)),
        (61, (-9, -2), (-1, 61)),
        (61, (-9, -1), (-9, 61)),
        (61, (-9, 70), (-9, 70)),
    ],
)
def test_a_cut_older_than_a_minute_begins_or_extends_a_halt(age, before, after):
    halts = {B: tuple(NOW + second for second in before)}
    step, _ = judge(state={"halts": halts}, now_ms=(NOW + age) * 1000, times={A: NOW + age, B: NOW})
    assert step.state.halts == {B: tuple(NOW + second for second in after)}


@pytest.mark.parametrize(
    ("keeper", "start", "is_void"),
    [(KEEPER, NOW, True), (RIVAL, NOW - 1, False), (RIVAL, NOW, False), (RIVAL, NOW + 1, True)],
)
def test_a_miss_voids_the_renewal_unless_another_keeper_has_begun_it(keeper, start, is_void):
    duties = replace(DUTY, end=start), replace(DUTY, keeper=keeper, start=start)
    assert outcomes(LATE, duties=duties) == [MISSED] + [VOID] * is_void


@pytest.mark.parametrize(
    ("lock", "owner", "charged", "compensation"),
    [
        (101, USER, [(101, USER)], 50),
        (101, MEMBERS[0], [(101, MEMBERS[0])], 50),
        (450 * USD, USER, [(200 * USD, USER), (250 * USD, NOBODY)], 100 * USD),
        (101, KEEPER, [(101, NOBODY)], 0),
    ],
)
def test_an_owner_gets_half_of_another_keepers_penalty_up_to_the_cap(
    lock, owner, charged, compensation
):
    step, charges = judge(
        LATE,
        standby_lock(1, owner=owner),
        duties=(replace(DUTY, lock=lock * WEI),),
    )
    assert (charges, step.state.results[0].compensation) == (charged, compensation)


@pytest.mark.parametrize(
    ("requested", "unfilled", "stalled", "waits"),
    [
        (-1, 1, 0, True),
        (0, 1, 0, False),
        (-1, 0, 0, False),
        (-30, 1, 0, True),
        (-31, 1, 0, False),
        (-1, 1, DAY - 1, True),
        (-1, 1, DAY, False),
    ],
)
def test_a_penalty_waits_up_to_a_day_for_an_open_request_of_its_window(
    requested, unfilled, stalled, waits
):
    miss = MissedDuty(replace(DUTY, order=padded(2), keeper=RIVAL), NOW - 31, NOW - 1, USER)
    request = standby_progress(1, requested_at=NOW + requested, unfilled=unfilled)
    step, charges = judge(request, state={"misses": (miss,)}, now_ms=(NOW + stalled) * 1000)
    assert (step.locks()[RIVAL], not charges) == (LOCK * waits, waits)


def test_each_chain_has_its_own_cap():
    misses = tuple(
        MissedDuty(
            replace(DUTY, order=padded(chain), chain=chain, lock=2 * LOCK), START, START, USER
        )
        for chain in (A, B)
    )
    assert judge(state={"misses": misses})[1] == [(200 * USD, USER)] * 2


def test_only_the_latest_results_are_kept(monkeypatch):
    monkeypatch.setattr(duty_rules, "MAX_RESULTS", 2)
    step, _ = judge(duties=tuple(replace(DUTY, order=padded(number)) for number in (5, 6, 7)))
    assert [result.order[-1] for result in step.state.results] == [6, 7]


@pytest.mark.parametrize("rivals", [2, 9])
def test_an_order_counts_once_for_each_keeper_with_its_largest_duty(rivals):
    rows = (1, KEEPER, 3), (1, KEEPER, 5), (1, RIVAL, rivals), (2, KEEPER, 7)
    roster = Roster(
        tuple(
            replace(DUTY, order=padded(number), keeper=keeper, lock=size, value=size)
            for number, keeper, size in rows
        )
    )
    assert roster.locks == roster.guarded == {KEEPER: 5 + 7, RIVAL: rivals}
    assert roster.value == 3 + 7


@pytest.mark.parametrize(("lacking_wei", "won"), [(0, 1), (1, 0)])
def test_the_bond_that_guards_an_order_is_rounded_down(lacking_wei, won):
    state, _ = auction(
        standby_lock(1), bond(KEEPER, 1_000 * USD * WEI - lacking_wei), bids={KEEPER: 0}
    )
    assert len(state.roster.duties) == won


def test_a_sole_bidder_earns_the_whole_premium():
    (duty,) = auction(standby_lock(1), bids={KEEPER: USD})[0].roster.duties
    assert (duty.rebate, duty.premium) == (0, 2 * USD)


@pytest.mark.parametrize(("guarded", "left"), [(30_000 * USD - 1, 1), (30_000 * USD + 1, 0)])
def test_the_capacity_is_what_duties_leave_of_a_quorums_bonds(guarded, left):
    assert auction(duties=(replace(DUTY, value=guarded),))[0].capacity == left


def test_a_served_duty_leaves_its_renewal_in_force():
    renewal = replace(DUTY, start=END, end=END + DAY)
    assert judge(duties=(DUTY, renewal), now=END + 30)[0].roster.duties == (renewal,)


def test_an_order_that_is_renewed_leaves_its_place_to_the_next_renewal(monkeypatch):
    monkeypatch.setattr(duty_rules, "MAX_EVALUATED", 1)
    duties = DUTY, replace(DUTY, start=END, end=END + DAY), replace(DUTY, order=padded(2))
    state, _ = auction(standby_lock(1), standby_lock(2), duties=duties)
    assert [task.order for task in state.tasks] == [padded(2)]


@pytest.mark.parametrize(("payees", "won"), [([USER], 1), ([NOBODY], 0), ([], 0)])
def test_a_bid_for_a_duty_must_name_a_payee(payees, won):
    inputs = context(standby_lock(1), *(bond(keeper, 100 * LOCK) for keeper in (*MEMBERS, KEEPER)))
    rows = [Bid(TASK.order, 0), *(Bid(PAYEE_PREFIX + name, 0) for name in payees)]
    bids, step = RevealedBids(inputs), DutyStep(inputs, StandbyState((TASK,)), pytest.fail)
    bids.add(make_vector(VIEW, KEEPER, rows, bytes(32)), VIEW + 3)
    step.auction(bids, FreeBonds({KEEPER: 10 * LOCK}), ())
    assert len(step.roster.duties) == won
