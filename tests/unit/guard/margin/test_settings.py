"""The settings that every venue with orders shares."""

import pytest

from keeper.guard.margin.settings import TradingSection, section_of


def test_the_slippage_limit_cannot_change_after_it_was_validated():
    section = section_of(TradingSection, "venue", {"max_slippage_bps": 50})
    with pytest.raises(AttributeError, match="immutable"):
        section.max_slippage_bps = 5_000
    assert section.max_slippage_bps == 50
