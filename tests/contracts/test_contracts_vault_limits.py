"""A stolen group key can take at most the vault's hourly limit plus its refill."""

from itertools import accumulate
from random import Random

import pytest

from tests.contracts.vault_calls import (
    BIG,
    balance,
    exit_,
    release,
    request,
    token_balance,
    transfer,
    transfer_fields,
)
from tests.support.contracts import ContractEnv, fund

HOUR = 3_600


def paid_immediately(env: ContractEnv, amount: int, who: str = "alice") -> bool:
    """Release an amount with the group key, and return whether it was paid immediately."""
    before = token_balance(env, env.actor("payee"))
    release(env, request(env, who, amount))
    return token_balance(env, env.actor("payee")) > before


@pytest.mark.slow
def test_small_releases_add_up_toward_the_hourly_limit(env: ContractEnv) -> None:
    fund(env, "alice", 10 * BIG)
    assert [paid_immediately(env, BIG // 4) for _ in range(5)] == [True] * 4 + [False]
    env.mine(1, HOUR // 2)
    assert paid_immediately(env, BIG // 2)
    assert not paid_immediately(env, 1)
    env.mine(1, HOUR)
    assert paid_immediately(env, BIG)


@pytest.mark.slow
def test_small_transfers_add_up_toward_the_hourly_limit(env: ContractEnv) -> None:
    fund(env, "alice", 10 * BIG)
    for nonce in range(1, 6):
        transfer(env, transfer_fields(env, "alice", "thief", BIG // 4, nonce))
    assert balance(env, "thief") == BIG
    assert paid_immediately(env, BIG)  # releases have a separate limit


@pytest.mark.slow
def test_deposits_restore_the_release_limit(env: ContractEnv) -> None:
    fund(env, "alice", BIG)
    for _ in range(5):  # in and out again, at the price of gas
        assert paid_immediately(env, BIG)
        fund(env, "alice", BIG)
    fund(env, "bob", BIG)
    assert paid_immediately(env, BIG, who="bob")


def test_an_exit_takes_only_funds_that_were_there_when_it_started(env: ContractEnv) -> None:
    fund(env, "alice", 4 * BIG)
    fund(env, "thief", 5)
    env.call("Vault", "start_exit", 0, sender="thief")
    env.mine(200)
    transfer(env, transfer_fields(env, "alice", "thief", BIG, 1))
    fund(env, "thief", 7)
    exit_(env, "thief")
    assert token_balance(env, env.actor("payee")) == 5
    with env.reverts("vault: nothing to withdraw"):
        exit_(env, "thief")
    assert balance(env, "thief") == BIG + 7
    env.call("Vault", "start_exit", 0, sender="thief")  # a new exit covers the remainder
    with env.reverts("vault: delay not over"):
        exit_(env, "thief")
    env.mine(200)
    exit_(env, "thief")
    assert token_balance(env, env.actor("payee")) == BIG + 12


@pytest.mark.slow
@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(n, marks=pytest.mark.more_seeds) for n in range(1, 3))]
)
def test_outflow_in_any_period_is_bounded_by_the_limit_and_its_refill(
    env: ContractEnv, seed: int
) -> None:
    rng = Random(seed)
    fund(env, "alice", 1_000 * BIG)
    env.mine(1, HOUR)
    moves: list[tuple[int, int]] = []  # (time, net outflow)
    for _ in range(60):
        amount = rng.randint(1, BIG // rng.choice([1, 2, 10]))
        if rng.random() < 0.2:
            fund(env, "bob", amount)
            moves.append((env.now, -amount))
        elif paid_immediately(env, amount):
            moves.append((env.now, amount))
        env.mine(1, rng.choice([0, 1, 60, 600, HOUR]))
    assert sum(amount > 0 for _, amount in moves) > 10
    for first, (since, _) in enumerate(moves):
        span = moves[first:]
        inflows = accumulate(max(0, -amount) for _, amount in span)
        outflows = accumulate(max(0, amount) for _, amount in span)
        for (at, _), into, out in zip(span, inflows, outflows, strict=True):
            assert out <= BIG + BIG * (at - since) // HOUR + into + len(span)
