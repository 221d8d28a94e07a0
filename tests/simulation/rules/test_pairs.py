"""No two actions of an owner commit the same dollar, and the checker notices when they do."""

from dataclasses import replace
from random import Random

import pytest

from tests.support.pairs.checker import (
    AFFORDABLE_ACTIONS,
    AFFORDABLE_SHARE,
    Move,
    check,
    pairs,
)
from tests.support.pairs.guards import GUARDS
from tests.support.pairs.worlds import EVENT_VIEW, ONE_OF_EACH, WORLDS

USDC = WORLDS["usdc"]


def assert_is_safe(outcome):
    assert outcome.violations == {}
    assert outcome.insurance_usd == 0
    assert not outcome.needless_holds


@pytest.mark.parametrize(
    ("world", "case"),
    [
        ("usdc", (Move("lend A", 0), Move("lose B", 2))),
        ("forgery", (Move("withdraw USDC", 0), Move("lend A", EVENT_VIEW))),
        ("migration", (Move("lend A", 2), Move("lend A", 6))),
    ],
    ids=["lent dollars back a credit", "forged dollars are lent", "moved dollars are lent again"],
)
def test_a_loan_commits_no_dollar_twice(world, case):
    after = check(WORLDS[world], [case])
    assert_is_safe(after)
    assert after.served == {case[0].action: 1}


def test_an_exit_on_the_venues_chain_does_not_hide_a_loss_from_a_withdrawal():
    world = WORLDS["venue-exit"]
    cases = [(Move("stop A", view), Move("withdraw during exit A", view + 1)) for view in (0, 1)]
    outcome = check(world, cases)
    assert_is_safe(outcome)
    assert outcome.served == {"stop A": 2}


@pytest.mark.parametrize(
    "case",
    [
        (Move("cancel withdrawal", 0), Move("lend A", 4)),
        (Move("withdraw USDC", 0), Move("withdraw USDC", 1)),
    ],
    ids=["cancelled", "replaced"],
)
def test_an_ended_request_holds_no_funds(case):
    world = replace(USDC, delay=1)
    outcome = check(world, [case])
    assert_is_safe(outcome)
    assert not outcome.needless_holds
    assert not outcome.unserved


def test_a_deposit_that_an_earlier_release_takes_backs_no_credit():
    """An exit empties the balance first, so the sealed release waits for the next deposit."""
    world = replace(WORLDS["exit"], has_allowance=True, delay=1)
    emptying = (Move("withdraw USDC", 0), Move("exit", 3), Move("cancel exit", 3))
    case = (*emptying, Move("deposit", 7), Move("deposit", 7), Move("lose A", 7))
    assert_is_safe(check(world, [case]))


@pytest.mark.slow
def test_no_two_ways_to_spend_collateral_use_the_same_dollar():
    outcome = check(USDC, pairs(USDC, ONE_OF_EACH))
    assert_is_safe(outcome)
    assert set(outcome.served) == set(ONE_OF_EACH)


@pytest.mark.slow
def test_both_actions_of_an_affordable_pair_are_served():
    outcome = check(USDC, pairs(USDC, AFFORDABLE_ACTIONS), share=AFFORDABLE_SHARE)
    assert_is_safe(outcome)
    assert not outcome.unserved


@pytest.mark.slow
@pytest.mark.parametrize("world", WORLDS.values(), ids=WORLDS)
def test_a_sample_of_pairs_keeps_the_invariant(world):
    outcome = check(world, Random(0).sample(pairs(world), 16))
    assert_is_safe(outcome)
    assert outcome.served


@pytest.mark.slow
@pytest.mark.parametrize("guard", GUARDS.values(), ids=GUARDS)
def test_control_a_removed_guard_is_noticed(guard):
    assert guard.violations()


def test_eight_seeds_begin_each_pair_in_each_view_around_an_event():
    world = WORLDS["forgery"]
    cases = {case for seed in range(8) for case in pairs(world, seed=seed)}
    assert len(cases) == len(world.actions) ** 2 * len(world.distances) * 8


@pytest.mark.parametrize(("share", "loans"), [(0.45, 2), (0.55, 1)])
def test_a_hedged_owner_can_lend_all_but_the_margin_of_its_larger_side(share, loans):
    case = (Move("open B", 0), Move("lend B", 3), Move("lend A", 3))
    outcome = check(WORLDS["loser"], [case], share=share)
    assert not outcome.violations
    assert outcome.served["lend A"] + outcome.served["lend B"] == loans
