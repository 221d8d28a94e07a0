"""Durations as users type them."""

import pytest

from keeper.common.durations import parse_duration


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("90", 90),
        ("10m", 600),
        (" 1H 30m", 5_400),
        ("7 d", 604_800),
        ("10 min", 600),
        ("2 hours 5sec", 7_205),
    ],
)
def test_a_duration_is_parsed(text, seconds):
    assert parse_duration(text) == seconds


@pytest.mark.parametrize("text", ["", "m", "-5m", "1.5h", "10 weeks", "1 month", "5ms", "9" * 40])
def test_other_text_is_rejected_with_examples(text):
    with pytest.raises(ValueError, match="90s, 10m"):
        parse_duration(text)
