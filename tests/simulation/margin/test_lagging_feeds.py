"""Crash days leave no bad debt, although the chains' feeds lag and disagree."""

import pytest

from tests.support.campaign.lagging_feeds import TRADERS, least_equities
from tests.support.campaign.paths import CRASH_DAYS


@pytest.mark.long
@pytest.mark.parametrize("feeds", [2, 3])
def test_no_long_has_a_deficit_at_its_worst_moment(feeds):
    least = {day: least_equities(feeds, day) for day in CRASH_DAYS}
    assert sum(map(len, least.values())) >= len(TRADERS) * len(CRASH_DAYS) * 3 // 4
    assert {day: min(rows) for day, rows in least.items() if rows and min(rows) < 0} == {}
