"""Clearing invariants hold when decisions are late, duplicated, lost, expired or reorged out.

A run is a seeded sequence of random actions by account owners, relayers and chains. With constant
prices, no owner action may leave an account below its initial margin, whatever credits and releases
are in flight. With moving prices, the totals stay exact and every sealed decision is still funded
when it executes. Negative controls show that the checks catch a rule that ignores decisions in
flight.
"""

from collections import Counter

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from keeper.contracts.records.ledger import LossLedger
from keeper.snapshot.clearing import budget, outstanding, transfer
from tests.properties.clearing_histories import TRADERS, Run, run
from tests.support.models.clearing import A, B


@settings(max_examples=12, deadline=None, derandomize=True)
@given(seed=st.integers(0, 2**32))
def test_decisions_in_flight_never_leave_an_account_below_initial_margin(seed: int) -> None:
    run(seed, still=True, steps=60)


@settings(max_examples=12, deadline=None, derandomize=True)
@given(seed=st.integers(0, 2**32))
def test_totals_are_exact_and_every_decision_is_funded(seed: int) -> None:
    run(seed, still=False, steps=60)


def test_the_runs_exercise_every_decision() -> None:
    total: Counter[str] = Counter()
    for seed in range(4):
        total += run(seed, still=False, steps=150)
    kinds = ("Credit", "Release", "Transfer", "opened", "closed", "reorganised", "wished")
    assert min(total[kind] for kind in kinds) >= 4, total


def _finds_a_fault(still: bool) -> bool:
    for seed in range(60):
        try:
            run(seed, still, steps=60)
        except AssertionError:
            return True
    return False


def test_control_ignoring_credits_in_flight_is_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(outstanding.ActiveLimits, "add", lambda self, decision: None)
    assert _finds_a_fault(still=True)


def test_control_counting_a_credit_limit_at_face_value_is_caught(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(
        outstanding, "worst_requirement", lambda engine, legs, limits: sum(limits.values())
    )
    assert _finds_a_fault(still=True)


def test_control_ignoring_releases_in_flight_is_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(budget, "deduct_releases", lambda network, account, legs, flying: legs)
    history, account = Run(1, still=True), TRADERS[0]
    balance = history.env.balance(account, A)
    history.env.request_withdraw(account, A, balance * 9 // 10)
    history.env.view()
    history.env.request_credit(account, balance * 4 // 10)
    history.env.view()
    history.bring_fresh()
    history.open(account, B)
    history.env.view()
    with pytest.raises(AssertionError):
        history.check()


def test_control_settling_realised_pnl_twice_is_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transfer, "reserved_tokens", lambda context, decisions: {})
    monkeypatch.setattr(LossLedger, "in_flight", lambda self: {})
    assert _finds_a_fault(still=False)
