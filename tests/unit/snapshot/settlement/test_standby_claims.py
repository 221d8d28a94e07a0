"""Exact cases of what a standby order's lock pays, to whom first, and when its rest is returned."""

from collections import Counter
from dataclasses import replace

import pytest

from keeper.contracts.standby import FILLED_TOPIC, UNLOCKED_TOPIC
from keeper.snapshot.competition.duty_state import Roster
from keeper.snapshot.settlement import standby_claims
from keeper.snapshot.settlement.standby_book import StandbyStage, standby_book
from keeper.snapshot.settlement.standby_claims import standby_decisions
from tests.support.models.clearing import (
    USD,
    A,
    B,
    address,
)
from tests.support.models.logged_context import (
    DAY,
    NOW,
    context,
    decision,
    halted,
    log,
    padded,
    priced,
    standby_claim,
    standby_lock,
    standby_progress,
)
from tests.support.models.orders import OUTSIDER, USER

CANCELLED = standby_progress(1, cancelled_at=NOW)


def fill(total, to=USER, number=1):
    return log(B, "Standby", (FILLED_TOPIC, number, to), total, 0, 0)


def due(*logs, premiums=0, **view):
    """Return the decisions for order 1. Order 2 has premiums, but its lock is gone."""
    roster = Roster((), {(padded(number), USER): premiums for number in (1, 2) if premiums})
    return list(standby_decisions(context(standby_lock(1), *logs, **view), roster))


@pytest.mark.parametrize(
    ("logs", "premiums", "expected"),
    [
        ([fill(0)], 0, []),
        ([fill(1)], 0, [(USER, 1, 0)]),
        ([fill(70), standby_claim(1, USER, 69, 5)], 0, [(USER, 70, 5)]),
        ([fill(70), standby_claim(1, USER, 69, 5)], 8, [(USER, 70, 8)]),
        ([fill(70), standby_claim(1, USER, 70, 5)], 8, []),
        ([fill(70), standby_claim(1, USER, 71, 5)], 8, []),
        # Premiums alone wait until they are worth 10 dollars, or the order has ended.
        ([standby_claim(1, USER, 0, 5)], 10 * USD + 4, []),
        ([standby_claim(1, USER, 0, 5)], 10 * USD + 5, [(USER, 0, 10 * USD + 5)]),
        ([], 11 * USD, [(USER, 0, 11 * USD)]),
        ([CANCELLED], 1, [(USER, 0, 1)]),
        ([CANCELLED, standby_claim(1, USER, 0, 5)], 5, []),
        ([CANCELLED, standby_claim(1, USER, 0, 6)], 5, []),
        # The withdrawal follows all claims, and names their sum.
        ([CANCELLED, fill(70)], 0, [(USER, 70, 0)]),
        (
            [CANCELLED, fill(70), standby_claim(1, USER, 70, 5), standby_claim(1, OUTSIDER, 0, 3)],
            0,
            [(78,)],
        ),
        ([CANCELLED, log(A, "Standby", (UNLOCKED_TOPIC, 1), 0)], 0, []),
    ],
)
def test_claims_name_the_totals_of_fills_and_premiums(logs, premiums, expected):
    for view in range(4):
        assert [sent.fields[1:] for sent in due(*logs, premiums=premiums, view=view)] == expected


@pytest.mark.parametrize(("places", "claims"), [(1, 1), (2, 0), (3, 0)])
def test_a_small_premium_is_claimed_when_two_have_no_place(monkeypatch, places, claims):
    monkeypatch.setattr(standby_claims, "MAX_WAITING_PREMIUMS", places)
    assert len(due(premiums=1)) == claims


def test_a_lock_is_returned_once_its_last_request_has_expired():
    assert [len(due(now=NOW + 30 * DAY + late)) for late in (600, 601, 600)] == [0, 1, 0]


@pytest.mark.parametrize("event", [fill(70), CANCELLED])
def test_a_decision_waits_for_its_twin_a_full_queue_or_a_halted_chain(event):
    (sent,) = due(event)
    full = (decision(sent.kind, A),) * 128
    for view in ({"outstanding": (sent,)}, {"outstanding": full}, halted(A), halted(B)):
        assert not due(event, **view)


def test_a_flood_gets_16_claims_and_8_withdrawals_in_a_view():
    logs = [standby_lock(number, until=NOW - DAY) for number in range(26)]
    logs += [fill(1, number=number) for number in range(17)]
    assert Counter(sent.kind for sent in due(*logs)) == {"StandbyClaim": 16, "StandbyWithdrawal": 8}


def test_the_largest_fill_takes_turns_with_a_draw_that_is_weighted_by_the_fills():
    fills = fill(1), fill(3, OUTSIDER), fill(1, number=2), fill(1, OUTSIDER, 2)
    view = context(standby_lock(1), standby_lock(2), *fills)

    def first_claims(views):
        firsts = (next(standby_decisions(replace(view, view=number), Roster())) for number in views)
        return Counter((sent.fields[0][-1], sent.fields[1]) for sent in firsts)

    assert first_claims(range(0, 30, 3)) == {(1, OUTSIDER): 10}
    shares = {(1, USER): 20, (1, OUTSIDER): 60, (2, USER): 40, (2, OUTSIDER): 40}
    assert first_claims(range(2, 480, 3)) == pytest.approx(shares, abs=13)


@pytest.mark.parametrize("stage", StandbyStage)
def test_orders_rank_by_value_and_locks_of_shares_come_last(stage):
    weth = {
        "token": address(A, "WETH"),
        "asset": address(A, "WETH"),
        "debt_token": address(B, "WETH"),
    }
    locks = [
        (9_000 * USD, {"token": USER}),
        (1_999 * USD, {}),
        (10**18, weth),
        (2_001 * USD, {}),
        (USD, {"asset": USER}),
    ]
    logs = [standby_lock(number, value, **terms) for number, (value, terms) in enumerate(locks)]
    if stage is StandbyStage.OWING:
        logs += [fill(value, number=number) for number, (value, _) in enumerate(locks)]
    book = standby_book(context(*logs, now=NOW + 31 * DAY * (stage is StandbyStage.ENDED)))
    assert [found.id[-1] for found in book.largest(stage, priced())] == [3, 2, 1, 0]
    assert not any(book.largest(stage, priced(), without=[A]))
