"""A funding source that is added through the interface alone, in the whole guard."""

import pytest
import trio

from keeper.bridges.port import BridgeCall
from keeper.chain.port import Call, Simulation
from keeper.common.abi import balance_of
from keeper.common.condition import check
from keeper.common.formatting import short
from keeper.common.units import USD
from keeper.guard.dashboard.alerts import AccountConditions
from keeper.guard.loans import directory
from keeper.guard.loans.funding import approvals
from keeper.guard.port import NOT_CHECKED, FundingSource, Reserve
from keeper.guard.rescue import Rescue, RescueMethod, RescueState
from keeper.guard.sources.own_funds import OwnFunds
from keeper.guard.sources.port import LoanSource, SourceOffer
from tests.support.guard.memory_chains import AWAY, HOME, KEEPER, POOL, USDC, GuardEnv

HELD = Call(USDC, balance_of(KEEPER))


class Savings(LoanSource):
    """Repays from a balance that it reads itself."""

    problem = ""

    def owns(self, rescue):
        return rescue.source == "savings"

    def reads(self, markets, debts):
        return [HELD]

    def offers(self, loan, reading):
        terms = FundingSource(
            RescueMethod.REPAY, "savings", "the savings", loan.position.debt, reading.seconds,
            reserve="savings",
        )  # fmt: skip
        yield SourceOffer(terms, Reserve("the savings", int.from_bytes(reading.outputs[HELD])))

    async def prepare(self, drafts, reading):
        return [self._repayment(draft, reading.loans[draft.account]) for draft in drafts]

    def _repayment(self, draft, loan):
        (debt,) = loan.position.debts
        call = loan.market.repay(loan.account.owner, debt, draft.amount, None)
        sends = *approvals(call, debt.token, 0, draft.amount), call
        return draft.changed(sends=sends, paid_from="savings")

    def conditions(self):
        yield check("cancellation", short((1).to_bytes(20)), self.problem)


async def test_a_new_source_is_planned_sent_and_counted_against_the_limit(
    autojump_clock, monkeypatch
):
    monkeypatch.setattr(directory, "SOURCES", (Savings,))
    async with GuardEnv(20_000).run() as env:
        for problem, state in (("", "protected"), ("a doubt", "degraded")):
            monkeypatch.setattr(Savings, "problem", problem)
            await trio.sleep(10)
            protection = env.guard.statuses()[0].protection
            assert (protection.state, problem in protection.reason) == (state, True)
        env.price = 1_750
        await trio.sleep(40)
        (rescue,), (status,) = env.rescues(), env.guard.statuses()
        assert (rescue.source, rescue.state) == ("savings", RescueState.DONE)
        assert env.health() == pytest.approx(1_600_000, rel=0.001)
        assert status.planned.budget.spent == env.repaid() == rescue.amount


@pytest.mark.parametrize("method", ["offers", "prepare"])
async def test_a_source_that_raises_is_named_and_the_next_one_pays(
    autojump_clock, monkeypatch, method
):
    def broken(*_):
        raise KeyError("a bug")

    monkeypatch.setattr(directory, "SOURCES", (Savings, OwnFunds))  # the savings cost no gas
    monkeypatch.setattr(Savings, method, broken)
    async with GuardEnv(20_000).run() as env:
        await trio.sleep(10)
        calm, env.price = env.guard.statuses()[0].protection, 1_750
        await trio.sleep(40)
        assert env.health() == pytest.approx(1_600_000, rel=0.001)
        assert "internal error: KeyError('a bug')" in calm.reason + env.rescues()[0].result


@pytest.mark.parametrize(("beyond_debt", "dollars"), [(-11_000, 0), (1_000, 0), (40_000, 2_000)])
async def test_the_fee_cap_is_the_penalty_or_a_twentieth_of_a_sale_beyond_the_debt(
    autojump_clock, monkeypatch, beyond_debt, dollars
):
    async def prepare(self, drafts, reading):
        return [draft.changed(sends=(BridgeCall(HOME, POOL, b""),)) for draft in drafts]

    monkeypatch.setattr(directory, "SOURCES", (Savings,))
    monkeypatch.setattr(Savings, "prepare", prepare)
    async with GuardEnv().run() as env:
        (status,), venues = env.guard.statuses(), env.guard.venues
        loan = status.planned.state
        amount = loan.debt + beyond_debt * USD
        draft = Rescue(b"id", status.account.key, RescueMethod.UNWIND, amount, 0, "", 0, 0)
        (rescue,) = await venues.for_account(status.account).prepare(
            [draft.changed(source="savings")]
        )
        assert rescue.fee_cap == venues.balances.to_wei(HOME, dollars * USD or loan.at_stake)


async def test_a_first_check_raises_an_alert_only_if_it_does_not_end(autojump_clock, monkeypatch):
    terms = FundingSource(RescueMethod.REPAY, "savings", "the savings", 0, 0, unusable=NOT_CHECKED)
    monkeypatch.setattr(directory, "SOURCES", (Savings,))
    monkeypatch.setattr(Savings, "offers", lambda *_: [SourceOffer(terms)])
    async with GuardEnv(20_000).run() as env:
        for state, alerts in (("unknown", []), ("unprotected", ["unprotected"])):
            await trio.sleep(10)
            (status,) = env.guard.statuses()
            found = AccountConditions().step(0, [status], "0x11", live=True)
            assert status.protection.state == state
            assert [one.kind for one in found if one.state == "bad"] == alerts


@pytest.mark.parametrize(("funds", "chain"), [((20_000, 0), HOME), ((0, 20_000), AWAY)])
async def test_the_keepers_own_rescue_is_simulated(autojump_clock, funds, chain):
    env = GuardEnv(*funds)
    env.chains[chain].simulation = Simulation(False, b"", reason="execution reverted: 29")
    async with env.run():
        await trio.sleep(30)
        protection = env.guard.statuses()[0].protection
        assert protection.state == "degraded"
        assert "failed: the pool's reserve is paused" in protection.reason
        env.chains[chain].simulation = Simulation(True, b"\1", 2_000_000)
        await trio.sleep(30)
        (status,) = env.guard.statuses()
        assert status.protection.state == "protected"
        assert {need.chain: need.units for need in status.gas}[chain] == 2_500_000
