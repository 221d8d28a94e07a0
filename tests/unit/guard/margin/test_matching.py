"""Pairs in the planner: the daily cap of moved profit, and legs that cannot be reduced."""

from dataclasses import replace
from decimal import Decimal

import pytest
from msgspec import structs

from keeper.common.units import USD
from keeper.guard.history import DAY_S, Usage
from keeper.guard.margin.allowance import WAITING
from keeper.guard.margin.groups import GroupLeg, HedgeGroup
from keeper.guard.margin.matching import GroupStatus, HedgeInputs, plan_hedged
from keeper.guard.margin.state import MarginState
from keeper.guard.planner import PlannedAccount
from keeper.guard.port import AccountReading, FundingSource, ProfitRoute
from keeper.guard.rescue import AUTO, GuardSettings, Rescue, RescueMethod, RescueState
from keeper.venues.margin_account import MarginAccount, MarginHolding

NOW_S = 1_800_000_000
PAIR = HedgeGroup(
    b"p", "ETH", (GroupLeg(b"l", "a", Decimal(50)), GroupLeg(b"s", "b", Decimal(-50))), 0
)
PROFIT = FundingSource(RescueMethod.TRANSFER, "profit a b", "profit at a", 50_000 * USD, 360)
WALLET = FundingSource(RescueMethod.REPAY, "transfer", "", 0, 3, "wallet")


def plan(size, rescues=(), cap=1_000 * USD, sources=(WALLET,), limit=10**12, to="b"):
    """Plan for a winning long leg, and a short leg that needs more than $1,000."""
    accounts, readings = {}, {}
    for leg, equity in zip(PAIR.legs, (60_000, 8_000), strict=True):
        holding = MarginHolding("ETH", "ETH", Decimal(size).copy_sign(leg.size), Decimal(2_000))
        state = MarginState(MarginAccount(leg.venue, "", (holding,) * bool(size), Decimal(equity)))
        own = sources if leg.account == b"s" else ()
        accounts[leg.account] = PlannedAccount(GuardSettings(0, AUTO, limit), state, own, Usage())
        readings[leg.account] = AccountReading(state, ())
    readings[b"l"] = replace(readings[b"l"], withdrawals={to: ProfitRoute(PROFIT, cap)})
    reserves = {source.reserve: source.capacity for source in sources}
    return plan_hedged(accounts, reserves, [PAIR], HedgeInputs(NOW_S, readings, accounts, rescues))


@pytest.mark.parametrize(
    ("age_s", "state", "missing", "dollars"),
    [
        (DAY_S - 1, RescueState.DONE, False, 300),
        (DAY_S, RescueState.DONE, False, 1_000),
        (600, RescueState.FAILED, False, 1_000),
        (600, RescueState.FAILED, True, 300),
    ],
)
def test_the_cap_counts_withdrawals_of_the_last_day_including_unconfirmed_ones(
    age_s, state, missing, dollars
):
    earlier = Rescue(b"id", b"l", RescueMethod.TRANSFER, 700 * USD, 0, "", NOW_S - age_s, 360)
    earlier = earlier.changed(venue="a", outgoing=True, missing=missing)
    _, decisions, _ = plan(50, [earlier.ended(state, earlier.began_s + 60, "")])
    assert [action.amount for action in decisions[b"l"].actions] == [dollars * USD]


@pytest.mark.parametrize(
    ("change", "dollars", "problem"),
    [
        ({"limit": 400 * USD}, 400, ""),
        ({"limit": 0}, 0, "its daily limit is used up"),
        ({"sources": ()}, 0, "it has no route"),
        ({"sources": (replace(WALLET, unusable="no gas"),)}, 0, "for b: no gas"),
        ({"to": "c"}, 0, "lists c, where no leg is, and not b"),
    ],
)
def test_only_profit_that_the_loser_can_use_is_withdrawn(change, dollars, problem):
    _, decisions, (status,) = plan(50, **change)
    assert sum(action.amount for action in decisions[b"l"].actions) == dollars * USD
    assert problem in status.cannot_reduce_reason


