"""Loans, credits, releases and rebates spend one budget, which includes the view's own entries."""

import re
from dataclasses import replace
from pathlib import Path

import pytest

import keeper.snapshot
from keeper.common.legs import Leg, LegKind
from keeper.snapshot.clearing.budget import Budget
from keeper.snapshot.clearing.credit import CreditRule
from tests.support.models.clearing import USD, WETH, A, ClearingEnv
from tests.support.models.clearing_scene import ALICE, BOB


@pytest.mark.parametrize(
    ("here", "there", "free"),
    [(0, 0, 870), (200, 0, 670), (200, 50, 620), (-200, 0, 870), (-200, 50, 820)],
)
def test_a_new_debt_counts_at_once_and_a_new_claim_does_not(scene, here, there, free):
    scene.hold(ALICE, 1_000 * USD)
    scene.realise(ALICE, -100 * USD)
    scene.ledger = scene.ledger.book(((scene.key(ALICE), 30 * USD),))
    entries = (
        (scene.key(ALICE), here * USD),
        (scene.key(ALICE, scene.other), there * USD),
        (scene.key(BOB), 7 * USD),
    )
    context = scene.context(ledger=scene.ledger.book(entries))
    budget = Budget(context, ())
    assert budget.free(ALICE, budget.left(ALICE, context.legs[ALICE]), {}) == free * USD


def test_an_added_release_stays_deducted_and_a_planned_one_does_not(scene):
    scene.hold(ALICE, 1_000)
    context = scene.context()
    budget = Budget(context, ())
    budget.add(scene.send_release(ALICE, 100))
    planned = scene.send_release(ALICE, 20)
    assert [leg.size for leg in budget.left(ALICE, context.legs[ALICE], planned)] == [880]
    assert [leg.size for leg in budget.left(ALICE, context.legs[ALICE])] == [900]


@pytest.mark.parametrize(("held", "gain"), [(300, 250), (299, 249), (0, 0)])
def test_a_gain_counts_without_what_an_unfunded_release_can_take(scene, held, gain):
    scene.hold(ALICE, held * USD)
    scene.hold(ALICE, 1_000 * USD, chain=scene.other)
    scene.realise(ALICE, 250 * USD)
    scene.send_release(ALICE, 100 * USD)
    scene.send_release(ALICE, 200 * USD)
    context = scene.context()
    legs = Budget(context, scene.outstanding).left(ALICE, context.legs[ALICE])
    assert sum(leg.size for leg in legs) == 1_000 * USD
    assert sum(leg.quote for leg in legs) == gain * USD


def test_an_advance_without_a_price_prevents_no_credit(scene):
    scene.hold(ALICE, 1_000 * USD, chain=scene.other)
    scene.send_release(ALICE, 100 * USD)
    scene.request_credit(ALICE, 200 * USD)
    del scene.prices[WETH]
    advance = Leg(scene.here, scene.vault, WETH, LegKind.COLLATERAL, 10**18)
    unfinalized = replace(scene.context().unfinalized, advanced={ALICE: [advance]})
    _, decisions = CreditRule().derive(scene.context(unfinalized=unfinalized), b"")
    assert (ALICE, 200 * USD) in [decision.fields[:2] for decision in decisions]


@pytest.mark.slow
@pytest.mark.parametrize("views_between", range(6))
@pytest.mark.parametrize(("loan", "served"), [(200, 2), (900, 1)])
def test_a_loan_and_a_credit_are_both_served_only_if_both_are_backed(views_between, loan, served):
    env = ClearingEnv()
    env.deposit(ALICE, A, 1_000 * USD)
    env.request_pool(ALICE, lend=loan * USD)
    decisions = []
    for view in range(12):
        if view == views_between:
            env.request_credit(ALICE, 300 * USD)
        decisions += env.view().decisions
    assert len({decision.kind for decision in decisions if decision.fields[0] == ALICE}) == served


def test_no_rule_computes_free_collateral_without_the_budget():
    folder = Path(keeper.snapshot.__file__).parent
    users = {
        path.relative_to(folder).as_posix()
        for path in folder.rglob("*.py")
        if re.search(r"\bfree_collateral\b", path.read_text())
    }
    # The first defines the function, and the last only reports its result.
    users.remove("breaker_levels.py")  # it only names the reason of a refusal
    assert users == {"clearing/outstanding.py", "clearing/budget.py", "queries/summary.py"}
