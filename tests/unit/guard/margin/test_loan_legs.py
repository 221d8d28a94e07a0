"""A loan as a leg: debt in the group's asset, outdated holdings, and small sales."""

import contextlib
from dataclasses import replace
from decimal import Decimal

import pytest
from msgspec import structs

from keeper.common.errors import ConfigError
from keeper.common.storage.store import Store
from keeper.common.units import USD
from keeper.guard.margin.groups import GroupLeg, HedgeGroup, leg_state
from keeper.guard.margin.hedging import HedgeMonitor
from keeper.guard.margin.matching import HedgeInputs, plan_hedged
from keeper.guard.margin.state import MarginState, margin_account_of
from keeper.guard.margin.store import MarginStore
from keeper.guard.planner import PlannedAccount
from keeper.guard.planner.model import Usage
from keeper.guard.port import AccountReading, ForcedFill, FundingSource, LiquidationEvent
from keeper.guard.rescue import AUTO, GuardSettings, Rescue, RescueMethod
from keeper.guard.setup.pairs import FoundLeg, _check_loans
from keeper.venues.loans.position import Position, TokenPosition
from keeper.venues.margin_account import MarginAccount, MarginHolding

LONG = GroupLeg(b"l", "aave", Decimal(50), "wstETH", Decimal("1.2"))
SHORT = GroupLeg(b"s", "perps", Decimal(-60))
PAIR = HedgeGroup(
    b"p", "ETH", (LONG, SHORT), 600 * USD, one_sided=False, always_wait=True, grace_s=0
)
USDC = TokenPosition(b"u", "USDC", 6, 20_000 * USD, 10**8)
WETH = TokenPosition(b"e", "WETH", 18, 10**19, 2_000 * 10**8)
SETTINGS = GuardSettings(0, AUTO, 0)


def loan(debt, size=50):
    collateral = TokenPosition(b"w", "wstETH", 18, size * 10**18, 2_400 * 10**8, 800_000)
    return Position(bytes(20), 1, 2_000_000, (debt,), (collateral,))


def plan(position, size=60, equity=50_000, capacity=120_000, group=PAIR, closing=False):
    """Return the dollars closed of the loan and of the short in a second plan, and the status."""
    order = FundingSource(
        RescueMethod.UNWIND, "unwind", "", capacity * USD, 4, threshold_ppm=800_000,
        underlying="wstETH",
    )  # fmt: skip
    holding = MarginHolding("ETH", "ETH", Decimal(-size), Decimal(2_000))
    short = MarginState(MarginAccount("perps", "cross", (holding,), Decimal(equity)))
    accounts = {
        b"l": PlannedAccount(SETTINGS, position, (order,)),
        b"s": PlannedAccount(SETTINGS, short, short.reductions()),
    }
    readings = {
        b"l": AccountReading(position, ()),
        b"s": AccountReading(short, (), short.reductions()),
    }
    previous, slices = {}, {group.id: 5_000 * USD} if closing else {}
    for now_s in (100, 110):
        inputs = HedgeInputs(now_s, readings, accounts, previous=previous, slices=slices)
        _, decisions, (status,) = plan_hedged(accounts, {}, [group], inputs)
        previous, group = {group.id: status}, status.group
    closed = [round(sum(one.amount for one in decisions[key].actions) / USD) for key in accounts]
    return closed, status


@pytest.mark.parametrize(
    ("size", "change"),
    [(50, {"size": 30}), (50, {"closing": True}), (50, {"equity": 1_500})],
)
def test_nothing_is_closed_for_a_loop_or_for_outdated_holdings(size, change):
    assert any(plan(loan(USDC, size), **change)[0])
    assert any(plan(loan(replace(WETH, amount=10**15), size), **change)[0])
    assert not any(plan(replace(loan(USDC, size), is_reloading=True), **change)[0])
    closed, status = plan(loan(WETH, size), **change)
    assert not any(closed)
    assert "owes WETH against wstETH" in (status.text or status.cannot_reduce_reason)


