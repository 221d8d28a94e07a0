"""The commands and the dashboard describe a margin account correctly."""

from contextlib import closing
from decimal import Decimal
from types import SimpleNamespace

import pytest
import trio

from keeper.cli.guard.report import explanation
from keeper.common.storage.store import Store
from keeper.common.units import NO_DEBT, USD, ChainId
from keeper.guard.adapters.hyperliquid_deposits import DepositOrigin, HookDeposits
from keeper.guard.dashboard.sections import GuardDashboard
from keeper.guard.doctor import grade_account
from keeper.guard.margin.groups import GroupLeg, HedgeGroup
from keeper.guard.margin.matching import HedgeInputs, plan_hedged
from keeper.guard.margin.state import MarginState
from keeper.guard.planner import PlannedAccount
from keeper.guard.port import AccountReading, FundingSource
from keeper.guard.rescue import AUTO, GuardSettings, RescueMethod
from keeper.node.dashboard.event_log import EventLog
from keeper.node.doctor.finding import Grade
from keeper.transactions.request import Mode
from keeper.venues.loans.position import Position, TokenPosition
from keeper.venues.margin_account import MarginAccount, MarginHolding
from tests.support.guard.memory_chains import AWAY, USDC, GuardEnv
from tests.support.guard.pairs import LONG, PairEnv


@pytest.mark.slow
async def test_reports_name_the_venue_and_the_direction(autojump_clock):
    env = PairEnv()
    await env.open_pair(reserve=50_000)
    async with env.running() as guard:
        await trio.sleep(30)
        status = guard.statuses()[1]
        line = grade_account(status, "", live=True, running=True).message
        assert "at hyperliquid is protected" in line
        with closing(Store(":memory:")) as store:
            assert "% against it" in GuardDashboard(guard, EventLog(store)).status_sentence()


@pytest.mark.slow
async def test_a_command_or_a_restart_uses_the_levels_of_the_running_guard(autojump_clock):
    def reports(guard):
        status = guard.statuses()[1]
        return explanation(guard, status, running=True), grade_account(
            status, "", live=True, running=True
        )

    env = PairEnv()
    await env.open_pair(reserve=50_000)
    async with env.running() as guard:
        await trio.sleep(10)
        calm = guard.statuses()[1].decision.trigger_ppm
        env.exchange.set_mark("ETH", 1_950)
        await trio.sleep(120)
        assert guard.statuses()[1].decision.trigger_ppm > calm
        async with env.running() as other:
            await trio.sleep(1)
            assert reports(other) == reports(guard)
            assert "swing of 2.4%" in dict(reports(other)[0])["levels"]


@pytest.mark.parametrize(
    ("below_ppm", "capacity", "warning"),
    [
        (2_000_000, 14_000, "sells at most $14,000 of its $20,000"),
        (1_100_000, 14_000, "sign one with `keeper guard order --hedge`"),
        (NO_DEBT, 9_000, "can sell only $9,000 of its $20,000"),
        (NO_DEBT, 19_800, ""),
    ],
)
def test_a_loan_that_cannot_follow_the_whole_short_is_reported_beforehand(
    below_ppm, capacity, warning
):
    debt = TokenPosition(b"u", "USDC", 6, 14_000 * USD, 10**8)
    collateral = TokenPosition(b"w", "WETH", 18, 10**19, 2_000 * 10**8, 830_000)
    loan = Position(bytes(20), ChainId(1), 1_185_000, (debt,), (collateral,))
    order = FundingSource(
        RescueMethod.UNWIND, "unwind", "", capacity * USD, 4, threshold_ppm=830_000,
        below_ppm=below_ppm, underlying="ETH",
    )  # fmt: skip
    holding = MarginHolding("ETH", "ETH", Decimal(-10), Decimal(2_000))
    short = MarginState(MarginAccount("hyperliquid", "cross", (holding,), Decimal(5_000)))
    legs = GroupLeg(b"l", "aave", Decimal(10)), GroupLeg(b"s", "hyperliquid", Decimal(-10))
    settings = GuardSettings(1_000_000, AUTO, 0)
    accounts = {
        b"l": PlannedAccount(settings, loan, (order,)),
        b"s": PlannedAccount(settings, short, short.reductions()),
    }
    readings = {key: AccountReading(planned.state, ()) for key, planned in accounts.items()}
    pair = HedgeGroup(b"p", "ETH", legs, 200 * USD)
    (status,) = plan_hedged(accounts, {}, [pair], HedgeInputs(0, readings, accounts))[2]
    assert warning in status.cannot_reduce_reason
    assert bool(warning) == bool(status.cannot_reduce_reason)


@pytest.mark.slow
@pytest.mark.parametrize("mode", [Mode.LIVE, Mode.SHADOW])
async def test_explain_and_doctor_name_a_leg_that_cannot_follow(autojump_clock, mode):
    env = PairEnv()
    await env.open_pair(reserve=50_000)
    await env.approve(LONG, days=0)
    async with env.running(mode) as guard:
        await trio.sleep(10)
        short = guard.statuses()[1]
        finding = grade_account(short, "", live=guard.live, running=True)
        assert finding.grade is Grade.WARNING
        for text in (str(finding), dict(explanation(guard, short, running=True))["protection"]):
            assert "hyperliquid cannot follow its partner" in text


@pytest.mark.parametrize(
    ("held", "cause"), [(5_000, ""), (0, f"the guard's account has no USDC on chain {AWAY}")]
)
async def test_a_deposit_route_has_a_fee_or_names_its_empty_reserve(autojump_clock, held, cause):
    async def fetch(method, url):
        row = {"finalityThreshold": 1_000, "minimumFee": 1, "forwardFee": {"high": 200_000}}
        return SimpleNamespace(body=[row], error="")

    env = GuardEnv(0, held)
    origins = {AWAY: DepositOrigin(3, "0x" + "33" * 20, "0x" + USDC.hex())}
    async with env.run():
        await trio.sleep(10)
        deposits = HookDeposits(origins, "http://127.0.0.1:1", env.guard.venues, fetch)
        await deposits.refresh(urgent=False)
        (source,) = deposits.sources(env.guard.accounts[0], direct=True)
    assert source.unusable == cause
