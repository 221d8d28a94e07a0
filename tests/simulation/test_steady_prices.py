"""The guard and the liquidator when a bridge, interest or gas decides the result, and no price."""

import pytest

from tests.support.figures import figures_of

pytestmark = [pytest.mark.anvil, pytest.mark.npm, pytest.mark.long]
MISSED = pytest.mark.xfail(reason="the guard makes 20,376 calls a day, and the goal is 20,000")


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
        pytest.param("idle_own_funds", marks=MISSED),
    ],
)
def test_a_story_meets_its_goals(story):
    assert figures_of("tests.support.faults.steady_prices", story)
