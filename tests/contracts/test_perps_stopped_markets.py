"""No order gets a frozen feed's price, and the wait for a new round gives no free option."""

from contextlib import suppress

import pytest

from keeper.margin.breaker import BreakerLevel
from tests.support.contracts import E8, ETH_USD, USD, Reverted, give_credit
from tests.support.two_market_venue import (
    BELOW,
    BTC,
    DELAY_S,
    ETH,
    GRACE_S,
    QUIET_S,
    Fill,
    TwoMarketVenue,
    terms,
)

NO_PRICE_YET = "perps: price not yet available"


@pytest.fixture
def venue(env):
    return TwoMarketVenue(env)


@pytest.mark.parametrize(("version", "price"), [(5, 1_997), (6, 1_800)])
@pytest.mark.parametrize("placed", ["before the stop", "during the stop"])
@pytest.mark.parametrize("end", ["lifted", "expired", "cursed"])
def test_a_close_gets_the_next_round_however_late_it_is_filled(env, version, price, placed, end):
    venue = TwoMarketVenue(env, version)
    if placed == "before the stop":
        venue.close(10)
    level = BreakerLevel.CURSED if end == "cursed" else BreakerLevel.STOP
    venue.set_level(level, until=env.now + 100 if end == "expired" else 0)
    if placed == "during the stop":
        venue.close(10)
    venue.publish(1_800, after_s=600)
    if end == "lifted":
        venue.set_level(BreakerLevel.CLOSED)
    assert venue.fill(1_200) == Fill(size=-10, price=price)


@pytest.mark.parametrize(
    ("version", "event", "size"), [(6, "stop", 0), (6, "outage", 0), (5, "outage", -10)]
)
def test_a_later_stop_or_outage_does_not_revive_a_close_beyond_its_limit(env, version, event, size):
    """Its cancellation pays no fee, so its owner could keep it as a free option on an old price."""
    venue = TwoMarketVenue(env, version)
    venue.close(10, limit=2_000)
    venue.publish(2_003, after_s=600)
    venue.publish(1_500, after_s=86_400)
    if event == "stop":
        venue.set_level(BreakerLevel.STOP)
    else:
        venue.restart_sequencer()
    assert venue.fill().size == size


@pytest.mark.slow
def test_many_later_decisions_do_not_bring_back_the_frozen_price(env, venue):
    venue.close(10, limit=1_990)
    venue.set_level(BreakerLevel.STOP)
    venue.publish(1_800, after_s=600)
    for _ in range(130):
        venue.set_level(BreakerLevel.CLOSED)
        with env.anchor():
            assert venue.fill().cancelled == "perps: beyond the price limit"


def test_the_frozen_price_does_not_cancel_a_close_that_was_placed_during_the_stop(env, venue):
    venue.set_level(BreakerLevel.STOP)
    venue.close(10, limit=2_100)
    venue.publish(2_200, after_s=600)
    assert venue.fill() == Fill(size=-10, price=2_200)


def test_an_order_after_a_stop_has_expired_does_not_wait(env, venue):
    venue.set_level(BreakerLevel.STOP, until=env.now + 100)
    env.mine(1, 101)
    venue.close(10)
    assert venue.fill(QUIET_S).price == 1_997


def test_the_venue_says_which_order_waits_for_a_round(env, venue):
    def pending(ahead):
        return env.call("Perps", "pending_order", venue.account, ahead).values

    venue.close(1)
    assert pending(0) == (ETH_USD, env.now + DELAY_S, False)
    venue.set_level(BreakerLevel.STOP)
    venue.set_level(BreakerLevel.CLOSED)
    venue.close(1)
    assert [pending(0)[2], pending(1)[2], pending(2)[1]] == [True, False, 0]


def test_a_dead_feed_holds_a_position_for_three_days(env, venue):
    venue.set_trigger(BELOW, terms(1_000))
    venue.set_level(BreakerLevel.STOP)
    venue.close(10)
    with env.reverts(NO_PRICE_YET):
        venue.fill(2 * 86_400)
    assert venue.fill(86_400).cancelled == "perps: feed unavailable"
    env.call("Perps", "wind_down", venue.account, ETH_USD)
    assert (venue.held(), venue.triggers()) == (0, [0, 0])


@pytest.fixture
def stopped(venue):
    """Ether's market is stopped, and bitcoin has reached the stop loss of a long."""
    venue.open(1, BTC, below=terms(59_900))
    venue.fill(QUIET_S)
    venue.set_level(BreakerLevel.STOP)
    venue.publish(59_800, BTC)
    return venue


@pytest.mark.parametrize("closes", [1, 8])
def test_waiting_closes_are_cancelled_for_another_markets_trigger(env, stopped, closes):
    for _ in range(closes):
        stopped.close(1)
    stopped.fire(BELOW, BTC)
    with env.reverts(NO_PRICE_YET):
        stopped.fill(QUIET_S - 1)
    assert {stopped.fill(1).cancelled for _ in range(closes)} == {"perps: feed unavailable"}
    assert stopped.fill() == Fill(size=-1, price=59_710.3)


