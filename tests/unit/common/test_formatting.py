"""Durations in messages."""

import pytest

from keeper.common.formatting import duration


@pytest.mark.parametrize(
    ("seconds", "text"), [(119, "119 s"), (120, "2 min"), (7_199, "119 min"), (7_200, "2 h")]
)
def test_a_duration_uses_the_largest_unit_that_fits_twice(seconds, text):
    assert duration(seconds) == text
