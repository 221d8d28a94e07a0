"""A pool's utilization, its borrowing rate and the fee, each rounded against the trader."""

import pytest

from keeper.common.units import PPM
from keeper.margin.borrowing import RateCurve, borrowing_fee, utilization_ppm

CURVE = RateCurve(kink_ppm=300_000, kink_rate_ppm=100_000, max_rate_ppm=600_000)


@pytest.mark.parametrize(
    ("reserved", "capacity", "expected"),
    [(0, 0, 0), (1, 0, PPM), (1, 1, PPM), (1, 3, 333_334), (3, 4, 750_000), (5, 4, PPM)],
)
def test_utilization_is_the_reserved_share(reserved, capacity, expected):
    assert utilization_ppm(reserved, capacity) == expected


@pytest.mark.parametrize(
    ("utilization", "rate"),
    [
        (0, 0),
        (100_000, 33_334),  # a third of the kink's rate
        (300_000, 100_000),
        (300_002, 100_002),  # 2 · 5/7
        (650_000, 350_000),  # halfway from the kink
        (PPM, 600_000),
    ],
)
def test_the_rate_is_linear_on_each_side_of_the_kink(utilization, rate):
    assert CURVE.rate_ppm(utilization) == rate


@pytest.mark.parametrize(
    ("start_s", "end_s", "rise"),
    [(0, 43_200, 500_000), (0, 1, 11), (1, 2, 12), (2, 7, 58), (7, 7, 0)],
)
def test_a_rate_rises_to_the_highest_in_twelve_hours(start_s, end_s, rise):
    """That is 11.574 ppm a second: 11, 23 and 81 after 1, 2 and 7 seconds."""
    assert CURVE.rise_ppm(start_s, end_s) == rise


@pytest.mark.parametrize(
    ("seconds", "fee"), [(0, 0), (1, 116), (3_600, 416_667), (86_400, 10_000_000)]
)
def test_36500_dollars_at_ten_percent_cost_ten_dollars_a_day(seconds, fee):
    assert borrowing_fee(36_500 * 10**6, 100_000 * seconds) == fee
