"""The committee gives each due order one price, which no single member can choose."""

from dataclasses import replace
from random import Random

import pytest

from keeper.chain.index import observation
from keeper.chain.index.observation import MAX_ORDERS, ObservationBody, SeenBook
from keeper.common.units import PPM, symbol
from keeper.contracts.quotes import QUOTE_S
from keeper.margin.feeds import FeedGap
from keeper.settings.parameters.change_limits import refused_change
from keeper.settings.parameters.clearing import DEFAULT_DEPTH_UUSD, MarketDepth
from keeper.snapshot.quotes.rule import MAX_PER_VIEW, STATE_KEY, quotes_in
from tests.support.models.quotes import (
    E8,
    ETH_USD,
    HEARTBEAT_S,
    PRICE_E8,
    SETTING,
    START,
    QuoteModel,
    book,
    due_order,
)
from tests.support.models.snapshots import CHAIN

BP = PRICE_E8 // 10_000
BUY, SELL = due_order(1, 200_000), due_order(2, -200_000)
"""Each has an impact of 1 bp."""


def bp(prices):
    """Return how far each price is above the feed's."""
    return [None if price is None else round((price - PRICE_E8) / BP, 2) for price in prices]


@pytest.fixture
def model():
    return QuoteModel()


@pytest.mark.parametrize(("age_s", "expected"), [(1, None), (2, 1), (75, 1), (76, None)])
def test_an_order_is_quoted_once_the_books_are_newer_and_while_it_can_be_sent(age_s, expected):
    assert bp(QuoteModel().quote(START + age_s, BUY)) == [expected]


@pytest.mark.parametrize(("reporters", "is_quoted"), [(1, False), (2, True)])
def test_an_order_needs_an_honest_reporter(reporters, is_quoted, model):
    bodies = [model.body([BUY] * (member < reporters)) for member in range(4)]
    assert bool(model.view(START + 2, bodies)) is is_quoted


def test_each_side_gets_the_second_worst_of_four_prices():
    model, orders = QuoteModel(), (BUY, SELL)
    books = [book(PRICE_E8 - at * BP, PRICE_E8 + at * BP) for at in (1, 2, 3, 100)]
    prices = model.view(START + 2, [replace(model.body(orders), books=one) for one in books])
    assert bp(map(prices.get, orders)) == [4, -4]


def test_an_order_of_the_same_second_cannot_overtake_an_earlier_one():
    first, later = due_order(1, 2_000_000), due_order(2, 1_500_000)
    (alone,) = QuoteModel().quote(START + 2, first)
    model = QuoteModel()
    honest, liar = (replace(model.body([first, later]), places=at) for at in ((0, 1), (1, 0)))
    prices = model.view(START + 2, [honest, honest, liar])
    assert prices[first] == alone < prices[later]


@pytest.mark.parametrize(
    ("away_bp", "is_stale", "is_quoted"),
    [(500, False, True), (501, False, False), (-501, False, False), (0, True, False)],
)
def test_exchanges_must_be_near_a_fresh_feed(away_bp, is_stale, is_quoted, model):
    model.agreed = replace(model.agreed, stale=is_stale)
    assert any(model.quote(START + 2, BUY, bid_e8=PRICE_E8 + away_bp * BP)) is is_quoted


@pytest.mark.parametrize(("away_bp", "buy_bp", "sell_bp"), [(-400, -200, -400), (400, 400, 200)])
def test_lagging_feeds_delay_no_order_and_cost_the_pool_at_most_2_percent(away_bp, buy_bp, sell_bp):
    prices = QuoteModel().quote(START + 2, BUY, SELL, bid_e8=PRICE_E8 + away_bp * BP)
    assert bp(prices) == pytest.approx([buy_bp + 1, sell_bp - 1], abs=0.1)


def test_the_impact_counts_one_side_for_a_minute_and_is_limited(model):
    assert bp(model.quote(START + 2, BUY, due_order(3, 20_000), SELL)) == [1.2, 0.1, -1]
    assert bp(model.quote(START + 61, due_order(4, 20_000, START + 59))) == [2.3]
    assert bp(model.quote(START + 62, due_order(5, 20_000, START + 60))) == [0.3]
    assert bp(model.quote(START + 63, due_order(6, -(10**8), START + 60))) == [-50]


