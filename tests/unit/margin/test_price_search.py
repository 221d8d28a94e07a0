"""The search for a liquidation price ends exactly on the safe side of the nearest boundary."""

import pytest

from keeper.margin.liquidation_price import liquidation_price
from tests.support.models.round_margins import BTC, ETH, SOL, USDC, WETH, marks


@pytest.mark.parametrize(
    ("low", "high", "expected"),
    [
        (77_777, 10**12, 77_777),
        (0, 123_457, 123_457),
        (90_000, 110_001, 90_000),
        (89_999, 110_000, 110_000),
        (100_000, 10**12, 100_000),
        (130_001, 10**12, 130_001),  # the account is unsafe now
        (0, 10**8, 10**8),  # a factor of 1,000
        (0, 2 * 10**8, None),  # beyond the search
        (1, 0, 100_000),  # no price is safe
    ],
)
def test_the_nearest_end_of_the_safe_range_is_found(low, high, expected):
    def is_safe(engine):
        return low <= engine.marks.prices[ETH] <= high

    assert liquidation_price(marks({ETH: 100_000}), ETH, is_safe) == expected


@pytest.mark.parametrize(
    ("other", "expected"), [(WETH, 60_003), (BTC, None), (SOL, None), (USDC, None)]
)
def test_only_prices_of_the_same_underlying_move_in_proportion(other, expected):
    def is_safe(engine):
        return engine.marks.prices[other] > 20_000

    assert liquidation_price(marks({ETH: 90_000, other: 30_000}), ETH, is_safe) == expected
