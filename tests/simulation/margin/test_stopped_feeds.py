"""Lenders at a token without a price, and at a venue whose feed has stopped."""

import pytest

from keeper.common.units import PPM
from keeper.contracts.records.ledger import decode
from keeper.contracts.records.positions import LEDGER_STATE
from keeper.snapshot.clearing.pools.stopped_feeds import MAX_WAIT_S
from keeper.snapshot.queries.account_requests import pool_requests
from keeper.snapshot.queries.outcomes import RecentOutcomes, Refusal, RequestState
from tests.support.campaign.chains import HOUR
from tests.support.campaign.economy import HUB, LARGE
from tests.support.campaign.equal_lenders import (
    LENT,
    TOKEN_FEED,
    TOLERANCE,
    VENUE_FEED,
    WETH,
    WINDS_DOWN,
    Fault,
    Story,
    gains_in,
    lent,
)
from tests.support.contracts import ETH_USD, ETHER, USD

LARGE_USD, SMALL_USD = 2_000_000, 4_000
POOL_COINS = 450


def coins(net, who):
    env = net.chains[HUB].env
    return env.call("Vault", "balance_of", net.id(who), env.at["WETH"]).value / ETHER


def shares(net, who):
    return net.pool_shares.shares_of(net.id(who))


def last_request(net, who):
    context, spec = net.snapshot.cache.context, net.chains[LARGE].spec
    ledger = decode(net.snapshot.state.rules[LEDGER_STATE])
    *_, last = pool_requests(context, spec, ledger, net.id(who), RecentOutcomes())
    assert ("feed of the venue has stopped" in last.cause) == last.awaits_wind_down
    return last.state, last.reason, last.awaits_wind_down


def with_stale_token():
    net = lent(SMALL_USD)
    net.give_token(POOL_COINS * net.token_price)
    net.stop(TOKEN_FEED)
    net.wait(2)
    return net


def with_stopped_venue(notional):
    net = lent(notional, WINDS_DOWN)
    net.stop(VENUE_FEED)
    net.move_to(2_160, most=0.04)
    return net


@pytest.mark.parametrize("part", [1, 0.25])
def test_a_leaver_gets_its_fraction_of_a_stale_token_at_once_and_can_withdraw(part):
    net = with_stale_token()
    net.must(LARGE, "House", "leave", 0, int(part * PPM), sender="leaver")
    net.wait(4)
    assert coins(net, "leaver") == pytest.approx(part * POOL_COINS / 2, rel=1e-6)
    assert net.tokens(net.id("leaver")) == pytest.approx(part * LENT, rel=1e-5)
    net.ask(HUB, "leaver", 1_000 * USD)
    net.wait(3)
    assert net.cash("leaver") == 1_000


def test_a_loan_beside_a_redemption_sells_no_stale_token_to_the_pool():
    net = with_stale_token()
    net.put("leaver", 4_000_000)
    for who in ("trader", "long", "short"):
        net.close(LARGE, who)
    net.settle()
    net.leave(LARGE, "leaver")
    net.must(LARGE, "House", "lend", 0, 3_900_000 * USD, sender="leaver")
    net.let_pass(3 * HOUR)
    net.settle()
    assert coins(net, "leaver") == pytest.approx(POOL_COINS / 2, rel=1e-6)
    assert net.tokens(net.id("leaver")) == pytest.approx(LENT + 4_000_000, rel=1e-5)


def test_a_deposit_waits_for_a_tokens_price_and_is_refunded_but_delays_no_leaver():
    net = with_stale_token()
    net.lend(LARGE, "newcomer", LENT)
    net.wait()
    net.leave(LARGE, "leaver")
    net.wait(3)
    assert last_request(net, "newcomer") == (RequestState.ACCEPTED, Refusal.STALE_PRICE, False)
    assert not shares(net, "leaver")
    net.wait(6)
    assert (shares(net, "newcomer"), net.holds("newcomer")) == (0, LENT)


def test_a_leader_that_omits_a_price_gets_no_deposit_refunded():
    net = lent(SMALL_USD)
    net.give_token(POOL_COINS * net.token_price)
    net.lend(LARGE, "newcomer", LENT)
    net.wait()
    net.omitted = {WETH}
    net.let_pass(3 * HOUR)
    net.resume()
    net.wait(3)
    assert shares(net, "newcomer")


def test_requests_wait_with_a_reason_until_the_positions_are_wound_down():
    net = with_stopped_venue(LARGE_USD)
    net.leave(LARGE, "leaver")
    net.lend(LARGE, "newcomer", LENT)
    net.wait(4)
    for who in ("leaver", "newcomer"):
        assert last_request(net, who) == (RequestState.WAITING, Refusal.STALE_PRICE, True)
    net.let_retire()
    assert net.position(LARGE, "trader")
    net.let_pass(1)
    assert not net.position(LARGE, "trader")
    net.wait(4)
    assert (shares(net, "leaver"), bool(shares(net, "newcomer"))) == (0, True)


