"""A partial close settles the funding, and rounds each amount against the account."""

import pytest

from keeper.margin.close import closed_row
from tests.support.models.round_margins import E8, ETH, marks, position


@pytest.mark.parametrize(
    ("size", "closed", "left", "notional", "quote"),
    [
        (10, 3, 7, 61, 1_000 - 23 + 60 - 2),  # funding 22.5, proceeds 60.3, bonus 1.525
        (-10, 3, -7, 61, 1_000 + 22 - 61 - 2),
        (10, 10, 0, 201, 1_000 - 23 + 201 - 6),
        (1, 1, 0, 21, 1_000 - 3 + 20 - 1),
        (-1, 1, 0, 21, 1_000 + 2 - 21 - 1),
    ],
)
def test_the_quote_gains_the_proceeds_less_funding_and_bonus(size, closed, left, notional, quote):
    """A unit is worth 20.1 µUSD, and a long owes 2.25 µUSD of funding for it."""
    index = 325 * 10**10
    rate = marks({ETH: 2_010 * E8}, index).rate(position(size))
    assert closed_row((rate, size, 1_000, 10**12), closed, 25_000) == (
        (rate, left, quote, index),
        notional,
    )
