"""Exact cases of the prices at which a pool's shares are valued."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from keeper.snapshot.clearing.pools import share_price
from keeper.snapshot.clearing.pools.pool_value import PoolHoldings, PoolValue
from keeper.snapshot.clearing.pools.share_price import book_at, sampled, share_value
from keeper.snapshot.quotes.pricing import MarketPricing
from tests.support.models.clearing import (
    BTC,
    E8,
    ETH,
    UNIT,
    USD,
    USDC,
    WETH,
    B,
)
from tests.support.models.clearing_scene import ALICE, NOW, Scene


@pytest.mark.parametrize(
    ("lag_s", "before", "after"),
    [
        (970, [], [0]),
        (970, [14], [14]),  # a sample is due every 970 // 64 = 15 seconds
        (970, [15], [15, 0]),
        (959, [14], [14, 0]),
        (970, [999, 980, 971, 500], [971, 500, 0]),
        (970, [980, 970, 9], [970, 9]),
        (970, [500, 9], [500, 9]),
        (0, [0], [0]),
        (0, [1], [1, 0]),
        (970, range(354, 99, -1), [*range(354, 99, -1), 0]),
        (970, range(355, 99, -1), [*range(355, 99, -2), 0]),  # 257 samples are too many
    ],
)
def test_the_ages_of_the_samples_reach_back_to_the_final_block(lag_s, before, after):
    scene = Scene()
    scene.cut_times[B] -= lag_s
    history = sampled(
        scene.context(now_ms=NOW * 1000 + 1), B, {ETH: tuple((NOW - age, E8) for age in before)}
    )
    assert [NOW - time for time, _ in history[ETH]] == after


@pytest.mark.parametrize("flag", ["stale", "in_doubt"])
def test_an_unreliable_price_is_not_sampled(scene, flag):
    scene.price(ETH, **{flag: True})
    assert sampled(scene.context(), B, {}).keys() == {BTC, USDC, WETH}


@pytest.mark.parametrize(("time", "gain"), [(3, -100), (105, -100), (106, 300), (999, 300)])
def test_positions_are_valued_at_the_nearest_sample(scene, time, gain):
    scene.position(ALICE, UNIT)
    history = {ETH: ((100, 1_900 * E8), (110, 2_300 * E8))}
    assert book_at(scene.context().book, history, time).equity(ALICE) == gain * USD


def test_the_gains_and_bad_debts_of_the_final_block_replace_the_newest():
    newest, at_cut = (
        PoolHoldings(B, unrealised_gain=70, bad_debt=5),
        PoolHoldings(B, unrealised_gain=30, bad_debt=18),
    )
    assert share_value(PoolValue(995, 1_000), newest, at_cut) == PoolValue(1_022, 1_040)


@pytest.mark.parametrize(
    ("books", "age_s", "sample"),
    [(3, 15, 3_045), (2, 15, None), (2, 24, None), (2, 25, 3_000), (0, 15, 3_000)],
)
def test_a_sample_of_the_feeds_waits_ten_seconds_for_a_leader_with_all_exchanges(
    monkeypatch, books, age_s, sample
):
    """Without the wait, one leader forces the feeds' price. With a long one, it picks the time."""
    feed_e8, book_e8 = 3_000 * E8, 3_045 * E8 if books else 0
    pricing = MarketPricing(
        8, (feed_e8,), False, book_e8, book_e8, books == 3, (), 5_000, False, False
    )
    monkeypatch.setattr(share_price, "ViewPricing", lambda _: Mock(market=lambda *_: pricing))
    context = SimpleNamespace(
        now_ms=1_000 * NOW,
        cut={B: SimpleNamespace(timestamp=NOW - 960)},
        prices={ETH: SimpleNamespace(stale=False, price_e8=feed_e8)},
        is_disputed=lambda _: False,
    )
    _, *added = sampled(context, B, {ETH: ((NOW - age_s, feed_e8),)})[ETH]
    assert added == ([(NOW, sample * E8)] if sample else [])
