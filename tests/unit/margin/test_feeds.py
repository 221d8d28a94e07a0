"""When two feeds agree, when their gap is confirmed, and when a chain counts as halted."""

import pytest

from keeper.common.units import PPM
from keeper.margin.feeds import (
    FeedAnswer,
    FeedGap,
    compare,
    exclusion_scope,
    feeds_by_asset,
    halted_chains,
    next_gaps,
)
from keeper.settings.network import Feed
from tests.support.models.round_margins import DEVNET, ETH, VENUE, WETH, A, B, C


def answers(*prices):
    """Return answers of one time from the chains 0, 1 and so on, which agree within 1 %."""
    return [FeedAnswer(price, 0, chain, 2_500) for chain, price in enumerate(prices)]


@pytest.mark.parametrize(("price", "in_doubt"), [(1_009_000, False), (1_009_001, True)])
def test_feeds_agree_within_both_thresholds_and_half_a_percent(price, in_doubt):
    low, high = FeedAnswer(PPM, 5, A, 1_000), FeedAnswer(price, 5, B, 3_000)
    assert compare([high, low]) == (low, high, in_doubt)


@pytest.mark.parametrize(("previous", "price"), [(0, 1_000), (1_500, 1_000), (1_501, 2_000)])
def test_of_two_disagreeing_feeds_the_nearer_to_the_last_price_counts(previous, price):
    assert compare(answers(1_000, 2_000), previous).median.price_e8 == price


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ((1_000, 1_100, 71, False), (1_000, 1_100, 71, False)),
        ((1_000, 1_100, 70, False), (1_000, 1_100, 70, True)),
        ((1_050, 1_200, 10, False), (1_050, 1_100, 10, True)),
        ((900, 1_011, 70, False), (1_000, 1_011, 70, True)),
        ((900, 1_010, 70, False), (1_000, 1_100, 100, False)),  # the thresholds explain the overlap
        ((500, 600, 40, True), (1_000, 1_100, 40, True)),
    ],
)
def test_a_gap_is_confirmed_once_a_part_has_been_open_for_30_seconds(before, after):
    current = answers(1_000, 1_000, 1_100)
    assert next_gaps([FeedGap(2, 1, *before)], current, compare(current), 100) == (
        FeedGap(2, 1_100, *after),
    )


@pytest.mark.parametrize(
    ("prices", "ends"), [((900, 1_000, 1_101), (900, 1_000)), ((899, 1_000, 1_100), (1_000, 1_100))]
)
def test_the_gap_of_a_doubted_median_reaches_to_the_nearest_other_feed(prices, ends):
    current = answers(*prices)
    assert next_gaps((), current, compare(current), 7)[1] == FeedGap(1, 1_000, *ends, 7)


@pytest.mark.parametrize(
    ("block_times", "halted"),
    [
        ({}, set()),
        ({A: 940, B: 1_000}, set()),
        ({A: 939, B: 1_000}, {A}),
        ({A: 940, B: 5_000}, set()),  # a block from the future halts no other chain
        ({A: 100, B: 160, C: 99}, {C}),
    ],
)
def test_a_chain_is_halted_once_it_is_over_a_minute_behind_the_newest(block_times, halted):
    assert halted_chains(block_times, 1_000) == halted


def test_an_exclusion_is_one_word_with_the_chain_and_the_address():
    assert exclusion_scope(258, Feed(ETH, VENUE)) == b"feed\0\0\0\0\0\0\1\2" + VENUE


def test_a_symbol_keeps_its_own_feed_on_a_chain_where_its_twin_has_another():
    listed = [
        (B, Feed(WETH, b"w")),
        (B, Feed(ETH, b"e")),
        (A, Feed(WETH, b"a")),
        (A, Feed(ETH, b"a")),
    ]
    feeds = feeds_by_asset(listed, DEVNET)
    assert [feeds[market][B].address for market in (WETH, ETH)] == [b"w", b"e"]
