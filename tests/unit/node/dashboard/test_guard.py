"""The guard's section of the dashboard."""

from dataclasses import replace

import pytest

from keeper.guard.planner import PlannedAccount
from keeper.guard.rescue import Rescue, RescueMethod
from keeper.node.dashboard.guard import TOTAL_LABELS, can_sell_out, total_kind
from tests.unit.guard.planner.test_plan import DEBT, FLOOR, SELL, loan


@pytest.mark.parametrize(
    ("method", "fields", "label"),
    [
        (RescueMethod.REPAY, {}, "Repaid with the keeper's funds"),
        (RescueMethod.REPAY, {"order": b"o"}, "Repaid under protection orders"),
        (RescueMethod.REPAY, {"adds_collateral": True}, "Collateral added to loans"),
        (RescueMethod.REPAY, {"venue": "perps"}, "Margin added at exchanges"),
        (RescueMethod.UNWIND, {"venue": "perps"}, "Positions closed at exchanges"),
        (RescueMethod.TRANSFER, {"venue": "perps", "outgoing": True}, "Profit withdrawn"),
    ],
)
def test_other_actions_are_not_counted_as_repayments(method, fields, label):
    rescue = Rescue(b"", b"", method, 1, 1, "", 0, 0, **fields)
    assert TOTAL_LABELS[total_kind(rescue)] == label


@pytest.mark.parametrize(
    ("fields", "covers"), [({}, True), ({"capacity": DEBT // 2}, False), ({"unusable": "x"}, False)]
)
def test_only_a_sale_of_the_whole_debt_covers_every_fall(fields, covers):
    assert can_sell_out(PlannedAccount(FLOOR, loan(1_500_000), [replace(SELL, **fields)])) is covers
