"""Exact cases of an order's spread, ranks, lock and windows, and of how its award ends."""

from dataclasses import replace

import pytest

from keeper.snapshot.competition import orders
from keeper.snapshot.competition.bond import FreeBonds
from keeper.snapshot.competition.order_state import (
    AwardOutcome,
    OrderAuctions,
    OrderAward,
    OrderResult,
    OrderTask,
    Rank,
    Rebate,
    describe,
)
from keeper.snapshot.competition.orders import OrderStep, after_failure, order_lock
from tests.support.models.clearing import (
    USD,
    USDC,
    WETH,
    A,
    B,
    address,
)
from tests.support.models.logged_context import (
    DAY,
    HOUR,
    NOW,
    PARAMETERS,
    VIEW,
    WEI,
    context,
    cut_at,
    decision,
    halted,
    order,
    padded,
    priced,
    revealed,
    tuned,
)
from tests.support.models.orders import KEEPERS, USER, payee

FIRST, SECOND, THIRD = KEEPERS
LOCK, TASK = 10 * USD * WEI, OrderTask(padded(1), VIEW, 990 * USD, 10 * USD)
RANKS = (
    Rank(FIRST, payee(FIRST), 7 * USD),
    Rank(SECOND, payee(SECOND), 3 * USD),
    Rank(THIRD, payee(THIRD), 0),
)
AWARD = OrderAward(padded(77), TASK, VIEW, B, RANKS, 0, NOW, LOCK, NOW - 1)
OTHER = replace(AWARD, task=replace(TASK, order=padded(9)))
RESULT = OrderResult(padded(1), VIEW, VIEW, FIRST, AwardOutcome.DELIVERED, FIRST, 0, 7 * USD)
OWED = Rebate(AWARD.id, RESULT, USER, A, 14 * USD * WEI, NOW + HOUR)


def auction(*logs, bids=None, state=None, free=100 * LOCK, **view):
    inputs = context(*logs, **view)
    step = OrderStep(inputs, OrderAuctions(**state or {}), pytest.fail, pytest.fail)
    step.auction(
        revealed(inputs, map(padded, range(4)), bids or {}),
        FreeBonds(dict.fromkeys(KEEPERS, free)),
        (),
    )
    return step.state


def update(*logs, awards=(), rebates=(), **view):
    """Return the next state, and each charge with the rebate that a missed turn leaves unpaid."""
    charges = []

    def charge(entry, unpaid=None):
        charges.append((entry.keeper, entry.amount, entry.beneficiary, unpaid))

    step = OrderStep(context(*logs, **view), OrderAuctions((), awards, rebates), charge, charge)
    step.update_awards()
    return step.state, charges


@pytest.mark.parametrize(
    ("value", "rebate", "lock"),
    [(0, 0, 10 * USD), (0, 5 * USD + 1, 10 * USD + 2), (6_000 * USD + 1, USD, 12 * USD + 1)],
)
def test_the_lock_covers_the_rebate_twice_and_a_500th_of_the_value(value, rebate, lock):
    assert order_lock(value, rebate, PARAMETERS) == lock * WEI