def test_an_order_that_its_limit_cancels_adds_no_impact(model):
    model.quote(START + 2, due_order(3, 2_000_000, limit_e8=PRICE_E8 + BP))
    assert bp(model.quote(START + 3, BUY)) == [1]


def test_an_order_that_a_reorg_moves_counts_once(model):
    assert bp(model.quote(START + 2, BUY)) == [1]
    assert bp(model.quote(START + 6, due_order(1, 200_000, START + 4))) == [1]
    assert bp(model.quote(START + 8, due_order(3, 200_000, START + 6))) == [3]


def with_depth(parameters, *depths):
    rows = tuple(MarketDepth(CHAIN, ETH_USD, depth) for depth in depths)
    return replace(parameters, clearing=replace(parameters.clearing, depths=rows))


def test_governance_sets_the_depth_of_a_venues_market():
    model, old = QuoteModel(), SETTING.parameters
    thin = with_depth(old, DEFAULT_DEPTH_UUSD // 10)
    model.setting = replace(SETTING, parameters=thin)
    assert bp(model.quote(START + 2, BUY)) == [10]
    assert refused_change(old, thin) is None
    assert "new row" in refused_change(old, with_depth(old, DEFAULT_DEPTH_UUSD + 1))
    assert "step" in refused_change(thin, with_depth(old, DEFAULT_DEPTH_UUSD))
    assert "rows" in refused_change(thin, old)


def test_without_exchanges_an_order_takes_a_round_that_its_owner_could_not_know(model):
    model.round = replace(model.round, price_e8=PRICE_E8 - 20 * BP, observed_at=START + 30)
    assert model.quote(START + 45, BUY, SELL, bid_e8=0) == [None, None]
    model.round = replace(model.round, observed_at=START + 31)
    assert bp(model.quote(START + 46, BUY, SELL, bid_e8=0)) == [-20, -20]


def test_without_a_round_the_last_one_is_worsened_by_the_threshold(model):
    assert model.quote(START + 69, BUY, SELL, bid_e8=0) == [None, None]
    assert bp(model.quote(START + 70, BUY, SELL, bid_e8=0)) == [15, -15]


def test_one_member_invents_no_round(model):
    honest = model.body([BUY], 0)
    invented = replace(model.round, price_e8=E8, observed_at=START + 35)
    assert model.view(START + 40, [honest, honest, replace(honest, rounds=(invented,))]) == {}


@pytest.mark.parametrize(("books_bp", "expected"), [(50, [50, -15]), (-500, [15, None])])
def test_too_few_exchange_prices_only_worsen_the_feeds(books_bp, expected):
    model, orders = QuoteModel(), (BUY, SELL)
    bodies = [model.body(orders, PRICE_E8 + books_bp * BP)] * 2 + [model.body(orders, 0)] * 2
    assert bp(map(model.view(START + 70, bodies).get, orders)) == expected


def fail(model, how):
    gap = FeedGap(CHAIN, PRICE_E8, PRICE_E8, PRICE_E8, 0)
    if how == "stale":
        model.round = replace(model.round, observed_at=START - 2 * HEARTBEAT_S)
    elif how == "in doubt":
        model.agreed = replace(model.agreed, in_doubt=True)
    elif how:
        gap = replace(gap, is_confirmed=how == "confirmed gap")
        model.agreed = replace(model.agreed, gaps=(gap,))


@pytest.mark.parametrize("how", ["stale", "in doubt", "gap"])
def test_a_doubtful_feed_gives_no_quote(how):
    fail(model := QuoteModel(), how)
    assert model.quote(START + 70, BUY, bid_e8=0) == [None]


@pytest.mark.parametrize(
    ("how", "bid_e8", "age_s", "expected"),
    [
        ("stale", PRICE_E8, QUOTE_S + 1, 0),
        ("confirmed gap", PRICE_E8, QUOTE_S + 1, 0),
        ("stale", PRICE_E8, QUOTE_S, None),
        ("stale", 0, QUOTE_S + 1, None),
        ("gap", PRICE_E8, QUOTE_S + 1, None),
        ("", PRICE_E8, QUOTE_S + 1, None),
    ],
)
def test_only_an_expired_order_at_a_failed_feed_is_renewed(how, bid_e8, age_s, expected):
    fail(model := QuoteModel(), how)
    assert model.quote(START + age_s, BUY, bid_e8=bid_e8) == [expected]


def test_a_quote_is_repeated_on_request_and_forgotten_once_it_has_expired(model):
    first = model.quote(START + 2, BUY)
    assert model.view(START + 3, [model.body(())] * 4) == {}
    assert model.quote(START + QUOTE_S, BUY, bid_e8=PRICE_E8 + 9 * BP) == first
    assert (model.quote(START + QUOTE_S + 1, BUY), model.state) == ([None], b"")


def test_a_full_view_quotes_the_largest_orders():
    model, orders = QuoteModel(), [due_order(at, 100 + at) for at in range(2 * MAX_ORDERS)]
    halves = orders[::2], orders[1::2]
    quoted = model.view(START + 2, [model.body(half) for half in halves * 2])
    assert sorted(quoted) == orders[-MAX_PER_VIEW:]
    assert len(quotes_in({STATE_KEY: model.state})) == MAX_PER_VIEW


@pytest.mark.parametrize("change", [{"chain": CHAIN + 1}, {"market": symbol("OTHER")}])
def test_an_order_at_no_known_market_stops_no_other(change):
    assert bp(QuoteModel().quote(START + 2, replace(SELL, **change), BUY)) == [None, 1]


def test_a_venue_of_version_6_gets_no_quotes():
    model, network = QuoteModel(), SETTING.network
    chains = (replace(network.chains[0], version=6),)
    model.setting = replace(SETTING, network=replace(network, chains=chains))
    assert model.quote(START + 2, BUY) == [None]


@pytest.mark.parametrize(
    "fields",
    [
        {"books": (SeenBook(ETH_USD, 0, 1),)},
        {"books": (SeenBook(ETH_USD, 2, 1),)},
        {"books": (SeenBook(ETH_USD, 1, 2**63),)},
        {"books": (SeenBook(ETH_USD, 1, 1), SeenBook(ETH_USD, 2, 2))},
        {"orders": (BUY, BUY)},
        {"orders": (BUY, replace(BUY, number=2))},
        {"orders": (replace(BUY, terms=b"short"),)},
        {"orders": tuple(due_order(at, 1) for at in range(MAX_ORDERS + 1))},
        {"rounds": (replace(QuoteModel().round, price_e8=0),)},
        {"rounds": (QuoteModel().round,) * 2},
    ],
)
def test_an_observation_that_could_count_twice_or_overflow_is_refused(fields):
    assert observation.decode(observation.encode(ObservationBody(1, **fields))) is None


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_a_liar_and_a_leader_that_picks_any_quorum_get_one_honest_price_for_each_order(seed):
    model, draw, prices = QuoteModel(), Random(seed), {}
    orders = [due_order(at, draw.choice((1, -1)), START + 2 * at) for at in range(120)]
    impact = BP // 1_000  # that of $100
    for now in range(START, START + 240 + QUOTE_S):
        due = [order for at, order in enumerate(orders) if 0 <= now - START - 2 * at < 20]
        true_e8 = PRICE_E8 + draw.randrange(-100, 100) * BP
        honest = [model.body(due, true_e8 + at * BP) for at in range(3)]
        false = [replace(order, terms=due_order(0, 10**9, now - 5).terms) for order in due]
        told = draw.choice(((), due, false, draw.sample(orders, 30)))
        liar = model.body(told, true_e8 * draw.choice((0, 500_000, 990_000, 1_010_000)) // PPM)
        bodies = [*draw.sample(honest, draw.choice((2, 3))), liar]
        for order, price in model.view(now, bodies).items():
            assert order in prices or true_e8 - impact <= price <= true_e8 + 2 * BP + impact
            assert prices.setdefault(order, price) == price
    assert prices.keys() == set(orders)
