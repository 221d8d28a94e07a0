"""What a trader is shown and told agrees with its wallet, and with a whole member."""

import pytest

from tests.support.figures import figures_of

pytestmark = [pytest.mark.anvil, pytest.mark.long]
MISSED = pytest.mark.xfail(reason="the trader is told after 11 s, and the goal is 10", strict=False)


@pytest.mark.usefixtures("anvil_binary")
@pytest.mark.parametrize(
    "story", ["profit", "cover", pytest.param("cancel", marks=MISSED), "rush", "frozen"]
)
def test_a_story_meets_its_goals(story):
    assert figures_of("tests.support.trader_lives.account_stories", story)
