"""The replacement schedule of each sender."""

import re
from pathlib import Path

from keeper.transactions.executor import FEE_SCHEDULES
from keeper.transactions.request import SenderRole


def test_the_documented_replacement_delays_are_in_force():
    page = (Path(__file__).parents[3] / "docs/explanation/transactions.md").read_text()
    sentence = r"(\d+), (\d+) or (\d+) blocks \(urgent, settlement, housekeeping\)"
    documented = re.search(sentence, " ".join(page.split())).groups()
    roles = SenderRole.URGENT, SenderRole.SETTLEMENT, SenderRole.HOUSEKEEPING
    assert [FEE_SCHEDULES[role].replace_after for role in roles] == list(map(int, documented))
