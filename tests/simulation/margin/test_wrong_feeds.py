"""One of an asset's feeds is wrong, with real contracts and 16 minutes to finality."""

import pytest

from keeper.common.condition import State
from keeper.common.units import PPM
from keeper.contracts.releases import CURRENT_VERSION
from keeper.margin.feeds import MAX_DELAY_S, exclusion_scope
from keeper.network.status.breaker_text import trip_condition
from keeper.node.monitoring.conditions import readiness
from keeper.snapshot.clearing import breakers
from keeper.snapshot.clearing.valuation import covers_in
from tests.support.campaign.chains import USDC
from tests.support.campaign.economy import HUB, LARGE, SMALL
from tests.support.campaign.feeds import VENUES, FeedRun, trading
from tests.support.contracts import E8, ETH_USD, USD


def with_wrong_feed(feeds, answer, price=2_000, market=ETH_USD, version=CURRENT_VERSION):
    net = trading(feeds, version)
    net.feed_prices[SMALL, market], net.price = answer, price
    for seconds in (1, MAX_DELAY_S):
        net.let_pass(seconds)
    return net


def stopped_venues(net):
    return [at for at in VENUES if net.send(at, "Breaker", "require_open", ETH_USD, 1)]


def alerts(net):
    state = net.snapshot.state
    board = breakers.decode(state.rules["breakers"]).board
    conditions = (trip_condition(trip, state.prices) for trip in board)
    return [condition for condition in conditions if condition.state is not State.OK]


def venues_with_tasks(net):
    return sorted({task.target.chain - 1 for task in net.auctions.tasks})


def test_one_feed_liquidates_no_healthy_account():
    runs = [FeedRun(seed) for seed in range(6)]
    assert not any(run.play() for run in runs)
    assert any(run.liquidated for run in runs)


@pytest.mark.parametrize(("feeds", "stopped"), [(2, [SMALL, LARGE]), (3, [SMALL])])
def test_entry_stops_where_the_price_is_in_doubt_until_the_feeds_agree(feeds, stopped):
    net = with_wrong_feed(feeds, 2_000, price=2_160)
    assert stopped_venues(net) == stopped
    assert len(alerts(net)) == len(stopped)
    assert readiness(alerts(net)).ready == (feeds == 3)
    assert "the ETH-USD feed on chain 2 says $2,000" in str(alerts(net)[0])
    assert "approve exclusion ETH-USD --chain 2" in str(alerts(net)[0])
    net.feed_prices.clear()
    net.wait(2)
    assert not stopped_venues(net)
    assert not alerts(net)


@pytest.mark.parametrize(
    ("feeds", "answer", "venues"),
    [
        (2, 2_000, []),  # healthy at one feed
        (2, 1_450, [SMALL, LARGE]),  # unhealthy at both
        (2, 1_000, [LARGE]),  # the close would ruin the owner
        (3, 1_450, [LARGE]),
        (3, 2_000, [SMALL, LARGE]),  # a close at the frozen price leaves no bad debt
        (3, 9_000, [LARGE]),  # the close would ruin the pool
    ],
)
def test_a_fall_liquidates_only_where_the_close_has_a_tolerable_price(feeds, answer, venues):
    assert venues_with_tasks(with_wrong_feed(feeds, answer, price=1_550, version=6)) == venues
    at_agreed_price = venues_with_tasks(with_wrong_feed(feeds, answer, price=1_550))
    assert at_agreed_price == ([SMALL, LARGE] if feeds == 3 else [])


def test_an_exclusion_ends_the_doubt_and_the_alert_and_keeps_its_own_venue_stopped():
    net = with_wrong_feed(2, 2_000, price=1_550)
    spec = net.chains[SMALL].spec
    scope = exclusion_scope(spec.id, next(feed for feed in spec.feeds if feed.market == ETH_USD))
    net.approvals.add(scope)
    net.wait(4)
    assert net.snapshot.state.prices[ETH_USD].price_e8 == 1_550 * E8
    assert {award.task.target.chain - 1 for award in net.awards} == set(VENUES)
    assert (stopped_venues(net), alerts(net)) == ([SMALL], [])
    assert net.chains[HUB].env.call("Breaker", "grades", scope, 0).values[0][0], "for clients"
    net.feed_prices.clear()
    net.approvals.clear()
    net.wait(3)
    assert not stopped_venues(net)


@pytest.mark.parametrize(("market", "answer"), [(ETH_USD, 2_100), (USDC, 1.2)], ids=["ETH", "USDC"])
@pytest.mark.parametrize("feeds", [2, 3])
def test_a_doubt_delays_traders_withdrawals_and_share_prices_but_no_saver(feeds, market, answer):
    net = with_wrong_feed(feeds, answer, market=market)
    for who in ("saver", "long 2 2"):
        net.ask(HUB, who, 100 * USD)
    net.lend(LARGE, "newcomer", 5_000)
    net.wait(4)
    assert net.cash("saver") == 100
    assert net.cash("long 2 2") == (100 if feeds == 3 else 0)
    has_share_price = feeds == 3 or market == USDC  # a pool counts its dollars at par
    assert net.tokens(net.id("newcomer")) == (0 if has_share_price else 5_000)


def test_a_feed_that_drifts_far_cuts_no_gain_and_deleverages_nobody():
    net = with_wrong_feed(2, 2_010)
    while (answer := net.feed_prices[SMALL, ETH_USD]) < 200_000:
        net.feed_prices[SMALL, ETH_USD] = 2_000 + (answer - 2_000) * 1.9
        net.let_pass(600)
    covers = covers_in(net.snapshot.state.rules).values()
    assert min(cover.value for cover in covers) < 0
    assert {cover.payable_ppm for cover in covers} == {PPM}
    assert not net.auctions.tasks
