"""A pool's credit never exceeds its value and lasts an hour."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from keeper.common.units import PPM
from keeper.snapshot.clearing import pool_credit
from keeper.snapshot.clearing.pool_credit import LIFETIME_S, RESERVE_PPM
from keeper.snapshot.clearing.pool_value import PoolHoldings
from tests.support.clearing_model import (
    ETH,
    FIRST_NETWORK,
    HOUSE,
    UNIT,
    USD,
    A,
    B,
    World,
    trader,
)

ALICE = trader(1)


def lend(world: World, views: int = 6) -> int:
    """Deliver the pool credits of some views, and return their number."""
    made = 0
    for _ in range(views):
        for decision in world.view().decisions:
            if decision.kind == "Credit" and decision.fields[0] == HOUSE:
                world.bring(decision)
                made += 1
    return made


def limit(world: World) -> int:
    return world.chains[B].credits.get(HOUSE, (0, 0, 0))[0]


def less(amount: int) -> int:
    return amount * (PPM - RESERVE_PPM) // PPM


def with_position(world: World, size: int) -> None:
    world.deposit(ALICE, A, 2_000 * USD)
    world.request_credit(ALICE, 1_000 * USD)
    for decision in world.view().decisions:
        world.bring(decision)
    world.increase(ALICE, size)


def test_a_pool_credit_is_its_value_less_a_reserve() -> None:
    world = World()
    world.deposit(HOUSE, A, 4_000 * USD)
    world.deposit(HOUSE, B, 1_000 * USD)
    assert lend(world) == 1
    assert limit(world) == less(5_000 * USD)
    assert lend(world) == 0, "it lives for an hour"


def test_traders_gains_reduce_the_pool_credit() -> None:
    world = World()
    world.deposit(HOUSE, B, 1_000 * USD)
    with_position(world, 2 * UNIT)
    lend(world)
    world.prices[ETH] = 2_200 * 10**8
    assert lend(world) == 1
    assert limit(world) == less(600 * USD)
    world.prices[ETH] = 2_600 * 10**8
    lend(world)
    assert limit(world) == 0, "it owes more than it has"


def test_a_bad_debt_does_not_count_toward_the_pool_credit() -> None:
    world = World()
    world.deposit(HOUSE, B, 1_000 * USD)
    with_position(world, 10 * UNIT)
    world.prices[ETH] = 1_700 * 10**8  # 3,000 lost, of 2,000 there are
    lend(world)
    assert 2_900 * USD * 9 // 10 <= limit(world) <= less(3_000 * USD)


def test_a_stale_price_withholds_only_the_exposure_to_its_market() -> None:
    """A feed that is retired must not end growth in all other markets."""
    world = World()
    world.deposit(HOUSE, B, 10_000 * USD)
    with_position(world, UNIT // 2)
    lend(world)
    del world.prices[ETH]
    assert lend(world) == 1
    assert abs(limit(world) - less(7_000 * USD)) < 9


def test_a_credit_that_a_newer_one_overtook_is_not_waited_for() -> None:
    world = World()
    world.deposit(HOUSE, B, 1_000 * USD)
    late = [one for _ in range(4) for one in world.view().decisions]
    world.deposit(HOUSE, B, 1_000 * USD)
    assert lend(world) == 1
    world.view()
    assert len(late) == 1
    assert world.snapshot.book.outstanding == ()


def test_a_pool_credit_is_renewed_at_half_time() -> None:
    world = World()
    world.deposit(HOUSE, B, 1_000 * USD)
    lend(world)
    for chain in (A, B):
        world.chains[chain].elapse(LIFETIME_S // 2)
    assert lend(world) == 1
    _, number, expiry = world.chains[B].credits[HOUSE]
    assert number == 2
    assert expiry >= world.chains[B].now + LIFETIME_S - 10


def test_generation_1_venues_get_no_pool_credit() -> None:
    world = World(network=FIRST_NETWORK)
    world.deposit(HOUSE, B, 1_000 * USD)
    assert lend(world) == 0


def test_a_credit_in_flight_counts_after_it_was_decoded_from_a_stored_state() -> None:
    world = World()
    world.deposit(HOUSE, B, 1_000 * USD)
    (credit,) = [one for _ in range(4) for one in world.view().decisions]
    decoded = replace(credit, fields=(bytes(bytearray(HOUSE)), *credit.fields[1:]))
    context = SimpleNamespace(network=world.network, outstanding=[decoded])
    found = pool_credit._credits(context, world.network.chain(B), world.chains[B].table)
    assert [one.limit for one in found] == [0, less(1_000 * USD)]


@pytest.mark.parametrize(("rule_set", "slots", "limits"), [(2, 1, [0]), (2, 0, []), (1, 1, [])])
def test_a_pool_that_cannot_be_valued_loses_its_credit_from_rule_set_2(
    monkeypatch, rule_set, slots, limits
) -> None:
    world = World(rule_set=rule_set)
    world.deposit(HOUSE, B, 1_000 * USD)
    lend(world)
    monkeypatch.setattr(pool_credit, "MAX_PER_VIEW", slots)
    monkeypatch.setattr(pool_credit, "_holdings", lambda _: {B: PoolHoldings(B, has_unpriced=True)})
    assert [one.fields[1] for _ in range(4) for one in world.view().decisions] == limits
