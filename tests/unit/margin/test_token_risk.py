"""Lenders leave enough value in a pool to cover its volatile tokens' loss in a price gap."""

import pytest

from keeper.margin.token_risk import TokenRisk


@pytest.mark.parametrize(
    ("value", "tokens", "promised", "needed"),
    [
        (1_000, 0, 300, 300),
        (1_000, 400, 0, 0),
        (1_000, 400, 400, 500),
        (1_000, 1_000, 100, 200),
        (1_000, 1_200, 0, 200),  # tokens of 400 stay for an unpaid gain of 200
        (1_000, 1_200, 500, 1_100),
    ],
)
def test_the_needed_value_is_the_least_that_keeps_a_promise(value, tokens, promised, needed):
    risk = TokenRisk(value, tokens, loss=tokens // 2)
    assert risk.needed(promised) == needed
    assert risk.kept(needed) >= promised > risk.kept(needed - 2)
