"""The weight and the ratios at which each kind of leg is valued."""

import pytest

from keeper.common.legs import LegKind
from keeper.margin.marks import Marks
from tests.support.models.round_margins import DEVNET, ETH, PRICES, VENUE, WETH, A


def rate_of(kind, market, age_s=0):
    """Return the rate of a key as a tick file holds it, with a plain number for its kind."""
    marks = Marks(PRICES, {(A, VENUE, market): 7}, DEVNET.margin, {A: age_s}, counts_ages=True)
    return marks.rate_of((int(kind), A, VENUE, market))


@pytest.mark.parametrize(
    ("kind", "age_s", "weight"),
    [
        (LegKind.COLLATERAL, 18, 918_000),  # 5 % and 3.2 %; with the chain's 42 s, the first bucket
        (LegKind.COLLATERAL, 19, 883_167),  # 5 % and 6.6833 %
        (LegKind.COLLATERAL, 86_400, 0),
        (LegKind.DEBT, 18, 1_082_000),
        (LegKind.DEBT, 19, 1_116_833),
        (LegKind.DEBT, 86_400, 2_050_000),
    ],
)
def test_both_haircuts_lower_collateral_and_raise_a_debt(kind, age_s, weight):
    assert rate_of(kind, WETH, age_s).weight == weight


@pytest.mark.parametrize(
    ("kind", "market", "expected"),
    [
        (LegKind.PERP, ETH, (30_000, 50_000, 50_000, 7)),
        (LegKind.COLLATERAL, WETH, (0, 0, 0, 0)),
        (LegKind.DEBT, WETH, (0, 0, 0, 0)),
    ],
)
def test_only_a_position_has_margin_ratios_and_funding(kind, market, expected):
    rate = rate_of(kind, market)
    assert (rate.maintenance, rate.initial, rate.concentration, rate.funding) == expected