@pytest.mark.parametrize(
    ("terms", "view", "expected"),
    [
        ({"gives": 10 * USD, "asks": 1}, {}, [(1, 10 * USD - 1)]),
        ({"gives": 10 * USD - 1, "asks": 1}, {}, []),
        ({"gives": 990 * USD}, {}, []),
        ({"gives": 989 * USD}, {}, []),
        ({"gives": 2**70}, {}, [(990 * USD, 2**63 - 1)]),
        # The input is rounded down, and the output up.
        (
            {"input_token": address(A, "WETH"), "gives": 10**18 - 1},
            {},
            [(990 * USD, 1_010 * USD - 1)],
        ),
        (
            {"output_token": padded(address(B, "WETH")), "asks": 10**17 + 1},
            {},
            [(200 * USD + 1, 800 * USD - 1)],
        ),
        ({"output_token": padded(address(B, "WETH"))}, {"prices": priced(stale=WETH)}, []),
        ({"output_token": padded(address(B, "WETH"))}, {"prices": priced(stale=USDC)}, []),
        ({"output_token": padded(address(B, "WETH"))}, {"prices": {WETH: priced()[WETH]}}, []),
        ({"output_token": padded(address(B, "WETH"))}, {"prices": {USDC: priced()[USDC]}}, []),
        # A window starts after 2 seconds, and has 10 for each of two transactions.
        ({"deadline": NOW + 22}, {}, [(990 * USD, 10 * USD)]),
        ({"deadline": NOW + 21}, {}, []),
        ({}, halted(A), []),
        ({}, {"times": {A: NOW}}, []),
    ],
)
def test_a_task_has_the_outputs_value_and_a_positive_spread(terms, view, expected):
    assert [
        (task.value, task.spread) for task in auction(*order(1, **terms), **view).tasks
    ] == expected


def test_the_largest_inputs_get_the_places_and_earlier_the_largest_spreads(monkeypatch):
    monkeypatch.setattr(orders, "MAX_TASKS", 2)
    logs = (
        *order(0, deadline=NOW),
        *order(1, 30 * USD, 29 * USD),
        *order(2, 20 * USD, 18 * USD),
        *order(3, 10 * USD, USD),
    )
    assert [task.order[-1] for task in auction(*logs).tasks] == [2, 1]


@pytest.mark.parametrize(("views", "stays"), [(59, True), (60, False), (61, False)])
def test_a_task_without_bids_loses_its_place_after_60_views(monkeypatch, views, stays):
    monkeypatch.setattr(orders, "MAX_PASSED", 2)
    state = auction(
        *order(1),
        state={"tasks": (TASK,), "passed": b"earliestprevious"},
        view=VIEW + views,
    )
    assert state.passed == (b"earliestprevious" if stays else b"previous" + TASK.order[:8])
    assert (
        auction(*order(1), state={"passed": state.passed}).tasks == state.tasks == (TASK,) * stays
    )


@pytest.mark.parametrize("ranks", [2, 4])
def test_each_rank_owes_the_bid_of_the_next(ranks):
    bids = {FIRST: 900 * USD, SECOND: 7 * USD, THIRD: 3 * USD}
    (award,) = auction(*order(1), bids=bids, parameters=tuned("competition", ranks=ranks)).awards
    assert award == OrderAward(
        award.id, TASK, VIEW, B, RANKS[:ranks], 0, NOW + 22, 14 * USD * WEI, NOW, True
    )


@pytest.mark.parametrize(
    ("free", "deadline", "ends"),
    [
        (6 * LOCK, 38, [22, 30, 38]),
        (6 * LOCK, 37, [22, 30]),
        (6 * LOCK - 1, 38, [22, 30]),
        (2 * LOCK - 1, 38, []),
    ],
)
def test_each_further_order_needs_8_seconds_and_twice_its_lock(free, deadline, ends):
    logs = [order(number, deadline=NOW + deadline)[0] for number in (1, 2, 3)]
    assert [
        award.until - NOW for award in auction(*logs, bids={FIRST: 0}, free=free).awards
    ] == ends


@pytest.mark.parametrize(
    ("places", "per_keeper", "bidder", "ends"),
    [
        (3, 3, SECOND, [58]),
        (3, 2, SECOND, []),
        (3, 1, SECOND, []),
        (3, 1, FIRST, [22]),
        (3, 1, THIRD, [22]),
        (2, 3, FIRST, []),
        (1, 3, FIRST, []),
    ],
)
def test_an_award_and_an_owed_rebate_take_two_places(monkeypatch, places, per_keeper, bidder, ends):
    monkeypatch.setattr(orders, "MAX_OPEN", places)
    before = {
        "awards": (replace(OTHER, turn=1, until=NOW + 50),),
        "rebates": (replace(OWED, result=replace(RESULT, keeper=SECOND)),),
    }
    state = auction(
        *order(1),
        bids={bidder: 0},
        state=before,
        parameters=tuned("competition", open_awards=per_keeper),
    )
    assert [award.until - NOW for award in state.awards[1:]] == ends


