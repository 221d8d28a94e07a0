"""Exact shares of a chain's cap on compensation."""

from types import SimpleNamespace

import pytest

from keeper.snapshot.competition.compensation import shared_penalties
from keeper.snapshot.competition.duty_state import MissedDuty
from tests.support.models.auction_cases import MEMBERS


def miss(requested, lock, owner=MEMBERS[0]):
    duty = SimpleNamespace(id=requested.to_bytes(32), keeper=MEMBERS[1], lock=lock)
    return MissedDuty(duty, requested, requested + 10, owner)


@pytest.mark.parametrize(
    ("misses", "judged_before", "shares"),
    [
        ([miss(0, 70)], 9, []),
        ([miss(0, 70)], 10, []),
        ([miss(0, 70)], 11, [70]),
        ([miss(0, 80), miss(10, 40, MEMBERS[2])], 11, [67, 33]),
        ([miss(0, 80), miss(11, 40)], 11, [80]),
        ([miss(11, 40), miss(0, 80)], 22, [80, 40]),
        ([miss(0, 900), miss(1, 25)], 11, [80, 20]),  # a claim counts up to the cap
        ([miss(0, 80, MEMBERS[1]), miss(1, 40)], 11, [0, 40]),  # the keeper's own order
    ],
)
def test_misses_within_one_window_share_a_cap_of_100(misses, judged_before, shares):
    assert [share for _, share in shared_penalties(misses, 100, judged_before)] == shares
