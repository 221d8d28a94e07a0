"""A feed of another asset is recognised by its description or its price."""

import pytest

from keeper.settings.feed_check import wrong_feed
from keeper.settings.parameters import Parameters


@pytest.mark.parametrize(
    ("name", "description", "dollars", "cause"),
    [
        ("USDC", "USDC / USD", 1, ""),
        ("WETH", "ETH / USD", 3_000, ""),
        ("WBTC", "WBTC / USD", 60_000, ""),
        ("ETH-USD", "ETH-USD", 3_000, ""),
        ("ETH-USD", "", 3_000, ""),
        ("ETH-USD", "Some provider's price", 3_000, ""),
        ("UNKNOWN", "ETH / USD", 3_000, ""),
        ("USDC", "ETH / USD", 3_000, "describes itself as 'ETH / USD'"),
        ("ETH-USD", "USDC / USD", 1, "describes itself"),
        ("ETH-USD", "btc/usd", 60_000, "describes itself"),
        ("WBTC", "WBTC / BTC", 1, "describes itself"),
        ("USDC", "", 3_000, "reports $3,000"),
    ],
)
def test_only_a_feed_that_is_certainly_wrong_is_reported(name, description, dollars, cause):
    problem = wrong_feed(Parameters.devnet([1]).margin, name, description, dollars * 10**8)
    assert cause in problem
    assert bool(problem) == bool(cause)
