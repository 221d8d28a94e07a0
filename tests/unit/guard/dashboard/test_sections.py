"""The guard's section of the dashboard."""

import re
from dataclasses import replace

import pytest
import trio

from keeper.cli.guard.report import explanation
from keeper.common.units import USD
from keeper.guard.dashboard.sections import TOTAL_LABELS, can_sell_out, total_kind
from keeper.guard.doctor import grade_account
from keeper.guard.drafts import draft_of
from keeper.guard.planner import Action, PlannedAccount
from keeper.guard.rescue import Rescue, RescueMethod, RescueState
from keeper.guard.status import as_reported
from keeper.node.doctor.finding import Grade
from keeper.node.monitoring.alert_tracker import AlertResolved
from tests.support.guard.memory_chains import GuardEnv
from tests.unit.guard.planner.sample_loans import DEBT, FLOOR, SELL, loan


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


@pytest.mark.slow
@pytest.mark.parametrize(("share_left", "next_day"), [(0, "liquidated"), (0.5, "protected")])
async def test_a_liquidated_loan_is_not_shown_as_protected(autojump_clock, share_left, next_day):
    async with GuardEnv(20_000 if share_left else 0).run() as env:
        await trio.sleep(30)
        account = env.accounts[0]
        env.home.state["debt", account.owner] = int(12_000 * USD * share_left)
        env.coins[account.owner] //= 2
        env.liquidated.append(account.owner)
        await trio.sleep(60)

        def shown():
            row = env.dashboard.row("0x" + account.key.hex())
            assert (row["state"] == "fine") is (row["standing"] == "protected")
            reported = {"guards": [env.guard.status()[0] | {"account": "0x" + account.owner.hex()}]}
            # A command reads the account itself, and has no history.
            read = as_reported(replace(env.guard.statuses()[0], liquidation=""), reported)
            finding = grade_account(read, "", live=True, running=True)
            assert (finding.grade is Grade.OK) is (row["standing"] == "protected")
            return {
                row["standing"],
                reported["guards"][0]["protection"],
                dict(explanation(env.guard, read, running=True))["protection"].partition(":")[0],
                finding.message.partition(":")[0].split()[-1],
            }

        gauge = re.findall(
            r'keeper_guard_protection\{.*state="(\w+)"', env.metrics.exposition().decode()
        )
        assert gauge == ["liquidated"]
        assert (shown(), env.dashboard.status_sentence()) == ({"liquidated"}, "")
        ended = [change.text for change in env.changes if isinstance(change, AlertResolved)]
        assert ended == ([] if share_left else ["No longer checked: An account is unprotected"])
        env.dashboard_clock.start_s += 86_400
        assert shown() == {next_day}
