"""The price of an asset with several feeds, and members that lie about them."""

from dataclasses import replace
from itertools import product
from types import SimpleNamespace

import pytest

from keeper.chain.index.observation import (
    MAX_FEEDS,
    ObservationBody,
    SeenFeed,
    SeenPrice,
    decode,
    encode,
)
from keeper.margin.feeds import FeedAnswer, compare, exclusion_scope, feeds_by_asset, next_gaps
from keeper.settings.network import Feed
from keeper.settings.parameters import Parameters
from keeper.snapshot.competition.tasks.feed_checks import unhealthy_at_all_feeds
from keeper.snapshot.decisions import AttachedObservation
from keeper.snapshot.feed_prices import agree_feed_prices, differing_feeds, newest_prices
from keeper.trader.connection.feed_prices import read_prices
from tests.support.models.clearing import (
    E8,
    ETH,
    NETWORK,
    UNIT,
    USD,
    USDC,
    WETH,
    A,
    B,
    trader,
)

NOW = 1_000
PARAMETERS = Parameters.devnet([A, B])


def answers(*prices):
    """Return the answers of feeds that agree within 1 %. The last is the newest."""
    return [FeedAnswer(price, chain, chain, 2_500) for chain, price in enumerate(prices)]


@pytest.mark.parametrize(
    ("prices", "previous", "expected", "suspects"),
    [
        ((1_000,), 0, (1_000, 1_000, False), []),
        ((1_000, 1_010), 0, (1_010, 1_000, False), []),
        ((1_010, 1_000), 0, (1_000, 1_010, False), []),
        ((1_000, 1_011), 1_005, (1_000, 1_011, True), [0, 1]),
        ((1_000, 1_011), 1_006, (1_011, 1_000, True), [0, 1]),
        ((1_000, 1_004, 1), 1, (1_000, 1_000, False), [2]),
        ((900, 1_000, 1_100), 0, (1_000, 1_000, True), [0, 1, 2]),
        ((1_000, 1_001, 1_002, 5_000), 0, (1_002, 1_001, False), [3]),
        ((1_000, 1_001, 5_000, 5_000), 0, (1_001, 5_000, True), [0, 1, 2, 3]),
    ],
)
def test_the_median_and_the_suspect_feeds(prices, previous, expected, suspects):
    result = compare(answers(*prices), previous)
    assert (result.median.price_e8, result.other.price_e8, result.in_doubt) == expected
    assert [gap.chain for gap in next_gaps((), answers(*prices), result, 0)] == suspects


@pytest.mark.parametrize(("lag_s", "confirmed_at"), [(0, None), (30, None), (10**6, 36)])
def test_a_feed_that_follows_a_crash_late_is_not_taken_for_a_frozen_one(lag_s, confirmed_at):
    gaps, confirmed = (), []
    for now in range(200):
        both = answers(1_001 - 2 * max(0, now - lag_s), 1_001 - 2 * max(0, now - 1))
        gaps = next_gaps(gaps, both, compare(both), now)
        confirmed += [now for gap in gaps if gap.is_confirmed]
    assert min(confirmed, default=None) == confirmed_at


def test_a_token_and_a_market_with_a_common_feed_share_their_others():
    listed = [(A, Feed(WETH, b"a")), (B, Feed(WETH, b"b")), (B, Feed(ETH, b"b", 0, 500))]
    feeds = feeds_by_asset([*listed, (B, Feed(USDC, b"b"))], PARAMETERS)
    for market in (ETH, WETH):
        terms = [(feed.address, feed.threshold_ppm) for feed in feeds[market].values()]
        assert terms == [(b"a", 10_000), (b"b", 500)]
    assert list(feeds[USDC]) == [B]


def agreed(*members, excluded=()):
    """Return ETH's price with f = 1. Each member has a (price, time) or None for both chains."""
    observed = []
    for number, rounds in enumerate(members):
        pairs = zip((A, B), rounds, strict=True)
        read = {chain: [SeenPrice(ETH, *latest)] for chain, latest in pairs if latest}
        body = ObservationBody(1, prices=newest_prices(read), feeds=differing_feeds(NETWORK, read))
        observed.append(AttachedObservation(number, bytes(20), decode(encode(body))))
    inputs = NETWORK, PARAMETERS, {}, observed, excluded
    return agree_feed_prices(*inputs, faults=1, quorum=3, now_ms=1000 * NOW).get(ETH)


@pytest.mark.parametrize("second", [(2_000, NOW), (1_500, NOW), (1_500, 0), None])
def test_a_lying_member_can_neither_hide_nor_invent_a_disagreement(second):
    honest = ((2_000, NOW - 5), second)
    truth = agreed(honest, honest, honest)
    assert truth.in_doubt == (second == (1_500, NOW))
    for lie in product([None, *product((1, 1_700, 2**63 - 1), (0, NOW, 2**63))], repeat=2):
        assert agreed(honest, honest, honest, lie) == truth
        assert agreed(honest, honest, lie) in (truth, None)  # a faulty leader's view can be stale


