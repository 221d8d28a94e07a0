"""Spam requests cannot starve other requests or cause members unnecessary costs."""

import itertools
from typing import cast

import pytest

from keeper.contracts.records.positions import pool_account
from keeper.snapshot.bounds import IN_FLIGHT, MAX_PER_ACCOUNT
from keeper.snapshot.clearing import backoff
from keeper.snapshot.decisions import Decision
from tests.support.clearing_model import NETWORK, USD, A, B, World, fields, trader

ALICE, BOB = trader(1), trader(2)
STRANGE = b"\x66" * 20
"""A token that the descriptor does not name: it may do anything when it is paid out."""


def ask(world: World, account: bytes, token: bytes, amount: int = 1) -> None:
    """Let an account hold one unit of a token and ask for it."""
    model = world.chains[A]
    model.set_balance(account, token, max(amount, USD))  # not a dust account
    model.requests[account, token] = (amount, account[:20], 1)
    world._log_request(model, account, token, amount, account[:20], 1)


def answered(world: World, views: int, accounts: list[bytes]) -> set[bytes]:
    """Return the accounts that are answered within some views. Only their answers are delivered."""
    found: set[bytes] = set()
    for _ in range(views):
        for decision in world.view().decisions:
            if fields(decision)[0] in accounts:
                world.bring(decision)
                found.add(fields(decision)[0])
    return found


@pytest.mark.parametrize("named", [False, True])
def test_thousands_of_unservable_requests_starve_no_other(named: bool) -> None:
    world = World()
    # an owner may choose any index, so small account ids cost a few hashes each
    for number in range(700):
        ask(world, b"\0" + trader(10_000 + number)[1:], world.token(A) if named else STRANGE)
    for _ in range(12):  # as many of them as may be are in flight
        world.view()
    assert len(world.snapshot.book.outstanding) == (IN_FLIGHT["Release"] if named else 0)
    honest = [trader(number) for number in range(1, 9)]
    for account in honest:
        world.deposit(account, A, 100 * USD)
        world.request_credit(account, 20 * USD)
    kinds = [decision.kind for decision in world.view().decisions]
    assert kinds == ["Credit"] * 8  # the limit of one kind does not affect another
    for account in honest:
        world.request_withdraw(account, A, 10 * USD)
    if named:  # slots become free when the first answers expire
        world.chains[A].elapse(world.parameters.clearing.release_blocks - 5)
    assert answered(world, 20, honest) == set(honest)


def test_no_decision_for_unknown_tokens_or_useless_credits() -> None:
    world = World()
    ask(world, ALICE, STRANGE, 5)
    world.request_credit(BOB, 0)  # bob never had anything
    assert world.view().decisions == ()


def test_a_credit_can_be_given_back() -> None:
    world = World()
    world.deposit(ALICE, A, 1_000 * USD)
    world.request_credit(ALICE, 100 * USD)
    (credit,) = world.view().decisions
    world.bring(credit)
    world.request_credit(ALICE, 0)
    (credit,) = world.view().decisions
    assert fields(credit)[1] == 0


def test_answers_in_flight_per_account_are_bounded() -> None:
    world = World()
    world.deposit(ALICE, A, 1_000 * USD)
    made: list[Decision] = []
    for _ in range(3 * MAX_PER_ACCOUNT):
        world.request_credit(ALICE, USD)
        made += world.view().decisions
    assert len(made) == MAX_PER_ACCOUNT


def test_a_busy_account_does_not_starve_the_settlement_of_others(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setitem(cast(dict[str, int], IN_FLIGHT), "Transfer", 1)
    world, venue = World(), pool_account(NETWORK, B)
    first = b"\0" + ALICE[1:]
    results = {first: -2 * USD, ALICE: -USD, BOB: 3 * USD}
    for account in (*results, venue):
        world.deposit(account, A, 1_000 * USD)
    cleared = set[bytes]()
    for _ in range(120):
        for account, amount in results.items():
            world.chains[B].add_realised(account, amount)
        for decision in world.view().decisions:
            world.bring(decision)
            if decision.kind == "Transfer":
                cleared.update(fields(decision)[:2])
    assert cleared == {*results, venue}


def test_an_undeliverable_release_backs_off_exponentially() -> None:
    world = World()
    world.deposit(ALICE, A, 100 * USD)
    world.request_withdraw(ALICE, A, 10 * USD)
    life = world.parameters.clearing.release_blocks
    times: list[int] = []
    while len(times) < 4:
        if world.view().decisions:
            times.append(world.chains[A].now)
        world.chains[A].elapse(9)
    waits = [after - before for before, after in itertools.pairwise(times)]
    for wait, factor in zip(waits, (1, 2, 4), strict=True):
        assert factor * life <= wait <= factor * life + 20
    world.request_withdraw(ALICE, A, 10 * USD)  # a new request resets the backoff
    (release,) = world.view().decisions
    world.bring(release)
    world.view()
    assert world.snapshot.book.rules["release"] == b""


def test_the_backoff_state_is_bounded() -> None:
    many = {number.to_bytes(16, "big"): (1 + number % 3, 7) for number in range(3_000)}
    kept = backoff.decode(backoff.encode(many, many))
    assert len(kept) == backoff.MAX_TRACKED
    assert sum(times == 1 for times, _ in kept.values()) == 48
    assert backoff.encode(many, ()) == b""
