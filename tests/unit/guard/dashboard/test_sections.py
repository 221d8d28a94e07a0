"""The guard's section of the dashboard."""

from dataclasses import replace

import pytest
import trio

from keeper.common.units import USD
from keeper.guard.dashboard.sections import TOTAL_LABELS, can_sell_out, total_kind
from keeper.guard.drafts import draft_of
from keeper.guard.planner import Action, PlannedAccount
from keeper.guard.rescue import Rescue, RescueMethod, RescueState
from tests.support.guard_memory_chains import GuardEnv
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


async def test_a_sale_beyond_the_debt_is_announced_with_the_debt(autojump_clock):
    async with GuardEnv().run() as env:
        await trio.sleep(10)
        now_s = env.clock.unix_s()
        sale = draft_of(env.guard.statuses()[0], Action(SELL, 19_000 * USD), now_s)
        await env.guard.journal.save([sale.ended(RescueState.DONE, now_s, "")], now_s)
        await trio.sleep(10)
    assert env.messages[0][0].endswith("was rescued: $12,000.00 repaid by selling collateral")
