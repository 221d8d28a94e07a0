"""Pairs in the planner: the daily cap of moved profit, and legs that cannot be reduced."""

from dataclasses import replace
from decimal import Decimal

import pytest

from keeper.guard.formatting import USD
from keeper.guard.history import DAY_S, Usage
from keeper.guard.margin.pairs import HedgeFacts, Pair, PairLeg, plan_hedged
from keeper.guard.margin.state import MarginState
from keeper.guard.planner import PlannedAccount
from keeper.guard.port import AccountReading, FundingSource, ProfitRoute
from keeper.guard.rescue import AUTO, GuardSettings, Rescue, RescueMethod, RescueState
from keeper.venues.margin_account import Holding, MarginAccount

NOW_S = 1_800_000_000
PAIR = Pair(b"p", "ETH", (PairLeg(b"l", "a", Decimal(50)), PairLeg(b"s", "b", Decimal(-50))), 0)
PROFIT = FundingSource(RescueMethod.BRING, "profit a b", "profit at a", 50_000 * USD, 360)


def plan(size, rescues=()):
    """Plan for a winning long leg, and a short leg that needs more than the cap of $1,000."""
    accounts, readings = {}, {}
    for leg, equity in zip(PAIR.legs, (60_000, 8_000), strict=True):
        holding = Holding("ETH", "ETH", Decimal(size).copy_sign(leg.size), Decimal(2_000))
        state = MarginState(MarginAccount(leg.venue, "", (holding,) * bool(size), Decimal(equity)))
        accounts[leg.account] = PlannedAccount(GuardSettings(0, AUTO, 10**12), state, (), Usage())
        readings[leg.account] = AccountReading(state, ())
    readings[b"l"] = replace(readings[b"l"], withdrawals={"b": ProfitRoute(PROFIT, 1_000 * USD)})
    return plan_hedged(accounts, {}, [PAIR], HedgeFacts(NOW_S, readings, accounts, rescues))


@pytest.mark.parametrize(
    ("age_s", "state", "missing", "dollars"),
    [
        (DAY_S - 1, RescueState.DONE, False, 300),
        (DAY_S, RescueState.DONE, False, 1_000),
        (600, RescueState.FAILED, False, 1_000),
        (600, RescueState.FAILED, True, 300),
    ],
)
def test_the_cap_counts_what_left_or_may_have_left_within_a_day(age_s, state, missing, dollars):
    earlier = Rescue(b"id", b"l", RescueMethod.BRING, 700 * USD, 0, "", NOW_S - age_s, 360)
    earlier = earlier.changed(venue="a", outgoing=True, missing=missing)
    _, decisions, _ = plan(50, [earlier.ended(state, earlier.began_s + 60, "")])
    assert [action.amount for action in decisions[b"l"].actions] == [dollars * USD]


@pytest.mark.parametrize(("size", "weak_legs"), [(50, 2), (0, 0)])
def test_a_leg_that_cannot_be_reduced_is_a_weakness_only_while_it_is_open(size, weak_legs):
    _, _, (status,) = plan(size)
    assert status.weakness.count("its partner: it has no unwind order") == weak_legs
