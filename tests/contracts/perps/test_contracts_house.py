"""The liquidity pool's loss in a price jump stays within the credit that keepers granted it."""

from contextlib import suppress
from random import Random

import pytest

from tests.support.contracts import (
    BTC_USD,
    E8,
    ETH_USD,
    USD,
    ContractEnv,
    Reverted,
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


def at_risk(env: ContractEnv) -> int:
    return int(env.call("Perps", "at_risk").value)


def pool_loss(env: ContractEnv) -> int:
    """Return the pool's loss since the venue was deployed."""
    return -int(env.call("Perps", "realised", account_id(env.actor("house"))).value)


@pytest.mark.slow
def test_positions_grow_only_while_the_pool_can_cover_the_gap(env: ContractEnv) -> None:
    back_house(env, 10_000 * USD, 2)
    give_credit(env, "long", 10_000 * USD)
    give_credit(env, "short", 10_000 * USD)
    trade(env, "long", 10 * E8)
    assert at_risk(env) == 10_000 * USD
    with env.reverts("perps: insufficient pool credit"):
        trade(env, "long", 1)
    trade(env, "short", -10 * E8)  # the larger side is what counts
    with env.reverts("perps: insufficient pool credit"):
        trade(env, "short", -1)
    close(env, "long", E8)
    close(env, "short", E8)
    trade(env, "short", -E8)
    assert at_risk(env) == 10_000 * USD


@pytest.mark.slow
def test_without_keepers_positions_only_shrink(env: ContractEnv) -> None:
    back_house(env, 10_000 * USD, 2, expiry=env.now + 600)
    give_credit(env, "trader", 10_000 * USD)
    trade(env, "trader", 4 * E8)
    env.mine(1, 601)
    with env.reverts("perps: insufficient pool credit"):
        env.call("Perps", "order", 0, ETH_USD, E8, False, 0, sender="trader")
    close(env, "trader", 4 * E8)
    assert at_risk(env) == 0


def _trade_and_jump(env: ContractEnv, seed: int, limit: int) -> tuple[int, int]:
    """Trade at random, then move prices by the gap. Return the pool's loss and its bound."""
    random, positions = Random(seed), dict[tuple[str, bytes], int]()
    back_house(env, limit, 2)
    traders = [f"trader {at}" for at in range(4)]
    for trader in traders:
        give_credit(env, trader, 10**6 * USD)
    for _ in range(24):
        trader, market = random.choice(traders), random.choice([ETH_USD, BTC_USD])
        size = positions.get((trader, market), 0)
        if size and random.random() < 0.4:
            part = random.randint(1, abs(size))
            close(env, trader, part, market)
            positions[trader, market] = size - (part if size > 0 else -part)
            continue
        side = random.choice([1, 1, 1, -1]) if not size else (1 if size > 0 else -1)
        more = side * random.randint(1, 40_000 * E8 // PRICES[market])
        with suppress(Reverted):  # the pool is at its limit
            trade(env, trader, more, market)
            positions[trader, market] = size + more
    bound = 0
    for market, price in PRICES.items():
        sizes = [size for (_, held_market), size in positions.items() if held_market == market]
        larger = max(sum(s for s in sizes if s > 0), -sum(s for s in sizes if s < 0))
        bound += larger * price * USD * GAP // 10**6 // E8
    assert abs(at_risk(env) - bound) <= 4
    before = pool_loss(env)
    for feed, price in (("ETH", 2_000), ("BTC", 60_000)):
        set_price(env, feed, price * 3 // 2)
    for (trader, market), size in positions.items():
        if size > 0:  # winners close; losers cannot pay
            close(env, trader, size, market)
    return pool_loss(env) - before, bound


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_a_gap_costs_the_pool_no_more_than_its_credit(env: ContractEnv, seed: int) -> None:
    limit = 60_000 * USD
    taken, bound = _trade_and_jump(env, seed, limit)
    assert taken <= bound + 10 <= limit + 10


@pytest.mark.slow
def test_a_gap_costs_more_if_the_pools_credit_is_unlimited(env: ContractEnv) -> None:
    """The control: the same trades with a practically unlimited credit."""
    assert max(_unbounded_loss(env, seed) for seed in range(2)) > 60_000 * USD


def _unbounded_loss(env: ContractEnv, seed: int) -> int:
    with env.anchor():
        return _trade_and_jump(env, seed, 10**12 * USD)[0]


def test_a_request_cannot_be_overwritten_for_a_day(env: ContractEnv) -> None:
    """Otherwise a later request could cancel it."""
    env.deploy("House", env.at["Snapshots"])
    account, places = account_id(env.actor("lender"), 3), set()
    for number in range(5):
        function, value = ("lend", 7 * USD) if number % 2 else ("leave", 10**6)
        receipt = env.call("House", function, 3, value, sender="lender")
        (event,) = env.events(receipt, "House", "Wished")
        assert (event["account"], event["at"]) == (account, env.now)
        assert (event["lend"], event["part"]) == ((value, 0) if number % 2 else (0, value))
        places.add(event["place"])
    assert len(places) == 5
    env.mine(1, 86_400)
    with env.reverts("house: daily request limit hit"):
        env.call("House", "lend", 3, 1, sender="lender")
    env.call("House", "lend", 4, 1, sender="lender")
    env.mine()
    (again,) = env.events(env.call("House", "lend", 3, 1, sender="lender"), "House", "Wished")
    assert again["place"] in places


@pytest.mark.parametrize(
    ("function", "value", "why"),
    [
        ("lend", 0, "house: nothing to lend"),
        ("leave", 0, "house: invalid share fraction"),
        ("leave", 10**6 + 1, "house: invalid share fraction"),
    ],
)
def test_an_empty_or_excessive_request_is_rejected(
    env: ContractEnv, function: str, value: int, why: str
) -> None:
    env.deploy("House", env.at["Snapshots"])
    with env.reverts(why):
        env.call("House", function, 0, value, sender="lender")