@pytest.mark.parametrize("was_used", [False, True])
def test_profit_that_never_appeared_is_reported_and_not_withdrawn_again(was_used):
    (action,) = plan(50, cap=10**12)[1][b"l"].actions
    done = Rescue(b"id", b"l", PROFIT.method, action.amount, 0, "", NOW_S - 600, 360)
    done = done.ended(RescueState.DONE, NOW_S - 100, "")
    sent = done.changed(venue="a", outgoing=True, source=PROFIT.id)
    used = done.changed(account=b"s", paid_from=WALLET.reserve, began_s=NOW_S - 200)
    _, decisions, (status,) = plan(50, [sent, used] if was_used else [sent], cap=10**12)
    assert bool(decisions[b"l"].actions) is was_used
    assert ("has not appeared" in status.cannot_reduce_reason) is not was_used


@pytest.mark.parametrize(("size", "weak_legs"), [(50, 2), (0, 0)])
def test_a_leg_that_cannot_be_reduced_is_reported_only_while_it_is_open(size, weak_legs):
    _, _, (status,) = plan(size)
    assert status.cannot_reduce_reason.count("its partner: it has no unwind order") == weak_legs


def test_profit_is_withdrawn_only_for_what_the_reserves_lack():
    def withdrawn(reserve):
        source = FundingSource(RescueMethod.TRANSFER, "bring", "bring", reserve, 360, "wallet")
        _, decisions, _ = plan(50, cap=50_000 * USD, sources=(source,))
        return sum(action.amount for action in decisions[b"l"].actions)

    assert withdrawn(100 * USD) - withdrawn(400 * USD) == 300 * USD


@pytest.mark.parametrize(("maintenance", "at_stake"), [(0, 1_000), (2_500, 2_500)])
def test_the_maintenance_margin_or_one_percent_of_the_value_is_at_stake(maintenance, at_stake):
    holding = MarginHolding("ETH", "ETH", Decimal(50), Decimal(2_000))
    account = MarginAccount("a", "", (holding,), Decimal(8_000), Decimal(maintenance))
    assert MarginState(account).at_stake == at_stake * USD


@pytest.mark.parametrize(("isolated", "least", "most"), [(False, 85, 95), (True, 25, 30)])
def test_an_isolated_position_survives_the_slippage_of_its_own_reduction(isolated, least, most):
    holding = MarginHolding("ETH", "ETH", Decimal(50), Decimal(2_000))
    account = MarginAccount("a", "", (holding,), Decimal(2_000), isolated=isolated)
    state = MarginState(account, swing=0.1)
    amount = state.needs(state.reductions()[0], state.rule.unwind_to_ppm)
    assert least < amount / (1_000 * USD) < most
    assert (state.rule.unwind_below_ppm > 1_200_000) == isolated


SALE = Rescue(b"id", b"s", RescueMethod.UNWIND, 20_000 * USD, 0, "", NOW_S - 31, 1)


def waits(sizes, usage, stall=None, **long_source):
    """Return whether the short's reduction waits for the long in the second of two plans."""
    accounts, readings = {}, {}
    for leg, size in zip(PAIR.legs, sizes, strict=True):
        holding = MarginHolding("ETH", "ETH", Decimal(size), Decimal(2_000))
        state = MarginState(MarginAccount(leg.venue, "", (holding,), Decimal(50_000)))
        (source,) = state.reductions()
        own = (replace(source, **long_source), usage) if size > 0 else (source, Usage())
        accounts[leg.account] = PlannedAccount(GuardSettings(0, AUTO, 0), state, own[:1], own[1])
        readings[leg.account] = AccountReading(state, (), own[:1])
    group = structs.replace(PAIR, one_sided=False, counted_s=NOW_S - 60)
    status, own = GroupStatus(group, stall=stall), [SALE.ended(RescueState.DONE, NOW_S - 30, "")]
    for _ in range(2):
        inputs = HedgeInputs(NOW_S, readings, accounts, own, {group.id: status})
        planned, _, (status,) = plan_hedged(accounts, {}, [group], inputs)
    return planned[b"s"].sources[0].unusable.startswith(WAITING)


