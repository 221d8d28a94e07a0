"""Countdowns and deadlines at 16 minutes to finality."""

import pytest

from keeper.settings.waits import Waits
from keeper.trader.connection.reader import Head
from keeper.trader.connection.waits import deadline_warning, final_in_s

WAITS = Waits(960, 1_140, counts_reports=True)


@pytest.mark.parametrize(
    ("lag_s", "age_s", "left_s"),
    [(800, 0, 960), (1_100, 600, 360), (1_100, 1_000, 140), (4_000, 1_000, 3_000)],
)
def test_a_countdown_follows_the_usual_finality_unless_that_is_late(lag_s, age_s, left_s):
    assert final_in_s(WAITS, (lag_s - age_s) // 2, Head(0, 0), Head(lag_s // 2, lag_s)) == left_s


@pytest.mark.parametrize(("within_s", "verdict"), [(720, "MAY BE"), (900, "IS"), (1_020, "MAY BE")])
def test_a_short_deadline_is_answered_with_one_that_suffices(within_s, verdict):
    warning = deadline_warning(WAITS, within_s)
    assert warning.startswith(f"THE DEADLINE {verdict} TOO SHORT")
    assert ("no keeper fills early with a deadline above 720 s" in warning) == (within_s > 720)
    assert warning.endswith("--within 20m")
    assert not deadline_warning(WAITS, 20 * 60)