@pytest.mark.parametrize(
    ("changes", "view", "unpaid"),
    [
        ({}, {}, [7 * USD]),
        ({"until": NOW}, {}, []),
        ({"until": NOW + 1}, {}, []),
        ({"liable": False}, {}, []),
        ({"turn": 1, "lock": 0}, {}, []),
        # Half of the window passed without a view, or the cut is more than a minute old.
        ({"last_view_s": NOW - 9}, {}, [7 * USD]),
        ({"last_view_s": NOW - 10}, {}, []),
        ({"last_view_s": NOW - 11}, {}, []),
        ({}, {"now_ms": (NOW + 60) * 1000}, [7 * USD]),
        ({}, {"now_ms": (NOW + 61) * 1000}, []),
    ],
)
def test_a_winner_that_nothing_hindered_loses_its_lock_after_its_window(changes, view, unpaid):
    _, charges = update(*order(1), awards=(replace(AWARD, **{"until": NOW - 1} | changes),), **view)
    assert charges == [(FIRST, LOCK, bytes(20), rebate) for rebate in unpaid]


@pytest.mark.parametrize(
    ("stall", "left", "liable"), [(9, 20, True), (10, 20, False), (10, 21, True)]
)
def test_a_stall_of_half_a_window_excuses_the_winner_if_it_reaches_the_window(stall, left, liable):
    before = replace(cut_at({B: NOW - 1})[B], timestamp=NOW - 1 - stall)
    state, _ = update(
        *order(1), awards=(replace(AWARD, until=NOW + left),), previous_cut={B: before}
    )
    assert state.awards[0].liable is liable


@pytest.mark.parametrize(
    ("turn", "deadline", "turns"), [(0, 23, [1]), (1, 24, [2]), (2, 23, []), (0, 22, [])]
)
def test_the_next_rank_gets_a_window_without_a_lock_if_it_fits(turn, deadline, turns):
    state, _ = update(
        *order(1, deadline=NOW + deadline), awards=(replace(AWARD, turn=turn),), now=NOW + 1
    )
    assert [(award.turn, award.until, award.lock) for award in state.awards] == [
        (rank, NOW + 23, 0) for rank in turns
    ]
    missed = replace(RESULT, outcome=AwardOutcome.MISSED, keeper=b"", rebate=0)
    assert state.results == (() if turns else (missed,))


@pytest.mark.parametrize(
    ("turn", "filler", "keeper", "tokens"),
    [
        (0, FIRST, FIRST, 10),
        (0, SECOND, SECOND, 10),
        (0, THIRD, THIRD, 10),
        (1, FIRST, b"", 4),
        (2, THIRD, THIRD, 0),
    ],
)
def test_an_input_of_1500_pays_the_turns_thousandths_whoever_fills(turn, filler, keeper, tokens):
    awards = (replace(AWARD, turn=turn),)
    state, _ = update(*order(1, 1_500, filled_for=payee(filler)), awards=awards)
    (result,) = [owed.result for owed in state.rebates] if tokens else state.results
    assert (result.keeper, any(state.locks().values())) == (keeper, False)
    for known in (OrderAuctions(awards=awards), state):
        assert [known.rebate_from_input(padded(number), 1_500) for number in range(3)] == [
            0,
            tokens,
            0,
        ]


