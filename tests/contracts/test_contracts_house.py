"""The liquidity pool's loss in a price jump stays within the credit that keepers granted it."""

from contextlib import suppress
from random import Random

import pytest

from tests.support.contracts import (
    BTC_USD,
    E8,
    ETH_USD,
    USD,
    Reverted,
    World,
    account_id,
    back_house,
    close,
    give_credit,
    set_price,
    trade,
)

GAP = 500_000
"""The price gap of both markets, in ppm."""
PRICES = {ETH_USD: 2_000, BTC_USD: 60_000}


def at_risk(world: World) -> int:
    return int(world.call("Perps", "at_risk").value)


def lost(world: World) -> int:
    """Return the pool's loss since the venue was deployed."""
    return -int(world.call("Perps", "realised", account_id(world.actor("house"))).value)


def test_positions_grow_only_while_the_pool_can_cover_the_gap(world: World) -> None:
    back_house(world, 10_000 * USD, 2)
    give_credit(world, "long", 10_000 * USD)
    give_credit(world, "short", 10_000 * USD)
    trade(world, "long", 10 * E8)
    assert at_risk(world) == 10_000 * USD
    with world.reverts("perps: the house is full"):
        trade(world, "long", 1)
    trade(world, "short", -10 * E8)  # the larger side is what counts
    with world.reverts("perps: the house is full"):
        trade(world, "short", -1)
    close(world, "long", E8)
    close(world, "short", E8)
    trade(world, "short", -E8)
    assert at_risk(world) == 10_000 * USD


def test_without_keepers_positions_only_shrink(world: World) -> None:
    back_house(world, 10_000 * USD, 2, expiry=world.now + 600)
    give_credit(world, "trader", 10_000 * USD)
    trade(world, "trader", 4 * E8)
    world.mine(1, 601)
    with world.reverts("perps: the house is full"):
        world.call("Perps", "order", 0, ETH_USD, E8, False, 0, sender="trader")
    close(world, "trader", 4 * E8)
    assert at_risk(world) == 0


def _trade_and_jump(world: World, seed: int, limit: int) -> tuple[int, int]:
    """Trade at random, then move prices by the gap. Return the pool's loss and its bound."""
    random, held = Random(seed), dict[tuple[str, bytes], int]()
    back_house(world, limit, 2)
    traders = [f"trader {at}" for at in range(4)]
    for who in traders:
        give_credit(world, who, 10**6 * USD)
    for _ in range(24):
        who, market = random.choice(traders), random.choice([ETH_USD, BTC_USD])
        size = held.get((who, market), 0)
        if size and random.random() < 0.4:
            part = random.randint(1, abs(size))
            close(world, who, part, market)
            held[who, market] = size - (part if size > 0 else -part)
            continue
        side = random.choice([1, 1, 1, -1]) if not size else (1 if size > 0 else -1)
        more = side * random.randint(1, 40_000 * E8 // PRICES[market])
        with suppress(Reverted):  # the pool is at its limit
            trade(world, who, more, market)
            held[who, market] = size + more
    bound = 0
    for market, price in PRICES.items():
        sizes = [size for (_, one), size in held.items() if one == market]
        larger = max(sum(s for s in sizes if s > 0), -sum(s for s in sizes if s < 0))
        bound += larger * price * USD * GAP // 10**6 // E8
    assert abs(at_risk(world) - bound) <= 4
    before = lost(world)
    for feed, price in (("ETH", 2_000), ("BTC", 60_000)):
        set_price(world, feed, price * 3 // 2)
    for (who, market), size in held.items():
        if size > 0:  # winners close; losers cannot pay
            close(world, who, size, market)
    return lost(world) - before, bound


@pytest.mark.parametrize("seed", range(2))
def test_a_gap_costs_the_pool_no_more_than_its_credit(world: World, seed: int) -> None:
    limit = 60_000 * USD
    taken, bound = _trade_and_jump(world, seed, limit)
    assert taken <= bound + 10 <= limit + 10


def test_a_gap_costs_more_if_the_pools_credit_is_unlimited(world: World) -> None:
    """The control: the same trades with a practically unlimited credit."""
    assert max(_unbounded_loss(world, seed) for seed in range(2)) > 60_000 * USD


def _unbounded_loss(world: World, seed: int) -> int:
    with world.anchor():
        return _trade_and_jump(world, seed, 10**12 * USD)[0]


def test_a_request_cannot_be_overwritten_for_a_day(world: World) -> None:
    """Otherwise a later request could cancel it."""
    world.deploy("House", world.at["Snapshots"])
    account, places = account_id(world.actor("lender"), 3), set()
    for number in range(5):
        function, value = ("lend", 7 * USD) if number % 2 else ("leave", 10**6)
        done = world.call("House", function, 3, value, sender="lender")
        (event,) = world.events(done, "House", "Wished")
        assert (event["account"], event["at"]) == (account, world.now)
        assert (event["lend"], event["part"]) == ((value, 0) if number % 2 else (0, value))
        places.add(event["place"])
    assert len(places) == 5
    world.mine(1, 86_400)
    with world.reverts("house: too many wishes in a day"):
        world.call("House", "lend", 3, 1, sender="lender")
    world.call("House", "lend", 4, 1, sender="lender")
    world.mine()
    (again,) = world.events(world.call("House", "lend", 3, 1, sender="lender"), "House", "Wished")
    assert again["place"] in places


@pytest.mark.parametrize(
    ("function", "value", "why"),
    [
        ("lend", 0, "house: nothing to lend"),
        ("leave", 0, "house: no part"),
        ("leave", 10**6 + 1, "house: no part"),
    ],
)
def test_an_empty_or_excessive_request_is_rejected(
    world: World, function: str, value: int, why: str
) -> None:
    world.deploy("House", world.at["Snapshots"])
    with world.reverts(why):
        world.call("House", function, 0, value, sender="lender")