@pytest.mark.parametrize(
    ("second", "is_excluded", "expected"),
    [
        ((2_010, NOW), False, 2_010),
        ((2_010, NOW), True, 2_000),
        ((1_500, NOW - 120), False, 1_500),
        ((1_500, NOW - 121), False, 2_000),
        ((1_500, NOW + 16), False, 2_000),
    ],
)
def test_the_client_computes_the_members_price(second, is_excluded, expected):
    rounds = {A: (2_000, NOW - 5), B: second}
    scopes = [exclusion_scope(B, feed) for feed in NETWORK.chain(B).feeds if is_excluded]
    connection = SimpleNamespace(
        spec=NETWORK,
        chains=NETWORK.chains,
        skipped=frozenset(),
        feed_round=lambda chain, _: rounds[chain],
        head=lambda _: SimpleNamespace(timestamp=NOW),
        read=lambda *call: ((2 * (call[-2] in scopes), 0, 0),) if "grades" in call else (False,),
    )
    price = agreed(*[rounds.values()] * 3, excluded=[(B, ETH)] * is_excluded)
    assert read_prices(connection, PARAMETERS)[ETH].median.price_e8 == price.price_e8 == expected


@pytest.mark.parametrize("savers", [0, 40])
def test_an_account_must_be_unhealthy_at_both_of_two_feeds(env, savers):
    for number in range(2 + savers):
        env.deposit(trader(number), A, 500 * USD)
    for number, paid in enumerate((20_000, 22_000)):
        env.chains[B].set_position(trader(number), ETH, 10 * UNIT, -paid * USD)
    book, price = env.view().book, env.snapshot.state.prices[ETH]
    for other, numbers in ((1_900, [0, 1]), (2_200, [1]), (2_400, [])):
        prices = {ETH: replace(price, other_e8=other * E8)}
        mask = unhealthy_at_all_feeds(book, prices, book.columns.unhealthy)
        assert set(book.select(mask)) == set(map(trader, numbers))


@pytest.mark.parametrize("feeds", [[(MAX_FEEDS, 1, 1)], [(0, -1, 1)], [(0, 1, 1), (0, 2, 1)]])
def test_malformed_readings_are_refused(feeds):
    assert decode(encode(ObservationBody(1, feeds=tuple(SeenFeed(*row) for row in feeds)))) is None


def in_the_unit(usdc, parent=None):
    """Return the prices if ether's feeds say $2,200, and the two of USDC these cents or nothing."""
    read = {
        chain: [SeenPrice(market, 2_200 * E8, NOW) for market in (ETH, WETH)]
        + ([SeenPrice(USDC, cents * E8 // 100, NOW)] if cents else [])
        for chain, cents in zip((A, B), usdc, strict=True)
    }
    body = ObservationBody(1, prices=newest_prices(read), feeds=differing_feeds(NETWORK, read))
    observed = [AttachedObservation(number, bytes(20), body) for number in range(3)]
    inputs = NETWORK, PARAMETERS, parent or {}, observed, ()
    return agree_feed_prices(*inputs, faults=1, quorum=3, now_ms=1000 * NOW)


def test_tokens_count_in_the_unit_and_markets_in_dollars_also_for_the_client():
    expected = {USDC: E8, WETH: 2_500 * E8, ETH: 2_200 * E8}
    prices = in_the_unit((88, 88))
    assert {market: price.price_e8 for market, price in prices.items()} == expected
    rounds = {
        (spec.id, feed.address): (prices.get(feed.market, prices[ETH]).dollars_e8, NOW)
        for spec in NETWORK.chains
        for feed in spec.feeds
    }
    connection = SimpleNamespace(
        spec=NETWORK, chains=NETWORK.chains, feed_round=lambda *feed: rounds[feed]
    )
    read = read_prices(connection, PARAMETERS)
    assert {market: read[market].median.price_e8 for market in expected} == expected


def test_a_stale_unit_keeps_its_last_price_and_makes_no_token_stale():
    prices = in_the_unit((88, 88))
    for _ in range(2):
        prices = in_the_unit((0, 0), prices)
        assert (prices[USDC].price_e8, prices[USDC].stale) == (E8, True)
        assert (prices[WETH].price_e8, prices[WETH].stale) == (2_500 * E8, False)


def test_a_token_inherits_the_doubt_and_the_other_answer_of_the_unit():
    prices = in_the_unit((100, 50), in_the_unit((100, 100)))
    weth = prices[WETH]
    assert (weth.price_e8, weth.other_e8, weth.in_doubt) == (2_200 * E8, 4_400 * E8, True)
    assert (prices[USDC].other_e8, prices[ETH].in_doubt) == (0, False)
