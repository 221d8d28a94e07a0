"""The guard's reports name each quantity, its assumption, and each chain that lacks gas."""

from dataclasses import replace
from unittest.mock import MagicMock

import pytest
import trio

from keeper.cli.guard.report import covered_text, explanation, time_to_liquidation_text
from keeper.common.units import USD
from keeper.guard.planner import Shortage
from keeper.guard.protection import ProtectionState
from keeper.guard.status import OrderAdvice
from keeper.venues.loans.trigger import VOLATILE_RULE
from tests.support.guard.memory_chains import AWAY, HOME, GuardEnv
from tests.unit.guard.planner.sample_loans import HERE, decide, loan


@pytest.mark.parametrize(
    ("there", "empty", "listed"),
    [
        (5_000, [], []),
        (5_000, [HOME], [HOME]),
        (5_000, [AWAY], [AWAY]),
        (5_000, [HOME, AWAY], [HOME, AWAY]),
        (0, [HOME, AWAY], [HOME]),
    ],
)
async def test_missing_gas_is_a_step(autojump_clock, there, empty, listed):
    env = GuardEnv(0, there)
    for chain in empty:
        env.chains[chain].native = 0
    async with env.run():
        await trio.sleep(10)
        rows = explanation(env.guard, env.guard.statuses()[0], running=True)
    steps = [text for name, text in rows if name == "to do" and "gas" in text]
    assert [step.partition(" as ")[2] for step in steps] == [
        f"gas on chain {chain} to 0x{'11' * 20}" for chain in listed
    ]


async def test_status_shows_a_mined_rescue_as_finished(autojump_clock):
    env, shown = GuardEnv(5_000, 0), []
    async with env.run():
        env.price = 1_750
        for _ in range(40):
            await trio.sleep(1)
            shown += env.guard.status()[0]["open"]
    assert "below" in shown[0]
    assert shown[-1].endswith("has finished and awaits finality")


@pytest.mark.parametrize(
    ("health", "bound"),
    [
        (1_117_000, "possibly under 60 s"),
        (1_120_000, "at least 60 s"),
        (1_400_000, "at least 20 min"),
    ],
)
def test_the_time_to_liquidation_has_a_number_and_its_assumption(health, bound):
    assert time_to_liquidation_text(VOLATILE_RULE, health) == (
        f"{bound} if the worst known crash began now and nobody acted"
    )


def test_the_coverage_compares_the_fall_with_and_without_funds():
    decision = decide(1_400_000, [HERE], reserves={"here": 4_000 * USD})
    assert covered_text(loan(1_400_000), decision, sells=False) == (
        "it survives a sudden fall of 28 %, and the funds cover a gradual fall of 57 %"
    )


def test_the_coverage_says_why_the_guard_adds_nothing():
    assert covered_text(loan(1_400_000), None, sells=True) == (
        "a fall of 28 % by the position alone; the guard has no usable funds;"
        " selling part of the position is not counted"
    )


@pytest.mark.parametrize("state", [ProtectionState.PROTECTED, ProtectionState.DEGRADED])
async def test_a_loan_that_a_sale_protects_has_no_cause_to_remove(autojump_clock, state):
    async with GuardEnv().run() as env:
        await trio.sleep(10)
        (status,) = env.guard.statuses()
        protection = replace(status.protection, state=state, shortage=Shortage.FUNDS)
        order = MagicMock(limit_left=0, until=0, unusable="", warning="", condition="")
        status = replace(status, protection=protection, orders=(order,), advice=OrderAdvice())
        rows = explanation(env.guard, status, running=True)
    assert ("add collateral yourself" in str(rows)) is (state is ProtectionState.DEGRADED)