@pytest.mark.parametrize(
    "course",
    [
        {"move": 0.03, "returns": 3},
        {"move": -0.01, "returns": 3},
        {"move": 0.08, "off_after_s": 70 * HOUR},
    ],
    ids=["the price returns from above", "the price returns from below", "it is switched off"],
)
def test_a_stopped_feed_moves_no_money_between_lenders(course):
    gains = gains_in(Story(Fault.STOPPED_VENUE, notional=LARGE_USD, **course))
    assert not gains.unserved
    assert max(abs(gains.leaver), abs(gains.newcomer)) < TOLERANCE * LENT


def test_lenders_wait_for_a_wind_down_just_before_the_feed_resumes():
    net = with_stopped_venue(LARGE_USD)
    net.leave(LARGE, "leaver")
    net.let_retire()
    net.let_pass(1)
    net.resume()
    for _ in range(9):
        net.let_pass(100)
    net.leave(LARGE, "stayer")
    net.settle()
    net.settle()
    assert net.holds("leaver") == pytest.approx(net.holds("stayer"), abs=1)


def test_small_positions_delay_no_leaver_and_cost_it_little():
    net = with_stopped_venue(SMALL_USD)
    net.leave(LARGE, "leaver")
    net.wait(4)
    assert not shares(net, "leaver")
    net.let_retire()
    net.leave(LARGE, "stayer")
    net.settle()
    assert (1 - TOLERANCE) * net.holds("stayer") < net.holds("leaver") <= net.holds("stayer")


def test_small_positions_delay_no_newcomer_and_give_it_no_gain():
    net = with_stopped_venue(SMALL_USD)
    net.lend(LARGE, "newcomer", LENT)
    net.wait(4)
    assert shares(net, "newcomer")
    net.let_retire()
    net.leave(LARGE, "newcomer")
    net.settle()
    assert (1 - TOLERANCE) * LENT < net.holds("newcomer") <= LENT


def test_a_wrong_feed_that_still_publishes_makes_nobody_wait():
    net = lent(100_000)
    net.feed_prices[VENUE_FEED] = 2_160
    net.leave(LARGE, "leaver")
    net.wait(4)
    assert net.snapshot.state.prices[ETH_USD].gaps
    assert not shares(net, "leaver")


@pytest.mark.parametrize("event", ["unread", "wick"])
def test_a_passing_doubt_about_a_quiet_feed_ends_before_its_next_round(event):
    net = lent(LARGE_USD)
    net.stop(VENUE_FEED)
    quiet = net.price * 1.001
    net.is_switched_off = event == "unread"
    net.price = quiet * (1.015 if event == "wick" else 1)
    net.let_pass(5)
    net.let_pass(5)
    assert net.pool_shares.stopped_feeds
    net.is_switched_off, net.price = False, quiet
    for _ in range(12):  # a feed without a reading may be retired, so its return must be final
        net.let_pass(100)
    assert not net.pool_shares.stopped_feeds


def test_a_feed_that_was_left_behind_stays_stopped_when_the_price_comes_near_it():
    net = lent(LARGE_USD)
    net.stop(VENUE_FEED)
    last = net.price
    for price in (*[last * 1.015] * 5, *[last * 1.001] * 2):
        net.price = price
        net.let_pass(20)
    assert not net.snapshot.state.prices[ETH_USD].gaps
    assert net.pool_shares.stopped_feeds


def test_the_wait_ends_if_nobody_can_wind_the_positions_down():
    net = with_stopped_venue(100_000)
    net.does_upkeep = False
    net.leave(LARGE, "leaver")
    net.let_pass(MAX_WAIT_S - 2 * HOUR)
    net.wait(2)
    assert shares(net, "leaver")
    net.let_pass(2 * HOUR)
    net.wait(2)
    assert not shares(net, "leaver")


@pytest.mark.long
@pytest.mark.parametrize(
    "story",
    [
        Story(Fault.STALE_TOKEN, 0.08, 0.15, resumes_after_s=4 * HOUR),
        Story(Fault.LYING_LEADER, 0, 0.0099, resumes_after_s=3 * HOUR // 2),
    ],
    ids=["a stale token", "a lying leader"],
)
def test_a_leaver_gets_a_stayers_value_while_a_token_has_no_price(story):
    gains = gains_in(story)
    assert abs(gains.leaver) <= 0.001 * gains.stayer
