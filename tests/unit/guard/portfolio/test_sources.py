"""Which venues a portfolio reads."""

import pytest

from keeper.common.errors import ConfigError
from keeper.guard.portfolio.sources import PortfolioOptions, _selected
from keeper.venues.deployments import section_of


def test_a_configured_section_replaces_only_the_built_in_venue_at_the_same_place():
    sections = {"mine": section_of("aave_v3@base")}
    chosen = _selected(PortfolioOptions(venues=["aave_v3"], sections=sections))
    assert {"mine", "aave_v3@arbitrum"} <= set(chosen)
    assert "aave_v3@base" not in chosen


@pytest.mark.parametrize(
    ("venue", "flag"), [("flowkeeper", "--url flowkeeper=URL"), ("okx", "--api-key okx=FILE")]
)
def test_a_venue_that_needs_an_option_names_it(venue, flag):
    with pytest.raises(ConfigError) as raised:
        _selected(PortfolioOptions(venues=[venue]))
    assert raised.value.remedy == f"add {flag}"
