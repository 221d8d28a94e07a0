"""No searched way of ordering gains beyond chance. `scripts/bench strategies` uses real days."""

from functools import cache

import numpy as np
import pytest

from tests.support.campaign.order_strategies import Search, Situation


@cache
def search(median_bp):
    """Return a search on two days, whose minutes differ in volatility as real ones do."""
    volatility = median_bp / 10_000 * np.random.default_rng(0).lognormal(sigma=0.8, size=2 * 1_440)
    return Search(volatility, seed=1, rules=100)


@pytest.mark.parametrize("median_bp", [1, 4], ids=["ordinary", "crash"])
@pytest.mark.parametrize("situation", Situation)
def test_only_an_unsent_order_of_version_6_is_an_option(median_bp, situation):
    gain = search(median_bp).best_gain(situation)
    assert (gain.usd > 2 * gain.error_usd) == (situation is Situation.UNSENT_ON_VERSION_6)
