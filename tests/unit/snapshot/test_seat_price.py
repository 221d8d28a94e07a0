"""The price of one seat, and of a third of all seats."""

import pytest

from keeper.snapshot.seats import describe_takeover, seat_price, takeover_cost


@pytest.mark.parametrize(("bonds", "price"), [([], 0), ([10, 31, 20, 99], 15), ([10, 31, 20], 10)])
def test_a_seat_costs_half_of_the_upper_median_bond(bonds, price):
    assert seat_price(bonds) == price


@pytest.mark.parametrize(
    ("bonds", "seats", "cost"),
    [
        ([], 4, 3),
        ([10, 40, 20, 30], 4, 21 + 21),  # both seats must outbid the second smallest member
        ([10, 40, 20, 30], 5, 15 + 11),  # a free seat at half of 30, then the smallest member's
        ([10, 40, 20, 30], 9, 15 + 10),  # the first seat lowers the median to 20
    ],
)
def test_an_outsider_takes_free_seats_and_then_the_cheapest(bonds, seats, cost):
    assert takeover_cost(bonds, seats, min_bond=3) == cost


def test_the_cost_is_described_in_whole_tokens():
    assert describe_takeover(4, 9, 10**18 // 8).startswith(
        "0.25 in bonds if each founder posts the minimum of 0.125, and 12.5 if each posts 12.5 "
    )
