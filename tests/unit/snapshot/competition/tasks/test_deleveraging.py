"""Exact cases of the positions that keepers close when a pool's cover is below 1."""

import pytest

from keeper.settings.parameters import Parameters
from keeper.snapshot.competition.tasks.deleveraging import MAX_TASKS
from keeper.snapshot.queries.account_cover import account_cover
from tests.support.models.clearing import BTC, ETH, HOUSE, UNIT, USD, A, B, ClearingEnv, trader

GAINS = (3_000, 2_000, 1_000)


def closed_dollars(pool_value, side=1):
    """Three positions of $100,000 require 6.2 % of a pool: $18,600, and $27,900 at the target."""
    env = ClearingEnv(parameters=Parameters.devnet([A, B]))
    env.deposit(HOUSE, B, (pool_value + sum(GAINS)) * USD)
    for number, gain in enumerate(GAINS):
        env.deposit(trader(number), A, 50_000 * USD)
        quote = (gain - side * 100_000) * USD
        env.chains[B].set_position(trader(number), ETH, side * 50 * UNIT, quote)
    env.view()
    values = {task.target.account: task.value for task in env.competition.tasks}
    return [values.get(trader(number), 0) // USD for number in range(len(GAINS))]


@pytest.mark.parametrize("side", [1, -1])
@pytest.mark.parametrize(
    ("pool_value", "closed"),
    [
        (18_600, [0, 0, 0]),
        (18_507, [100_000, 1_000, 0]),
        (13_950, [100_000, 50_000, 0]),
        (4_650, [100_000, 100_000, 50_000]),
        (0, [100_000, 100_000, 100_000]),
    ],
)
def test_the_largest_gains_are_closed_until_the_cover_is_one_and_a_half(side, pool_value, closed):
    assert closed_dollars(pool_value, side) == closed


def with_positions(pool_value, positions):
    """Return a network with one account for each (market, signed value, gain) in dollars."""
    env = ClearingEnv(parameters=Parameters.devnet([A, B]))
    env.deposit(HOUSE, B, (pool_value + sum(gain for *_, gain in positions)) * USD)
    for number, (market, value, gain) in enumerate(positions):
        env.deposit(trader(number), A, abs(value) * USD)
        size = value * USD * UNIT // env.value(market, UNIT)
        env.chains[B].set_position(trader(number), market, size, (gain - value) * USD)
    env.view()
    return env


SPLIT = [(ETH, 150_000, 15_000), *[(ETH, 50_000, 5_000)] * 3]


@pytest.mark.parametrize(
    ("pool_value", "positions", "closed", "places"),
    [
        (13_950, SPLIT, [75_000, 25_000, 25_000, 25_000], [1, 1, 1, 1]),
        (13_950, [(ETH, 250_000, 9_000), SPLIT[1]], [100_000, 50_000], [2, 1]),
        (
            13_950,
            [(ETH, 240_000, 9_000), (BTC, 60_000, 0)],
            [147_097, 0],
            [1, 2],
        ),  # BTC needs 5.9 %
        # ETH is closed only until both of its sides are equal.
        (0, [SPLIT[0], (ETH, -100_000, 0), (BTC, -60_000, -600)], [50_000, 0, 60_000], [1, 1, 2]),
    ],
)
def test_closes_and_forecast_places_follow_one_order(pool_value, positions, closed, places):
    env, accounts = (
        with_positions(pool_value, positions),
        [*map(trader, range(len(closed)))],
    )
    values = {task.target.account: round(task.value / USD) for task in env.competition.tasks}
    assert [values.get(account, 0) for account in accounts] == closed
    book, states = env.snapshot.book, env.snapshot.state.rules
    covers = [account_cover(book, states, at, 0) for at in accounts]
    assert [cover["deleveraging"][0]["place"] for cover in covers] == places


def test_more_equal_positions_than_tasks_still_restore_the_cover():
    tasks = with_positions(13_950, [(ETH, 3_000, 300)] * 100).competition.tasks
    assert (len(tasks), round(sum(task.value for task in tasks) / USD)) == (MAX_TASKS, 150_000)
