"""Exact cases of orders and duties in the rounds of the liquidation auction."""

from dataclasses import replace

import pytest

from keeper.snapshot.competition.award import CompetitionStep
from keeper.snapshot.competition.bids import PAYEE_PREFIX, Bid, make_vector
from keeper.snapshot.competition.handover import carried_over
from keeper.snapshot.competition.state import AwardState, Charge, Round
from tests.support.models.clearing import USD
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

BONDS = [bond(member, 10_000 * USD * WEI) for member in MEMBERS]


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