def test_a_trigger_whose_waiting_order_was_cancelled_fires_again(stopped):
    stopped.set_trigger(BELOW, terms(2_000))
    stopped.fire()
    stopped.close(1, BTC)
    assert [stopped.fill(QUIET_S).size, stopped.fill().size] == [0, -1]
    stopped.fire()
    stopped.publish(1_900)
    assert stopped.fill() == Fill(size=-10, price=1_900)


def test_a_flows_close_delays_the_queue_whose_prices_stay_fixed(env, stopped):
    stopped.as_escrow("reduce_for", ETH, 1)
    stopped.fire(BELOW, BTC)
    with env.reverts(NO_PRICE_YET):
        stopped.fill(900)
    stopped.publish(55_000, BTC)
    stopped.publish(1_900)
    assert [stopped.fill().price, stopped.fill().price] == [1_900, 59_710.3]


@pytest.mark.parametrize(("version", "size"), [(5, 0), (6, -10)])
def test_a_round_each_second_cancels_no_close(env, version, size):
    venue = TwoMarketVenue(env, version)
    venue.close(10)
    for _ in range(40):
        env.mine()
        env.call("ETH feed", "report", 1_990 * E8, env.now - 5, sender="deployer")
    assert venue.fill().size == size


def test_a_cancelled_close_moves_no_money(venue):
    venue.as_owner("lower_credit", 0)
    realised = venue.read("realised")
    venue.close(1, limit=9_000)
    assert venue.fill(QUIET_S).cancelled == "perps: beyond the price limit"
    assert venue.read("realised") == realised


def fill_due_orders(venue):
    with suppress(Reverted):
        while True:
            venue.fill()


def opened_bitcoin(env, version, steps, move):
    """Return what fills of two openings that barely fit, if prices move after they are priced."""

    def open_twice():
        with suppress(Reverted):
            venue.open(0.28, BTC)
            venue.open(10, BTC)

    def near_end_of_grace():
        venue.restart_sequencer()
        env.mine(1, GRACE_S - DELAY_S - 10)

    with env.anchor():
        venue = TwoMarketVenue(env, version)
        give_credit(env, "trader", 62_310 * USD)
        actions = {
            "open": open_twice,
            "close": lambda: venue.close(10),
            "flow": lambda: venue.as_escrow("reduce_for", ETH, 10),
            "set": lambda: venue.set_trigger(BELOW, terms(2_000)),
            "fire": venue.fire,
            "stop": lambda: venue.set_level(BreakerLevel.STOP),
            "lift": lambda: venue.set_level(BreakerLevel.CLOSED),
            "grace": near_end_of_grace,
            "wait": lambda: env.mine(1, 45),
        }
        for step in steps.split():
            actions[step]()
        venue.publish(60_000, BTC)
        env.mine(1, QUIET_S - DELAY_S)
        fill_due_orders(venue)
        venue.publish(2_000 * move, after_s=900)
        venue.publish(60_000 * move, BTC)
        fill_due_orders(venue)
        assert venue.read("waiting") == 0
        return venue.held(BTC)


@pytest.mark.parametrize("ahead", ["close", "flow", "set fire"])
@pytest.mark.parametrize(
    "steps",
    [
        "{} open",
        "stop {} open",
        "{} stop open",
        "{} open stop",
        "stop {} lift open",
        "grace {} wait open",
    ],
)
def test_no_later_price_decides_whether_a_priced_opening_fills(env, steps, ahead):
    rise, fall = (opened_bitcoin(env, 6, steps.format(ahead), move) for move in (1.05, 0.95))
    assert rise == fall


def test_version_5_has_that_free_option_at_the_end_of_a_grace_period(env):
    sizes = [opened_bitcoin(env, 5, "grace close wait open", move) for move in (1.05, 0.95)]
    assert sizes == [10.28, 0.28]


@pytest.mark.parametrize("rounds", [1, 33, 300])
def test_no_number_of_later_rounds_in_another_market_cancels_an_opening(env, venue, rounds):
    give_credit(env, "trader", 62_310 * USD)
    venue.open(10, BTC)
    venue.publish(60_000, BTC)
    for _ in range(rounds):
        venue.publish(1_900, after_s=1)
    assert venue.fill().size == 10


def test_the_search_finds_the_round_of_every_past_second(env, venue):
    began = env.now
    for second in range(1, 71):
        venue.publish(second, after_s=1)
    feed = env.at["ETH feed"]
    found = [env.call("Rounds", "price_at", feed, began + age).value // E8 for age in range(1, 71)]
    assert found == list(range(1, 71))
    assert env.call("Rounds", "price_at", feed, 0).value == 2_000 * E8
