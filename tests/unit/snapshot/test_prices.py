"""The median, freshness and spread of the members' readings, with f = 1 and a quorum of three."""

from dataclasses import replace

import pytest

from keeper.chain.index.observation import ObservationBody, SeenFeed, SeenPrice
from keeper.chain.index.table import EMPTY_TABLE, IndexedLog
from keeper.common.units import PPM
from keeper.margin.feeds import FeedGap, exclusion_scope
from keeper.settings.network import ChainSpec, Feed, NetworkSpec
from keeper.settings.rules import RULE_SET
from keeper.snapshot.breaker_levels import PAUSE_CHANGED_TOPIC
from keeper.snapshot.decisions import AgreedPrice, AttachedObservation
from keeper.snapshot.feed_prices import (
    agree_feed_prices,
    differing_feeds,
    excluded_feeds,
    feed_readings,
    newest_prices,
)
from keeper.snapshot.prices import is_recent, spread_ppm
from tests.support.models.round_margins import DEVNET, ETH, A, B

NOW, BREAKER = 10_000, b"\7" * 20
FEED = Feed(ETH, bytes(20), heartbeat_s=60, threshold_ppm=2_500)
CHAINS = (
    ChainSpec(A, (("Breaker", BREAKER),), feeds=(FEED,)),
    ChainSpec(B, (), feeds=(replace(FEED, heartbeat_s=9),)),
)
NETWORK = NetworkSpec(bytes(32), 0, 500, A, CHAINS, rule_set=RULE_SET)


def observations(*members):
    """Return the observations of members, each of which has read a price on some chains."""
    observed = []
    for number, prices in enumerate(members):
        read = {chain: [SeenPrice(ETH, price, NOW)] for chain, price in prices.items()}
        body = ObservationBody(1, prices=newest_prices(read), feeds=differing_feeds(NETWORK, read))
        observed.append(AttachedObservation(number, bytes(20), body))
    return observed


def agreed(*members, before=None, age_ms=0, excluded=()):
    inputs = NETWORK, DEVNET, {ETH: before} if before else {}, observations(*members), excluded
    return agree_feed_prices(*inputs, faults=1, quorum=3, now_ms=1_000 * NOW + age_ms).get(ETH)


@pytest.mark.parametrize(
    ("age_ms", "is_fresh"), [(-15_001, False), (-15_000, True), (180_000, True), (180_001, False)]
)
def test_a_price_is_fresh_from_15_seconds_ahead_until_two_minutes_after_its_heartbeat(
    age_ms, is_fresh
):
    assert is_recent(NOW, 180_000, 1_000 * NOW + age_ms) == is_fresh
    assert (agreed(*[{A: 5}] * 3, age_ms=age_ms) is not None) == is_fresh


@pytest.mark.parametrize(
    ("readings", "spread"),
    [
        ([1, 9], 0),
        ([1, 5, 9], 0),
        ([1, 300, 301, 302, 999], 6_666),
        ([0, 0, 2, 9], 2 * PPM),
        ([1, 1, 2, 9], PPM),
    ],
)
def test_the_spread_ignores_the_lowest_and_the_highest_reading(readings, spread):
    assert spread_ppm(readings, faults=1) == spread


@pytest.mark.parametrize(
    ("readings", "price", "stale"),
    [
        ((3, 1, 2), 2, False),
        ((4, 3, 1, 2), 2, False),
        ((5, 4, 3, 1, 2), 3, False),
        ((6, 5, 4, 3, 1, 2), 3, False),
        ((1, 2), 77, True),
        ((0, 1, 2), 77, True),
    ],
)
def test_a_quorum_agrees_on_the_lower_median(readings, price, stale):
    members, before = [{A: reading} for reading in readings], AgreedPrice(ETH, 77, False)
    assert replace(agreed(*members, before=before), spread_ppm=0) == AgreedPrice(ETH, price, stale)


@pytest.mark.parametrize(("readers", "other"), [(1, 0), (2, 1_005), (3, 1_005)])
def test_a_feed_counts_if_more_than_f_members_read_it(readers, other):
    members = [{A: 1_000, B: 1_005}] * readers + [{A: 1_000}] * (3 - readers)
    assert agreed(*members) == AgreedPrice(ETH, 1_000, False, other)


def test_the_spread_is_that_of_the_feed_on_which_members_differ_least():
    price = agreed(*[{A: 1_000, B: 1_000}, {A: 1_002, B: 1_500}] * 2)
    assert price.spread_ppm == 2_000
    assert agreed(before=price) == AgreedPrice(ETH, 1_000, stale=True)


def test_an_excluded_feed_sets_no_price_but_its_gap_is_followed():
    members, excluded = [{A: 1_000, B: 900}] * 3, [(B, ETH)]
    first, gap = agreed(*members, excluded=excluded), FeedGap(B, 900, 900, 1_000, NOW)
    assert first == AgreedPrice(ETH, 1_000, False, gaps=(gap,))
    assert agreed(*members, before=first, age_ms=30_999, excluded=excluded).gaps == (
        replace(gap, is_confirmed=True),
    )


def test_a_jump_of_one_of_two_feeds_leaves_the_price_in_place_and_in_doubt():
    price = agreed(*[{A: 500, B: 1_000}] * 3, before=AgreedPrice(ETH, 999, False))
    assert (price.price_e8, price.other_e8, price.in_doubt) == (1_000, 500, True)


@pytest.mark.parametrize(
    ("second", "listed"),
    [
        ([], SeenFeed(1, 0, 0)),
        ([SeenPrice(ETH, 7, 99)], SeenFeed(1, 7, 99)),
        ([SeenPrice(ETH, 7, 100)], SeenFeed(1, 7, 100)),
        ([SeenPrice(ETH, 7, 101)], SeenFeed(0, 5, 100)),
    ],
)
def test_an_observation_lists_the_feed_that_is_not_the_newest(second, listed):
    assert differing_feeds(NETWORK, {A: [SeenPrice(ETH, 5, 100)], B: second}) == (listed,)


def test_a_member_without_a_reading_is_listed_with_zero():
    observed = observations({A: 5, B: 7}, {A: 6}, {})
    assert feed_readings(NETWORK, observed, [(B, ETH)]) == [((B, ETH), [7, 0, 0])]


@pytest.mark.parametrize(("paused", "excluded"), [(1, {(B, ETH)}), (0, set())])
def test_the_governor_excludes_a_feed_only_on_a_hub_of_version_6(paused, excluded):
    topics = PAUSE_CHANGED_TOPIC, exclusion_scope(B, FEED)
    table = EMPTY_TABLE.apply([IndexedLog(BREAKER, topics, paused.to_bytes(32) + NOW.to_bytes(32))])
    sixth = replace(NETWORK, chains=tuple(replace(one, version=6) for one in NETWORK.chains))
    assert excluded_feeds(sixth, {A: table}, ()) == excluded
    seventh = replace(NETWORK, chains=tuple(replace(one, version=7) for one in NETWORK.chains))
    assert excluded_feeds(seventh, {A: table}, [topics[1]]) == {(B, ETH)}
    assert excluded_feeds(sixth, {B: table}, ()) == excluded_feeds(seventh, {A: table}, ()) == set()
