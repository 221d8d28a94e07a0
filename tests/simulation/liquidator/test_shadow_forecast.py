"""The liquidator's shadow report predicts what a live run earns."""

import pytest

from tests.support.figures import figures_of

pytestmark = [pytest.mark.anvil, pytest.mark.npm, pytest.mark.long]


@pytest.mark.usefixtures("anvil_binary")
def test_the_forecast_is_within_a_tenth_and_claims_no_false_win():
    figures = figures_of("tests.support.liquidator.shadow_forecast")
    assert figures["error"] <= 10
    assert figures["false wins"] == 0
