"""The terms of a Morpho pre-liquidation, between its own LTV limit and the market's."""

import pytest

from keeper.venues.morpho_blue.pre_liquidation import PreLiquidationTerms, decode_terms
from tests.support.protocols.stub_lenders import ORACLE, WAD, words

PERCENT, MARKET = WAD // 100, b"\x21" * 32
TERMS = PreLiquidationTerms(
    MARKET, 80 * PERCENT, (20 * PERCENT, 140 * PERCENT), (101 * PERCENT, 105 * PERCENT), ORACLE
)


def test_the_terms_are_read_in_the_contracts_order():
    numbers = (percent * PERCENT for percent in (80, 20, 140, 101, 105))
    assert decode_terms([MARKET, words(*numbers, ORACLE)]) == TERMS


@pytest.mark.parametrize(
    ("owed", "percents"), [(8_250, (50, 102)), (8_500, (80, 103)), (9_000, (100, 105))]
)
def test_close_factor_and_incentive_rise_linearly_and_at_most_everything_is_closed(owed, percents):
    assert TERMS.at(owed, 10_000, 90 * PERCENT) == tuple(percent * PERCENT for percent in percents)


@pytest.mark.parametrize(("owed", "allowed"), [(8_000, False), (8_001, True), (9_001, False)])
def test_a_healthy_or_liquidatable_position_cannot_be_pre_liquidated(owed, allowed):
    assert (TERMS.at(owed, 10_000, 90 * PERCENT) is not None) is allowed