@pytest.mark.parametrize(("age_s", "expected"), [(12, False), (25, True)])
def test_a_reduction_waits_while_the_followers_transaction_is_overdue(age_s, expected):
    sale = Rescue(b"id", b"l", RescueMethod.UNWIND, 20_000 * USD, 0, "", NOW_S - age_s, 12)
    assert waits((50, -40), Usage(acting=True, pending=sale)) is expected


def test_an_earlier_refusal_holds_nothing_back_once_the_trader_has_grown_the_group():
    assert not waits((70, -60), Usage(), stall=("refused", Decimal(1)))


def test_a_reduction_waits_for_a_loan_whose_order_can_sell_nothing():
    assert waits((50, -50), Usage(), capacity=0, threshold_ppm=800_000)


LATER_S = NOW_S + 8 * 3_600


def test_waits_from_before_the_clock_was_set_back_begin_again():
    status = GroupStatus(PAIR, open_since_s=LATER_S, empty_since_s=LATER_S)
    assert status.until(NOW_S) == GroupStatus(PAIR, open_since_s=NOW_S, empty_since_s=NOW_S)


@pytest.mark.parametrize(
    ("counted_s", "began_s", "follows"),
    [
        (LATER_S, NOW_S - 1, True),
        (LATER_S, LATER_S + 1, True),
        (NOW_S - 3, NOW_S - 600, False),
        (0, NOW_S - 30, False),
    ],
)
def test_only_a_reduction_since_the_last_match_is_followed_at_once(counted_s, began_s, follows):
    accounts, readings = {}, {}
    for leg, size in zip(PAIR.legs, (50, -40), strict=True):
        holding = MarginHolding("ETH", "ETH", Decimal(size), Decimal(2_000))
        state = MarginState(MarginAccount(leg.venue, "", (holding,), Decimal(50_000)))
        own = tuple(state.reductions())
        accounts[leg.account] = PlannedAccount(GuardSettings(0, AUTO, 0), state, own, Usage())
        readings[leg.account] = AccountReading(state, (), own)
    sale = SALE.changed(began_s=began_s).ended(RescueState.DONE, began_s + 1, "")
    group = structs.replace(PAIR, counted_s=counted_s)
    _, decisions, _ = plan_hedged(
        accounts, {}, [group], HedgeInputs(NOW_S, readings, accounts, [sale])
    )
    assert bool(decisions[b"l"].actions) is follows


def test_an_imminent_leg_pays_at_most_its_share_of_a_liquidation_beyond_the_ordinary_limit():
    accounts, readings = {}, {}
    for leg, equity in zip(PAIR.legs, (4_900, 50_000), strict=True):
        holding = MarginHolding("ETH", "ETH", leg.size, Decimal(2_000))
        account = MarginAccount(leg.venue, "", (holding,), Decimal(equity))
        state = MarginState(account, swing=0.06 * (leg.size > 0))
        own = state.reductions()
        accounts[leg.account] = PlannedAccount(GuardSettings(0, AUTO, 0), state, own, Usage())
        readings[leg.account] = AccountReading(state, (), own)
    group = structs.replace(PAIR, max_reduce_ppm=50_000)
    _, decisions, _ = plan_hedged(accounts, {}, [group], HedgeInputs(NOW_S, readings, accounts))
    (order,) = decisions[b"l"].actions
    assert Decimal("0.02") < 1 - order.limit / 2_000 <= Decimal("0.05") + Decimal("0.01")
