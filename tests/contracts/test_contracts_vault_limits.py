"""A stolen group key can take at most the vault's hourly limit plus its refill."""

from itertools import accumulate
from random import Random

import pytest

from tests.contracts.test_contracts_vault import (
    BIG,
    balance,
    exit_,
    held,
    release,
    request,
    transfer,
    transfer_fields,
)
from tests.support.contracts import World, fund

HOUR = 3_600


def taken(world: World, amount: int, who: str = "alice") -> bool:
    """Release an amount with the group key, and return whether it was paid immediately."""
    before = held(world, world.actor("payee"))
    release(world, request(world, who, amount))
    return held(world, world.actor("payee")) > before


def test_small_releases_add_up_toward_the_hourly_limit(world: World) -> None:
    fund(world, "alice", 10 * BIG)
    assert [taken(world, BIG // 4) for _ in range(5)] == [True] * 4 + [False]
    world.mine(1, HOUR // 2)
    assert taken(world, BIG // 2)
    assert not taken(world, 1)
    world.mine(1, HOUR)
    assert taken(world, BIG)


def test_small_transfers_add_up_toward_the_hourly_limit(world: World) -> None:
    fund(world, "alice", 10 * BIG)
    for nonce in range(1, 6):
        transfer(world, transfer_fields(world, "alice", "thief", BIG // 4, nonce))
    assert balance(world, "thief") == BIG
    assert taken(world, BIG)  # releases have a separate limit


def test_deposits_restore_the_release_limit(world: World) -> None:
    fund(world, "alice", BIG)
    for _ in range(5):  # in and out again, at the price of gas
        assert taken(world, BIG)
        fund(world, "alice", BIG)
    fund(world, "bob", BIG)
    assert taken(world, BIG, who="bob")


def test_an_exit_takes_only_funds_that_were_there_when_it_started(world: World) -> None:
    fund(world, "alice", 4 * BIG)
    fund(world, "thief", 5)
    world.call("Vault", "start_exit", 0, sender="thief")
    world.mine(200)
    transfer(world, transfer_fields(world, "alice", "thief", BIG, 1))
    fund(world, "thief", 7)
    exit_(world, "thief")
    assert held(world, world.actor("payee")) == 5
    with world.reverts("vault: nothing to take"):
        exit_(world, "thief")
    assert balance(world, "thief") == BIG + 7
    world.call("Vault", "start_exit", 0, sender="thief")  # a new exit covers the remainder
    with world.reverts("vault: still waiting"):
        exit_(world, "thief")
    world.mine(200)
    exit_(world, "thief")
    assert held(world, world.actor("payee")) == BIG + 12


@pytest.mark.parametrize("seed", range(3))
def test_outflow_in_any_period_is_bounded_by_the_limit_and_its_refill(
    world: World, seed: int
) -> None:
    draw = Random(seed)
    fund(world, "alice", 1_000 * BIG)
    world.mine(1, HOUR)
    moves: list[tuple[int, int]] = []  # (time, net outflow)
    for _ in range(60):
        amount = draw.randint(1, BIG // draw.choice([1, 2, 10]))
        if draw.random() < 0.2:
            fund(world, "bob", amount)
            moves.append((world.now, -amount))
        elif taken(world, amount):
            moves.append((world.now, amount))
        world.mine(1, draw.choice([0, 1, 60, 600, HOUR]))
    assert sum(amount > 0 for _, amount in moves) > 10
    for first, (since, _) in enumerate(moves):
        span = moves[first:]
        came = accumulate(max(0, -amount) for _, amount in span)
        went = accumulate(max(0, amount) for _, amount in span)
        for (at, _), into, out in zip(span, came, went, strict=True):
            assert out <= BIG + BIG * (at - since) // HOUR + into + len(span)
