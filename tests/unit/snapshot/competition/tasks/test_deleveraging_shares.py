"""Exact shares of a pool's deleveraging, in µUSD."""

import pytest

from keeper.snapshot.competition.tasks.deleveraging_shares import (
    Excess,
    RankedPosition,
    share_excesses,
)
from keeper.snapshot.competition.tasks.task import RequiredClose
from tests.support.models.auction_cases import ACCOUNTS, perp, task_of
from tests.support.models.clearing import BTC, ETH


def shares(excesses, positions, min_value=0, max_tasks=9, exhausted=None):
    """Return the closed value of each (market, gain per dollar, value), or None without a task."""
    queues = {market: [] for market in excesses}
    for account, (market, gain, value) in zip(ACCOUNTS, positions, strict=False):
        queues[market].append(RankedPosition(gain, market, account, perp(0), value))

    def close_of(position, value):
        target, value = task_of(0, account=position.account).target, min(value, position.value)
        return None if position.market == exhausted else RequiredClose(target, value, value, 0)

    closes = share_excesses(excesses, queues, close_of, min_value, max_tasks)
    values = {close.target.account: close.value for close in closes}
    return list(map(values.get, ACCOUNTS[: len(positions)]))


@pytest.mark.parametrize("move", [0, 7])
@pytest.mark.parametrize(
    ("excess", "options", "closed"),
    [
        (100, {}, [100, None, None]),
        (101, {}, [100, 1, None]),
        (400, {}, [100, 200, 100]),
        (200, {}, [100, 67, 34]),  # thirds are rounded up
        (200, {"min_value": 33}, [100, 67, 34]),
        (200, {"min_value": 34}, [100, 67, None]),  # only 33 are still needed
        (200, {"min_value": 80}, [100, 80, None]),
        (400, {"max_tasks": 2}, [100, 300, None]),
        (400, {"max_tasks": 1}, [100, None, None]),
    ],
)
def test_the_highest_gain_closes_first_and_equal_gains_in_proportion(move, excess, options, closed):
    positions = [(ETH, 9, 100), (ETH, 5, 600), (ETH, 5, 300)]
    assert shares({ETH: Excess(excess, -1_000, move)}, positions, **options) == closed


@pytest.mark.parametrize(
    ("gains", "net", "exhausted", "closed"),
    [
        ((9, 5), 1_000, None, [267, None]),  # 800 / 3
        ((5, 9), 1_000, None, [None, 160]),  # 800 / 5
        ((5, 5), 1_000, None, [100, 100]),
        ((9, 5), 150, None, [150, 70]),  # ETH stops at a net value of 0
        ((5, 5), 200, None, [29, 143]),  # a seventh of 200 and of 1,000
        ((9, 5), 1_000, ETH, [None, 160]),
        ((5, 5), 1_000, ETH, [None, 100]),
    ],
)
def test_markets_replace_each_other_by_their_risk(gains, net, exhausted, closed):
    """The risk to remove is 100 · 3 + 100 · 5."""
    excesses = {ETH: Excess(100, net, 3), BTC: Excess(100, 1_000, 5)}
    positions = [(ETH, gains[0], 1_000), (BTC, gains[1], 1_000)]
    assert shares(excesses, positions, exhausted=exhausted) == closed
