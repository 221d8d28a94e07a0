"""Spam requests cannot starve other requests or cause members unnecessary costs."""

import itertools
from typing import cast

import pytest

from keeper.contracts.records.positions import pool_account
from keeper.settings.parameters.capacity import MAX_IN_FLIGHT
from keeper.snapshot.bounds import MAX_PER_ACCOUNT
from keeper.snapshot.clearing import backoff
from tests.support.models.clearing import (
    FOURTH_NETWORK,
    HOUSE,
    NETWORK,
    USD,
    A,
    B,
    ClearingEnv,
    fields,
    trader,
)

ALICE, BOB = trader(1), trader(2)
STRANGE = b"\x66" * 20
"""A token that the descriptor does not name: it may do anything when it is paid out."""


def ask(env: ClearingEnv, account: bytes, token: bytes, amount: int = 1) -> None:
    """Let an account hold one unit of a token and ask for it."""
    model = env.chains[A]
    model.set_balance(account, token, max(amount, USD))  # not a dust account
    env.request_token(account, A, amount, token)


def answered(env: ClearingEnv, views: int, accounts: list[bytes]) -> set[bytes]:
    """Return the accounts that are answered within some views. Only their answers are delivered."""
    served: set[bytes] = set()
    for _ in range(views):
        for decision in env.view().decisions:
            if fields(decision)[0] in accounts:
                env.bring(decision)
                served.add(fields(decision)[0])
    return served


@pytest.mark.slow
@pytest.mark.parametrize("named", [False, True])
def test_thousands_of_unservable_requests_starve_no_other(env, named) -> None:
    # an owner may choose any index, so small account ids cost a few hashes each
    for number in range(700):
        ask(env, b"\0" + trader(10_000 + number)[1:], env.token(A) if named else STRANGE)
    env.pass_views(12)  # as many of them as may be are in flight
    assert len(env.snapshot.state.outstanding) == (48 if named else 0)
    honest = [trader(number) for number in range(1, 9)]
    for account in honest:
        env.deposit(account, A, 200 * USD)
        env.request_credit(account, 20 * USD)
    kinds = [decision.kind for decision in env.view().decisions]
    assert kinds == ["Credit"] * 8  # the limit of one kind does not affect another
    for account in honest:
        env.request_withdraw(account, A, 10 * USD)
    if named:  # slots become free when the first answers expire
        env.chains[A].elapse(env.parameters.clearing.release_blocks - 5)
    assert answered(env, 20, honest) == set(honest)


def test_traders_leave_slots_for_the_pools_credits(monkeypatch):
    monkeypatch.setitem(MAX_IN_FLIGHT, "Credit", 72)
    env, accounts = ClearingEnv(), [trader(number) for number in range(1, 21)]
    for account in accounts:
        env.deposit(account, A, 2 * USD)
    for _ in range(MAX_PER_ACCOUNT):  # a newer request keeps the venue from accepting a credit
        for account in accounts:
            env.request_credit(account, 1)
        env.view()
    env.bond_members()
    env.deposit(HOUSE, B, 1_000 * USD)
    assert answered(env, 6, [HOUSE]) == {HOUSE}


def test_no_decision_for_unknown_tokens_or_useless_credits(env) -> None:
    ask(env, ALICE, STRANGE, 5)
    env.request_credit(BOB, 0)  # bob never had anything
    assert env.view().decisions == ()


@pytest.mark.parametrize(("network", "limits"), [(FOURTH_NETWORK, [0]), (NETWORK, [])])
def test_a_request_for_zero_is_answered_only_before_contract_version_5(network, limits) -> None:
    env = ClearingEnv(network=network)
    env.deposit(ALICE, A, 1_000 * USD)
    env.request_credit(ALICE, 100 * USD)
    (credit,) = env.view().decisions
    env.bring(credit)
    env.request_credit(ALICE, 0)
    assert [fields(credit)[1] for credit in env.view().decisions] == limits


def test_answers_in_flight_per_account_are_bounded(env) -> None:
    env.deposit(ALICE, A, 1_000 * USD)
    for _ in range(3 * MAX_PER_ACCOUNT):
        env.request_credit(ALICE, USD)
        env.view()
    assert len(env.snapshot.state.outstanding) == 1


@pytest.mark.slow
def test_a_busy_account_does_not_starve_the_settlement_of_others(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setitem(cast(dict[str, int], MAX_IN_FLIGHT), "Transfer", 1)
    env, venue = ClearingEnv(), pool_account(NETWORK, B)
    first = b"\0" + ALICE[1:]
    results = {first: -2 * USD, ALICE: -USD, BOB: 3 * USD}
    for account in (*results, venue):
        env.deposit(account, A, 1_000 * USD)
    cleared = set[bytes]()
    for _ in range(120):
        for account, amount in results.items():
            env.chains[B].add_realised(account, amount)
        for decision in env.view().decisions:
            env.bring(decision)
            if decision.kind == "Transfer":
                cleared.update(fields(decision)[:2])
    assert cleared == {*results, venue}


@pytest.mark.slow
def test_an_undeliverable_release_backs_off_exponentially(env) -> None:
    env.deposit(ALICE, A, 100 * USD)
    env.request_withdraw(ALICE, A, 10 * USD)
    life = env.parameters.clearing.release_blocks
    times: list[int] = []
    while len(times) < 4:
        if env.view().decisions:
            times.append(env.chains[A].now)
        env.chains[A].elapse(9)
    waits = [after - before for before, after in itertools.pairwise(times)]
    for wait, factor in zip(waits, (1, 2, 4), strict=True):
        assert factor * life <= wait <= factor * life + 20
    env.request_withdraw(ALICE, A, 10 * USD)  # a new request resets the backoff
    (release,) = env.view().decisions
    env.bring(release)
    env.view()
    assert env.snapshot.state.rules["release"] == b""


def test_the_backoff_state_is_bounded() -> None:
    many = {number.to_bytes(16, "big"): (1 + number % 3, 7) for number in range(3_000)}
    tracked = backoff.decode(backoff.encode(many, many))
    assert len(tracked) == backoff.MAX_TRACKED
    assert sum(times == 1 for times, _ in tracked.values()) == 48
    assert backoff.encode(many, ()) == b""
