"""What a trader is shown and told agrees with its wallet, and with a whole member."""

import pytest

from tests.support.figures import figures_of

pytestmark = [pytest.mark.anvil, pytest.mark.long]
KNOWN_MISSES = {"cancel": "trader_cancellation_told"}


@pytest.mark.usefixtures("anvil_binary")
@pytest.mark.parametrize("story", ["profit", "cover", "cancel", "rush", "frozen"])
def test_a_story_meets_its_goals(story):
    module = "tests.support.trader_lives.account_stories"
    assert figures_of(module, story, known_miss=KNOWN_MISSES.get(story, ""))