@pytest.mark.parametrize(
    ("tokens", "view", "ended"),
    [
        (0, {"executed": (decision("Transfer", A),)}, [AwardOutcome.DELIVERED]),
        (0, {"outstanding": (decision("Transfer", A),)}, []),
        (0, {}, [AwardOutcome.UNPAID]),
        (7, {}, [AwardOutcome.DELIVERED]),
    ],
)
def test_an_overdue_rebate_costs_its_lock_unless_it_is_paid_or_in_flight(tokens, view, ended):
    state, charges = update(
        rebates=(replace(OWED, leaf=b"leaf", tokens=tokens),), now=NOW + DAY, **view
    )
    assert [result.outcome for result in state.results] == ended
    assert charges == [(FIRST, OWED.lock, USER, None)] * (AwardOutcome.UNPAID in ended)


def test_no_winner_is_liable_after_broken_finality_or_a_failed_view():
    excused = OrderAuctions((), (replace(AWARD, liable=False),))
    assert update(*order(1), awards=(AWARD,), now=NOW + 1, **halted(B)) == (excused, [])
    before = OrderAuctions((), (AWARD,), (OWED, replace(OWED, leaf=b"leaf")))
    assert after_failure(context(executed=(decision("Transfer", A),)), before) == replace(
        excused, rebates=(OWED,)
    )


def test_the_latest_16_results_are_kept():
    state, _ = update(awards=tuple(replace(AWARD, view=view) for view in range(18)))
    assert [result.award_view for result in state.results] == list(range(2, 18))


def test_a_keeper_has_promised_its_coming_turns_and_its_unsent_rebates():
    owed = replace(OWED, result=replace(RESULT, keeper=SECOND))
    state = OrderAuctions(
        (),
        (AWARD, replace(OTHER, turn=1, lock=0)),
        (owed, replace(owed, leaf=b"sent"), replace(owed, tokens=1, lock=0)),
    )
    assert list(map(state.rebates_promised, KEEPERS)) == [7 * USD, (3 + 3 + 7) * USD, 0]
    assert state.locks() == {FIRST: LOCK, SECOND: 28 * USD * WEI}


def test_the_list_names_the_winner_and_the_rank_that_delivers():
    rows = describe(
        OrderAuctions(
            awards=(replace(AWARD, turn=1),), results=(replace(RESULT, keeper=SECOND, rank=1),)
        )
    )
    assert [(row["winner"], row["keeper"], row["rank"]) for row in rows] == [
        ("0x" + FIRST.hex(), "0x" + SECOND.hex(), 1)
    ] * 2


@pytest.mark.parametrize(("given", "tokens"), [(142, 0), (143, 1), (10**18 - 1, 7 * 10**15 - 1)])
def test_a_rebate_of_7_from_an_input_worth_1000_is_rounded_down(given, tokens):
    assert AWARD.rebate_tokens(given) == tokens


@pytest.mark.parametrize(("busy", "end"), [(0, 58), (1, 22)])
def test_only_the_winners_earlier_orders_delay_its_window(busy, end):
    before = {"awards": (replace(OTHER, turn=busy, until=NOW + 50),)}
    _, award = auction(*order(1), bids={FIRST: USD, SECOND: 0}, state=before).awards
    assert (award.keeper, award.until) == (FIRST, NOW + end)


@pytest.mark.parametrize(("free", "won"), [(2 * LOCK, 1), (2 * LOCK - 1, 0)])
def test_a_keepers_first_order_needs_exactly_twice_its_lock(free, won):
    assert len(auction(*order(1), bids={FIRST: 0}, free=free).awards) == won


@pytest.mark.parametrize(("awards", "rebates", "won"), [(250, 5, 1), (250, 6, 0), (0, 256, 0)])
def test_awards_and_owed_rebates_fill_the_state_together(awards, rebates, won):
    before = {"awards": (OTHER,) * awards, "rebates": (OWED,) * rebates}
    assert len(auction(*order(1), bids={SECOND: 0}, state=before).awards) == awards + won


@pytest.mark.parametrize("place", range(3))
def test_every_order_that_lost_its_place_is_skipped(place):
    passed = [b"earliest", b"previous"]
    passed.insert(place, TASK.order[:8])
    assert auction(*order(1), state={"passed": b"".join(passed)}).tasks == ()
