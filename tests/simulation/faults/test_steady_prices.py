"""The guard and the liquidator when a bridge, interest or gas decides the result, and no price."""

import pytest

from tests.support.figures import figures_of

pytestmark = [pytest.mark.anvil, pytest.mark.npm, pytest.mark.long]


@pytest.mark.usefixtures("anvil_binary")
@pytest.mark.parametrize(
    "story",
    [
        "cctp_order",
        "cctp_own_funds",
        "across_order",
        "interest",
        "gas",
        "idle_order",
        "idle_liquidator",
        "idle_own_funds",
    ],
)
def test_a_story_meets_its_goals(story):
    assert figures_of("tests.support.faults.steady_prices", story)
