"""Only f + 1 members can shorten an auction, whose rounds orders and duties share."""

from dataclasses import replace

import pytest

from keeper.snapshot.competition.award import CompetitionStep
from keeper.snapshot.competition.bids import PAYEE_PREFIX, Bid, make_vector
from keeper.snapshot.competition.handover import carried_over
from keeper.snapshot.competition.rounds import COMMIT_VIEWS, REVEAL_VIEWS
from keeper.snapshot.competition.state import AwardState, Charge, Round
from keeper.snapshot.competition.tasks.task import Target
from tests.support.models.clearing import E8, ETH, UNIT, USD, A, B, ClearingEnv, address, trader
from tests.support.models.logged_context import (
    EPOCH,
    MEMBERS,
    VIEW,
    WEI,
    bond,
    context,
    order,
    padded,
    standby_lock,
)
from tests.support.models.orders import USER

OUTSIDER, SECOND, RIVAL = (bytes([50 + at]) * 20 for at in range(3))
SUBJECT = Target(B, trader(1), address(B, "Perps"), ETH).subject
LOW, HIGH, OTHER = {SUBJECT: 20 * USD}, {SUBJECT: 30 * USD}, {bytes(32): 0}
BONDS = [bond(member, 10_000 * USD * WEI) for member in MEMBERS]


def auction_env(price: int = 1_820) -> ClearingEnv:
    """Return four members with an open round. The account is liquidatable at the default price."""
    env = ClearingEnv()
    for keeper in (*env.addresses, OUTSIDER, SECOND, RIVAL):
        env.bond(keeper)
    env.deposit(trader(1), A, 1_000 * USD)
    env.chains[B].set_position(trader(1), ETH, 4 * UNIT, -env.value(ETH, 4 * UNIT))
    env.prices[ETH] = price * E8
    env.view()
    assert env.competition.collecting
    return env


def reveal(env, *vectors):
    for vector in vectors:
        env.reveal(vector)
    env.view()


@pytest.mark.parametrize(("members", "views"), [(0, 4), (1, 4), (2, 2)])
def test_an_award_takes_two_views_if_f_plus_1_members_bid_and_otherwise_four(members, views):
    env = auction_env()
    listed = env.number
    env.auction(dict.fromkeys((OUTSIDER, SECOND, *env.addresses[:members]), LOW))
    assert env.competition.awards
    assert env.number - listed == views


def test_skipped_views_do_not_shorten_a_round():
    env = auction_env()
    first = env.commit(OUTSIDER, LOW).view
    for _ in range(COMMIT_VIEWS - 1):
        env.view(skip=5)
        assert not env.competition.revealing
    env.commit(RIVAL, HIGH, view=first)
    env.view()
    assert dict(env.competition.revealing[0].frozen).keys() == {OUTSIDER, RIVAL}


def test_two_commitments_close_no_round_and_are_fined_once():
    env = auction_env()
    first = env.commit(OUTSIDER, LOW, members=2).view
    env.commit(OUTSIDER, HIGH)
    env.view()
    assert first in env.competition.late
    env.pass_views(COMMIT_VIEWS)
    assert [decision.kind for decision in env.sealed].count("Penalty") == 1


def test_members_that_had_not_seen_a_task_do_not_leave_it_to_an_outsider():
    env = auction_env()
    env.auction({OUTSIDER: LOW} | dict.fromkeys(env.addresses, OTHER))
    assert not env.competition.awards
    env.auction({OUTSIDER: LOW} | dict.fromkeys(env.addresses, OTHER))
    assert env.competition.awards, "by now the members have declined it"


def test_a_withheld_reveal_does_not_let_a_round_without_rivals_overtake():
    env = auction_env()
    alone = env.commit(OUTSIDER, LOW)
    env.view()
    env.view()
    rivals = [env.commit(member, HIGH) for member in env.addresses[:2]]
    env.commit(SECOND, OTHER)
    env.view()
    reveal(env, alone, *rivals)
    for _ in range(REVEAL_VIEWS - 1):
        assert not env.competition.awards
        env.view()
    assert env.competition.awards[0].ranks[2] == OUTSIDER


@pytest.mark.parametrize(
    ("bids", "is_awarded"),
    [((HIGH, HIGH), True), ((HIGH, OTHER), False), ((HIGH, {SUBJECT: 1}), False)],
)
def test_standing_bids_win_at_once_if_f_plus_1_members_reach_the_reserve(bids, is_awarded):
    env = auction_env(price=1_870)
    assert not env.competition.tasks
    vectors = [env.commit(member, row) for member, row in zip(env.addresses, bids, strict=False)]
    env.view()
    env.prices[ETH] = 1_820 * E8
    reveal(env, *vectors)
    assert bool(env.competition.awards) is is_awarded


def step(*logs, before=None, **view):
    return CompetitionStep(context(*BONDS, *logs, **view), before or AwardState(epoch=EPOCH)).run()[
        0
    ]


def auctioned(waiting_penalties=0, **view):
    """Return the state after one member has bid for an order and for a duty."""
    logs, bidder = (*order(1), standby_lock(2)), MEMBERS[0]
    bids = [Bid(subject, 0) for subject in (padded(1), padded(2), PAYEE_PREFIX + bidder)]
    vector = make_vector(VIEW, bidder, bids, bytes(32))
    round_ = Round(VIEW, ((bidder, vector.commitment),), ((bidder, vector.encode()),), 0, VIEW + 3)
    charges = (Charge(bytes(32), MEMBERS[1], 1, USER),) * waiting_penalties
    before = replace(step(*logs, **view), revealing=(round_,), charges=charges)
    return step(*logs, before=before, view=VIEW + 4, **view)


@pytest.mark.parametrize(
    ("logs", "collecting"), [([], 0), (order(1), VIEW), ([standby_lock(2)], VIEW)]
)
def test_an_order_or_a_duty_alone_opens_a_round(logs, collecting):
    assert step(*logs).collecting == collecting


@pytest.mark.parametrize(("waiting", "count"), [(8_191, 1), (8_192, 0), (8_193, 0)])
def test_no_order_or_duty_is_awarded_while_the_queue_of_penalties_is_full(waiting, count):
    state = auctioned(waiting)
    assert (len(state.orders.awards), len(state.standby.roster.duties)) == (count, count)


@pytest.mark.parametrize(("epoch", "liable"), [(EPOCH, True), (EPOCH + 1, False)])
def test_a_new_epoch_excuses_the_winner_of_an_order_but_not_of_a_duty(epoch, liable):
    before = auctioned()
    after = carried_over(context(epoch=epoch), before)
    assert [award.liable for award in after.orders.awards] == [liable]
    assert after.standby == before.standby
