"""The report of `keeper guard add` and `explain` has a step for each chain that lacks gas."""

import pytest
import trio

from keeper.cli.guard.report import explanation
from tests.support.guard_memory_chains import AWAY, HOME, GuardEnv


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
    assert [step.partition(";")[0] for step in steps] == [
        f"Send gas on chain {chain} to 0x{'11' * 20}" for chain in listed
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
