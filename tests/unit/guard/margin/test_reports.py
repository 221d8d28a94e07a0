"""The commands and the dashboard describe a margin account correctly."""

from types import SimpleNamespace

import pytest
import trio

from keeper.cli.guard.report import explanation
from keeper.guard.adapters.hyperliquid_deposits import DepositOrigin, HookDeposits
from keeper.node.dashboard.guard import GuardDashboard
from keeper.node.doctor.guard import judge
from tests.support.guard_memory import AWAY, USDC, World, now
from tests.support.guard_pairs import PairWorld


async def test_reports_name_the_venue_and_the_direction(autojump_clock):
    world = PairWorld()
    await world.open_pair(reserve=50_000)
    async with world.running() as guard:
        await trio.sleep(30)
        status = guard.statuses()[1]
        line = judge(status, "", live=True, running=True).says
        assert "at hyperliquid is protected" in line
        assert "an adverse price move of" in GuardDashboard.stands(SimpleNamespace(_guard=guard))


async def test_a_command_or_a_restart_uses_the_levels_of_the_running_guard(autojump_clock):
    def reports(guard):
        status = guard.statuses()[1]
        return explanation(guard, status, running=True), judge(status, "", live=True, running=True)

    world = PairWorld()
    await world.open_pair(reserve=50_000)
    async with world.running() as guard:
        await trio.sleep(10)
        calm = guard.statuses()[1].decision.trigger_ppm
        world.exchange.set_mark("ETH", 1_950)
        await trio.sleep(120)
        assert guard.statuses()[1].decision.trigger_ppm > calm
        async with world.running() as other:
            await trio.sleep(1)
            assert reports(other) == reports(guard)
            assert "swing of 2.4%" in dict(reports(other)[0])["levels"]


@pytest.mark.parametrize(
    ("held", "cause"), [(5_000, ""), (0, f"the guard's account has no USDC on chain {AWAY}")]
)
async def test_a_deposit_route_has_a_fee_or_names_its_empty_reserve(autojump_clock, held, cause):
    async def fetch(method, url):
        row = {"finalityThreshold": 1_000, "minimumFee": 1, "forwardFee": {"high": 200_000}}
        return SimpleNamespace(body=[row], error="")

    world = World(0, held)
    origins = {AWAY: DepositOrigin(3, "0x" + "33" * 20, "0x" + USDC.hex())}
    async with world.run():
        await trio.sleep(10)
        deposits = HookDeposits(origins, "http://127.0.0.1:1", world.guard.venues, now, fetch)
        await deposits.refresh(urgent=False)
        (source,) = deposits.sources(world.guard.accounts[0], direct=True)
    assert source.unusable == cause