def test_withdrawn_collateral_is_never_followed():
    closed, status = plan(loan(USDC, 25))
    assert (closed, status.delta, status.is_warning) == ([0, 0], -60_000 * USD, False)


def test_a_loop_is_refused_by_name():
    with pytest.raises(ConfigError, match="aave:wstETH cannot be a leg: the loan owes WETH"):
        _check_loans(PAIR, [FoundLeg(LONG, Decimal(2_400), margin_account_of(loan(WETH)))])


def test_a_short_is_reduced_by_no_more_than_the_loan_can_sell():
    thin = {"equity": 1_500, "capacity": 6_000}
    assert plan(loan(USDC), **thin)[0] == [0, 6_000]
    assert plan(loan(USDC), size=57, **thin)[0] == [6_000, 0]
    assert plan(loan(USDC), group=structs.replace(PAIR, one_sided=True), **thin)[0][1] > 6_000


def test_a_loan_on_the_short_side_is_not_told_to_sign_an_order():
    planned = PlannedAccount(SETTINGS, replace(loan(WETH), collaterals=(USDC,)), ())
    assert leg_state(PAIR, SHORT, planned).obstacle.endswith("a loan on the short side")


@pytest.mark.parametrize("is_liquidated", [False, True])
def test_a_loans_liquidation_is_followed_without_a_grace_period(is_liquidated):
    holding = MarginHolding("ETH", "ETH", Decimal(-60), Decimal(2_000))
    short = MarginState(MarginAccount("perps", "cross", (holding,), Decimal(50_000)))
    with contextlib.closing(Store(":memory:")) as database:
        monitor = HedgeMonitor(MarginStore(database), None)
        monitor.store.replace_groups([structs.replace(PAIR, grace_s=None)], ())
        monitor.reload()
    for now_s, position in ((100, loan(USDC)), (103, loan(USDC, 25))):
        readings = {
            b"l": AccountReading(position, ()),
            b"s": AccountReading(short, (), short.reductions()),
        }
        accounts = {
            key: PlannedAccount(SETTINGS, one.state, one.reductions)
            for key, one in readings.items()
        }
        monitor.note_liquidations([LiquidationEvent(b"l", "1", "")] * is_liquidated, now_s)
        _, decisions = monitor.plan(accounts, {}, HedgeInputs(now_s, readings, accounts))
    assert [one.amount for one in decisions[b"s"].actions] == [60_000 * USD] * is_liquidated


def test_a_sale_that_waits_for_confirmations_does_not_also_explain_a_withdrawal():
    """The short is deleveraged, the guard sells 10 wstETH, and the owner then withdraws 5."""
    group, previous = structs.replace(PAIR, grace_s=900), {}
    sale = Rescue(b"s" * 32, b"l", RescueMethod.UNWIND, 24_000 * USD, 0, "", 110, 4)
    fill = ForcedFill("f", "ETH", Decimal(12), 108)
    for now_s, long, size in ((100, 50, 60), (112, 40, 48), (114, 35, 48), (116, 35, 48)):
        holding = MarginHolding("ETH", "ETH", Decimal(-size), Decimal(2_000))
        short = MarginState(MarginAccount("perps", "cross", (holding,), Decimal(50_000)))
        position, sales = loan(USDC, long), [sale] if now_s > sale.began_s else []
        accounts = {
            b"l": PlannedAccount(SETTINGS, position, (), Usage(acting=bool(sales))),
            b"s": PlannedAccount(SETTINGS, short, short.reductions()),
        }
        readings = {
            b"l": AccountReading(position, ()),
            b"s": AccountReading(short, (), short.reductions(), forced=(fill,) if sales else ()),
        }
        inputs = HedgeInputs(now_s, readings, accounts, sales, previous)
        _, decisions, (status,) = plan_hedged(accounts, {}, [group], inputs)
        previous, group = {group.id: status}, status.group
        assert not decisions[b"s"].actions, now_s
    assert "coins have left without a known trade" in status.text
