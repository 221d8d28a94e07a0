"""Participation, pools, refunds."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from keeper.common.formulas.rewards import (
    consistency,
    gas_refund,
    pool_shares,
)


@given(st.integers(0, 2**60), st.dictionaries(st.binary(min_size=1), st.integers(-3, 99)))
def test_a_pool_never_pays_more_than_it_holds(amount: int, weights: dict[bytes, int]) -> None:
    shares = pool_shares(amount, weights)
    assert sum(shares.values()) <= amount
    assert set(shares) == {keeper for keeper, weight in weights.items() if weight > 0}


@pytest.mark.parametrize(
    ("spent", "allowed", "bonus", "refund"),
    [
        (60, 100, 1_000, 80),
        (100, 100, 1_000, 100),
        (150, 100, 1_000, 100),
        (60, 100, 50, 50),
        (1, 100, 99, 2),
    ],
)
def test_a_refund_includes_half_of_the_gas_saved(
    spent: int, allowed: int, bonus: int, refund: int
) -> None:
    assert gas_refund(spent, allowed, bonus) == refund


def test_one_miss_weighs_more_than_one_success() -> None:
    assert consistency(2, 0) == 4 * consistency(1, 1)
    assert consistency(0, 1) == consistency(0, 0) == 0
