"""Exact cases of an owner's advantage in version 6, on $1,000 at an agreed price of $100."""

from dataclasses import replace
from unittest.mock import Mock

import pytest

from keeper.contracts.records.awards import Execution
from keeper.margin.feeds import FeedGap
from keeper.snapshot.competition.open_awards import with_prices
from keeper.snapshot.competition.state import AwardState
from keeper.snapshot.competition.tasks.task_size import TaskSizer
from keeper.snapshot.older_venues.outvoted import advantage, first_prices
from keeper.snapshot.older_venues.outvoted_charges import chargeable_accounts
from keeper.snapshot.queries.account_basis import account_basis
from keeper.snapshot.queries.outcomes import RecentOutcomes
from tests.support.models.auction_cases import (
    NOW,
    OWNER,
    SIXTH_NETWORK,
    WINNER,
    award_of,
    cash,
    perp,
    price,
    reported,
    task_of,
    usd,
    view_of,
)
from tests.support.models.clearing import E8, ETH, A, B

TASK = task_of(1_000, seen_size=usd(2_000))


def view(agreed=100, answer=None, side=1, chain=B, other=0, **fields):
    gaps = (FeedGap(chain, answer * E8, 0, 0, NOW),) if answer else ()
    prices = [price(agreed, gaps=gaps, other_e8=other * E8, in_doubt=bool(other))]
    fields.setdefault("network", SIXTH_NETWORK)
    return view_of(cash(50), perp(side * 2_000), prices=prices, **fields)


def followed(first, *later):
    award = award_of(TASK, prices=first_prices(first, TASK))
    for context in later:
        award = with_prices(context, award, context.now_ms // 1000)
    return award


def owed(*views, bonus, closed=1_000):
    execution = Execution(B, TASK.id, OWNER, WINNER, 0, ETH, usd(closed), usd(bonus), 0)
    return advantage(views[-1], TASK, followed(*views).prices, execution) / usd(1)


@pytest.mark.parametrize(
    "case",
    [
        {},
        {"answer": 99},
        {"answer": 101, "side": -1},
        {"answer": 110, "chain": A},
        {"answer": 110, "other": 110},
    ],
    ids=str,
)
def test_only_an_outvoted_feed_that_favours_the_owner_is_recorded(case):
    assert not first_prices(view(**case), TASK).was_outvoted


def test_the_advantage_includes_the_difference_of_the_bonus():
    assert owed(view(answer=110), bonus=11) == 99
    assert owed(view(answer=90, side=-1), bonus=9) == 101


@pytest.mark.parametrize(("after_s", "expected"), [(1, 99), (74, 99), (75, 0)])
def test_a_feed_can_be_outvoted_first_after_the_award_as_after_an_outage(after_s, expected):
    assert owed(view(), view(answer=110, now=NOW + after_s), bonus=11) == expected


@pytest.mark.parametrize("first_answer", [None, 110])
def test_an_answer_that_was_right_before_it_was_outvoted_costs_nothing(first_answer):
    rebound = view(105, now=NOW + 50)
    assert owed(view(answer=first_answer), rebound, view(100, 105, now=NOW + 60), bonus=10.5) == 0


@pytest.mark.parametrize("after_s", [1, 35, 74])
def test_a_feed_that_is_the_first_to_show_a_rebound_costs_nothing(after_s):
    leading = view(answer=105, now=NOW + after_s)
    assert owed(view(), leading, view(105, now=NOW + after_s + 30), bonus=10.5) == 0


@pytest.mark.parametrize(("after_s", "accounts"), [(30, set()), (31, {OWNER})])
def test_credit_ends_only_if_the_others_do_not_follow_a_feed_that_worked(after_s, accounts):
    state = AwardState(awards=(followed(view(), view(answer=105)),)).encode()
    context = view(now=NOW + after_s, previous_states={"award": state})
    assert chargeable_accounts(context) == accounts


def test_a_view_that_lacks_one_of_the_right_feeds_changes_nothing():
    assert owed(view(answer=110), view(answer=110, other=110), bonus=11) == 99


def test_only_the_closed_size_is_charged():
    assert owed(view(answer=110), bonus=5.5, closed=500) == 49.5
    assert owed(view(answer=110), bonus=0, closed=0) == 0


@pytest.mark.parametrize(("bonus", "expected"), [(11, 99), (10.05, 0), (10.5, 0), (12, 0)])
def test_the_bonus_shows_whether_the_execution_preceded_the_feeds_resumption(bonus, expected):
    assert owed(view(answer=110), view(), bonus=bonus) == expected


def test_a_right_round_that_members_have_not_read_yet_costs_nothing():
    assert owed(view(answer=110), bonus=10.1) == 0


def test_a_wrong_feed_that_moves_counts_with_the_answer_that_the_venue_used():
    assert owed(view(answer=110), view(answer=130), bonus=12) == 198


@pytest.mark.parametrize(
    ("agreed", "after_s", "expected"), [(105, 30, 49.5), (105, 31, 99), (95, 1, 99), (120, 1, 0)]
)
def test_the_owner_keeps_a_rebound_until_the_award_is_overdue(agreed, after_s, expected):
    assert owed(view(answer=110), view(agreed, 110, now=NOW + after_s), bonus=11) == expected


@pytest.mark.parametrize(
    "network", [SIXTH_NETWORK, replace(SIXTH_NETWORK, generation=1)], ids=["capped", "v1"]
)
def test_a_bonus_at_another_rate_is_not_taken_for_a_price(network):
    frozen = view(answer=90, side=-1, network=network)
    resumed = view(side=-1, network=network)
    assert owed(frozen, bonus=4.5) == 100.5
    assert owed(frozen, resumed, frozen, bonus=4.5) == 0


@pytest.mark.parametrize(("later_answer", "equity"), [(110, 40), (None, 139)])
def test_a_reported_execution_counts_without_a_certain_advantage(later_answer, equity):
    award = followed(view(answer=110), view(answer=later_answer))
    context = view(answer=110, unfinalized=reported(perp(1_000, gain=89)))
    judged = TaskSizer(context, AwardState(awards=(award,))).judged
    assert judged.book.equity(OWNER) == usd(equity)


@pytest.mark.parametrize(("later_answer", "is_counted"), [(110, True), (None, False)])
def test_keepers_tell_the_owner_alone_what_its_award_will_cost(later_answer, is_counted):
    award = followed(view(answer=110), view(answer=later_answer))
    states = {"award": AwardState(awards=(award,)).encode()}
    (row,) = account_basis(view(), states, OWNER, RecentOutcomes())["charges"]
    assert (row["position"], row["size"]) == (usd(2_000), TASK.size)
    assert (row["charge_uusd"], row["is_counted"]) == (usd(99), is_counted)
    assert account_basis(view(), states, bytes(32), RecentOutcomes())["charges"] == []


def test_a_charge_is_still_told_in_the_view_that_books_it():
    award = followed(view(answer=110))
    before = {"award": AwardState(awards=(award,)).encode()}
    for executed, count in (((), 0), ((Mock(leaf=award.leaf),), 1)):
        context = replace(view(previous_states=before), executed=executed)
        assert len(account_basis(context, {}, OWNER, RecentOutcomes())["charges"]) == count
