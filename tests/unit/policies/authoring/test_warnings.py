"""The check names the usual mistakes of a short policy."""

import pytest

from policies.api import FillingPolicy, LiquidationPolicy, RoutingPolicy
from policies.authoring.sample_views import views_of_kind
from policies.authoring.warnings import warning_of


def warning_for(policy):
    kind = policy.manifest.kind
    answers = (policy.decide(view, b"")[0] for view in views_of_kind(kind))
    return warning_of(kind, [decision for answer in answers for decision in answer])


@pytest.mark.parametrize("base", [LiquidationPolicy, FillingPolicy])
@pytest.mark.parametrize(
    ("factor", "expected"),
    [(None, "returned None"), (0.99e-6, "one dollar is"), (99, "can lose money"), (0.99, "")],
)
def test_a_missing_return_and_a_wrong_unit_are_named(base, factor, expected):
    class Mine(base):
        def bid(self, quote, view):
            return factor and quote.profit * factor

    warning = warning_for(Mine())
    assert expected in warning
    assert bool(warning) == bool(expected)


def test_a_misspelt_asset_is_named_beside_the_real_ones():
    class Mine(RoutingPolicy):
        def targets(self, view):
            return {(31501, "usdc"): 10**12}

    warning = warning_for(Mine())
    assert "no balance of usdc" in warning
    assert "USDC" in warning
