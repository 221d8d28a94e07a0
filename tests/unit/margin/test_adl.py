"""An uncovered loss is shared in proportion to profits, and the shares add up exactly."""

import pytest

from keeper.margin.adl import pro_rata


@pytest.mark.parametrize(
    ("loss", "profits", "shares"),
    [
        (30, {b"a": 100, b"b": 200}, {b"a": 10, b"b": 20}),
        (10, {b"a": 10, b"b": 20, b"c": 40}, {b"a": 1, b"b": 3, b"c": 6}),  # 1.43, 2.86, 5.71
        (11, {b"a": 40, b"b": 10, b"c": 20}, {b"a": 6, b"b": 2, b"c": 3}),  # 6.29, 1.57, 3.14
        (2, {b"c": 5, b"b": 5, b"a": 5}, {b"a": 1, b"b": 1}),  # a tie goes by account
        (1, {b"a": 1, b"b": 2}, {b"b": 1}),
        (99, {b"a": 1, b"b": 7, b"c": -3, b"d": 0}, {b"a": 1, b"b": 7}),  # at most the profits
        (5, {b"a": -1}, {}),
        (0, {b"a": 1}, {}),
    ],
)
def test_the_largest_fractions_bear_the_remainder(loss, profits, shares):
    assert pro_rata(loss, profits) == shares


def test_a_negative_loss_is_refused():
    with pytest.raises(ValueError, match="negative amount -1"):
        pro_rata(-1, {b"a": 1})
