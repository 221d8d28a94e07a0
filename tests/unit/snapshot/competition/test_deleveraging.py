"""Exact cases of the positions that keepers close when a pool's cover is below 1."""

from dataclasses import replace

import pytest

from keeper.settings.parameters import Parameters
from tests.support.clearing_model import ETH, HOUSE, UNIT, USD, A, B, ClearingEnv, trader

GAINS = (3_000, 2_000, 1_000)


def closed_dollars(pool_value, side=1, window=10**7):
    """Three positions of $100,000 require 6.2 % of a pool: $18,600, and $27,900 at the target."""
    base = Parameters.devnet([A, B])
    limits = replace(base.liquidation, window_value=window * USD)
    env = ClearingEnv(parameters=replace(base, liquidation=limits))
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


@pytest.mark.parametrize(
    ("window", "closed"), [(60_000, [60_000, 0, 0]), (130_000, [100_000, 30_000, 0])]
)
def test_all_closes_together_stay_within_the_limit_on_liquidated_value(window, closed):
    assert closed_dollars(0, window=window) == closed
