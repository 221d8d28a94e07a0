"""A pool's credit never exceeds its value and lasts an hour."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from keeper.common.units import PPM
from keeper.snapshot.clearing.pools import pool_credit
from keeper.snapshot.clearing.pools.pool_credit import LIFETIME_S, RESERVE_PPM
from keeper.snapshot.clearing.pools.pool_value import PoolHoldings
from tests.support.models.clearing import (
    ETH,
    FIRST_NETWORK,
    HOUSE,
    UNIT,
    USD,
    A,
    B,
    ClearingEnv,
    trader,
)

ALICE = trader(1)


def bonded(**options) -> ClearingEnv:
    env = ClearingEnv(**options)
    env.bond_members()
    return env


def lend(env: ClearingEnv, views: int = 6) -> int:
    """Deliver the pool credits of some views, and return their number."""
    total = 0
    for _ in range(views):
        for decision in env.view().decisions:
            if decision.kind == "Credit" and decision.fields[0] == HOUSE:
                env.bring(decision)
                total += 1
    return total


def limit(env: ClearingEnv) -> int:
    return env.chains[B].credits.get(HOUSE, (0, 0, 0))[0]


def less_reserve(amount: int) -> int:
    return amount * (PPM - RESERVE_PPM) // PPM


def with_position(env: ClearingEnv, size: int) -> None:
    env.deposit(ALICE, A, 2_000 * USD)
    env.request_credit(ALICE, 1_000 * USD)
    env.run(1)
    env.increase(ALICE, size)


@pytest.fixture
def env():
    return bonded()


def test_a_pool_credit_is_its_value_less_a_reserve(env) -> None:
    env.deposit(HOUSE, A, 4_000 * USD)
    env.deposit(HOUSE, B, 1_000 * USD)
    assert lend(env) == 1
    assert limit(env) == less_reserve(5_000 * USD)
    assert lend(env) == 0, "it lives for an hour"


def test_traders_gains_reduce_the_pool_credit(env) -> None:
    env.deposit(HOUSE, B, 1_000 * USD)
    with_position(env, 2 * UNIT)
    lend(env)
    env.prices[ETH] = 2_200 * 10**8
    assert lend(env) == 1
    assert limit(env) == less_reserve(600 * USD)
    env.prices[ETH] = 2_600 * 10**8
    lend(env)
    assert limit(env) == 0, "it owes more than it has"


def test_a_bad_debt_does_not_count_toward_the_pool_credit(env) -> None:
    env.deposit(HOUSE, B, 1_000 * USD)
    with_position(env, 10 * UNIT)
    env.prices[ETH] = 1_700 * 10**8  # 3,000 lost on collateral of 2,000
    lend(env)
    assert 2_900 * USD * 9 // 10 <= limit(env) <= less_reserve(3_000 * USD)


def test_a_stale_price_withholds_only_the_exposure_to_its_market(env) -> None:
    """A feed that is retired must not end growth in all other markets."""
    env.deposit(HOUSE, B, 10_000 * USD)
    with_position(env, UNIT // 2)
    lend(env)
    del env.prices[ETH]
    assert lend(env) == 1
    assert abs(limit(env) - less_reserve(7_000 * USD)) < 9


def test_a_credit_that_a_newer_one_overtook_is_not_waited_for(env) -> None:
    env.deposit(HOUSE, B, 1_000 * USD)
    late = [decision for _ in range(4) for decision in env.view().decisions]
    env.deposit(HOUSE, B, 1_000 * USD)
    assert lend(env) == 1
    env.view()
    assert len(late) == 1
    assert env.snapshot.state.outstanding == ()


def test_a_pool_credit_is_renewed_at_half_time(env) -> None:
    env.deposit(HOUSE, B, 1_000 * USD)
    lend(env)
    env.elapse(LIFETIME_S // 2)
    assert lend(env) == 1
    _, number, expiry = env.chains[B].credits[HOUSE]
    assert number == 2
    assert expiry >= env.chains[B].now + LIFETIME_S - 10


def test_generation_1_venues_get_no_pool_credit() -> None:
    env = bonded(network=FIRST_NETWORK)
    env.deposit(HOUSE, B, 1_000 * USD)
    assert lend(env) == 0


def test_a_credit_in_flight_counts_after_it_was_decoded_from_a_stored_state(env) -> None:
    env.deposit(HOUSE, B, 1_000 * USD)
    (credit,) = [decision for _ in range(4) for decision in env.view().decisions]
    decoded = replace(credit, fields=(bytes(bytearray(HOUSE)), *credit.fields[1:]))
    context = SimpleNamespace(network=env.network, outstanding=[decoded])
    active = pool_credit._credits(context, env.network.chain(B), env.chains[B].table)
    assert [decision.limit for decision in active] == [0, less_reserve(1_000 * USD)]


@pytest.mark.parametrize(("slots", "limits"), [(1, [0]), (0, [])])
def test_a_pool_that_cannot_be_valued_loses_its_credit(monkeypatch, slots, limits, env) -> None:
    env.deposit(HOUSE, B, 1_000 * USD)
    lend(env)
    monkeypatch.setattr(pool_credit, "MAX_PER_VIEW", slots)
    monkeypatch.setattr(
        pool_credit, "holdings_at", lambda _: {B: PoolHoldings(B, has_unpriced=True)}
    )
    assert [decision.fields[1] for _ in range(4) for decision in env.view().decisions] == limits


@pytest.mark.slow
def test_a_credit_that_expired_while_the_network_was_down_is_renewed(env) -> None:
    env.deposit(HOUSE, B, 1_000 * USD)
    lend(env)
    env.elapse(2 * LIFETIME_S)
    assert lend(env) == 1
