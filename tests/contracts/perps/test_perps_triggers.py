"""A trigger closes a share of its own position, once, at a price that nobody chooses."""

import pytest

from keeper.common.units import PPM
from keeper.contracts import triggers
from keeper.contracts.records import compaction
from keeper.contracts.records.perps import ORDERED_TOPIC, TRIGGER_SET_TOPIC, logged_trigger
from keeper.contracts.triggers import Side, Trigger
from keeper.margin.breaker import BreakerLevel
from tests.support.chains.two_market_venue import (
    ABOVE,
    BELOW,
    BTC,
    ETH,
    Fill,
    TwoMarketVenue,
    terms,
)
from tests.support.contracts import BTC_USD, E8, ETH_USD


@pytest.fixture
def venue(env):
    return TwoMarketVenue(env)


@pytest.fixture
def reached(venue):
    """The venue after the feed has reached a stop loss at $1,995."""
    venue.set_trigger(BELOW, terms(1_995))
    venue.publish(1_990)
    return venue


@pytest.mark.slow
@pytest.mark.parametrize(
    ("side", "dollars", "rounds", "is_due"),
    [
        (BELOW, 1_995, [1_995], True),
        (BELOW, 1_995, [1_995.01], False),
        (ABOVE, 2_005, [2_005], True),
        (ABOVE, 2_005, [2_004.99], False),
        (ABOVE, 2_005, [2_016], True),  # two thresholds and 0.5 %
        (ABOVE, 2_005, [2_016.01], False),
        (ABOVE, 2_005, [2_100, 2_400], True),
        (BELOW, 1_999, [1_600], False),
        (BELOW, 1_900, [1_600, 2_000], False),
        (BELOW, 1_900, [0, 1_600], False),
        (BELOW, 1_900, [1_600, 1_597], True),
        (BELOW, 1_900, [1_800, 1_600], True),
    ],
)
def test_a_round_that_jumps_needs_a_second_one(env, venue, side, dollars, rounds, is_due):
    venue.set_trigger(side, terms(dollars))
    for price in rounds:
        venue.publish(price)
    if is_due:
        venue.fire(side)
    else:
        with env.reverts("perps: not due"):
            venue.fire(side)
    assert venue.read("waiting") == is_due


def test_a_stale_or_invalid_price_fires_nothing(env, reached):
    env.mine(1, 3_601)
    with env.reverts("perps: stale price"):
        reached.fire()
    reached.publish(0)
    with env.reverts("perps: no price"):
        reached.fire()


@pytest.mark.slow
def test_a_queued_trigger_does_not_touch_a_later_position(reached):
    reached.open(3)
    reached.fire()
    reached.liquidate(10)
    assert reached.quote(1_990).size == 3
    assert reached.quote(1_990) == Fill(cancelled="perps: the position changed")
    assert reached.held() == 3


@pytest.mark.slow
def test_it_queues_once_behind_an_order_and_closes_the_size_when_it_becomes_due(env, reached):
    reached.open(1)
    reached.fire()
    with env.reverts("perps: not due"):
        reached.fire()
    assert [reached.quote(1_990).size for _ in range(2)] == [1, -11]


@pytest.mark.slow
def test_a_partial_take_profit_fires_once_and_leaves_the_stop_loss(env, venue):
    venue.set_trigger(ABOVE, terms(2_005, PPM // 2))
    venue.set_trigger(BELOW, terms(1_995))
    venue.publish(2_006)
    venue.fire(ABOVE)
    assert venue.quote(2_006) == Fill(size=-5, price=2_006)
    with env.reverts("perps: no trigger"):
        venue.fire(ABOVE)
    assert venue.triggers() == [terms(1_995), 0]


@pytest.mark.slow
def test_one_order_opens_a_short_with_both_triggers(venue):
    venue.open(-1, BTC, below=terms(50_000), above=terms(60_100))
    venue.quote(60_000)
    assert venue.triggers(BTC) == [terms(50_000), terms(60_100)]
    venue.publish(60_200, BTC)
    venue.fire(ABOVE, BTC)
    assert venue.quote(60_200) == Fill(size=1, price=60_200)
    assert venue.triggers(BTC) == [0, 0]


@pytest.mark.slow
def test_the_owner_cannot_refuse_the_price(env, reached):
    reached.fire()
    reached.publish(1_950)
    with env.reverts("perps: order pending"):
        reached.set_trigger(BELOW, 0)
    with env.reverts("perps: order pending"):
        reached.open(1, below=terms(1, 1))
    assert reached.fill() == Fill(size=-10, price=1_950)


@pytest.mark.slow
@pytest.mark.parametrize("limit", range(2**59 - 4, 2**59))
def test_an_owner_cannot_use_the_price_limits_of_triggers_and_flows(env, venue, limit):
    with env.reverts("perps: number too large"):
        venue.as_owner("order", ETH_USD, E8, True, limit)


@pytest.mark.slow
@pytest.mark.parametrize(("market", "left"), [(BTC, 0), (ETH, terms(900))])
def test_a_cancelled_opening_ends_its_triggers_unless_there_is_a_position(venue, market, left):
    venue.open(1, market, limit=61_000, below=terms(900))
    assert venue.quote(62_000).cancelled == "perps: beyond the price limit"
    assert venue.triggers(market) == [left, 0]


@pytest.mark.slow
def test_it_closes_what_a_partial_liquidation_has_left(reached):
    reached.fire()
    reached.liquidate(4)
    assert reached.quote(1_990).size == -6


@pytest.mark.slow
def test_a_full_liquidation_cancels_its_order_for_free(reached):
    reached.fire()
    reached.liquidate(10)
    realised = reached.read("realised")
    assert reached.quote(1_990).cancelled == "perps: the position changed"
    assert (reached.read("realised"), reached.triggers()) == (realised, [0, 0])


@pytest.mark.slow
def test_no_expired_credit_pause_or_stop_of_the_whole_chain_delays_it(env, reached):
    reached.publish(1_990, after_s=100_000)
    env.call("Breaker", "pause", bytes(32), sender="governor")
    reached.set_level(BreakerLevel.STOP, bytes(32))
    reached.fire()
    assert reached.quote(1_990) == Fill(size=-10, price=1_990)


@pytest.mark.slow
@pytest.mark.parametrize("cause", ["outage", "stop"])
def test_it_gets_the_next_round_after_an_outage_or_a_stop(env, reached, cause):
    if cause == "outage":
        reached.restart_sequencer()
    else:
        reached.set_level(BreakerLevel.STOP)
    reached.fire()
    with env.reverts("perps: price not yet available"):
        reached.fill(600)
    reached.publish(1_800)
    assert reached.fill() == Fill(size=-10, price=1_800)


@pytest.mark.slow
@pytest.mark.parametrize("wanted", [terms(0), terms(1_900, 0), terms(1_900, PPM + 1)])
def test_terms_need_a_price_and_a_share_of_at_most_the_whole(env, venue, wanted):
    with env.reverts("perps: invalid trigger"):
        venue.set_trigger(ABOVE, wanted)
    with env.reverts("perps: invalid trigger"):
        venue.open(1, above=wanted)


@pytest.mark.slow
@pytest.mark.parametrize("market", [BTC, 16, 2**254])
def test_a_trigger_needs_a_position(env, venue, market):
    with env.reverts("perps: no position"):
        venue.set_trigger(BELOW, terms(1), market)
    with env.reverts("perps: no trigger"):
        venue.fire(BELOW, market)


@pytest.mark.slow
def test_a_compaction_removes_only_the_record_of_a_trigger_that_has_ended(env, venue):
    for wanted in (terms(2_100), 0):
        ((_, topics, data),) = venue.set_trigger(ABOVE, wanted).logs
        assert topics == (TRIGGER_SET_TOPIC, venue.account, ABOVE.to_bytes(32))
        assert compaction.is_finished(topics[0], data, env.now) == (wanted == 0)


@pytest.mark.slow
def test_the_bindings_set_fire_and_remove_triggers_as_the_venue_reads_them(env, venue):
    def send(data):
        return env.send(env.at["Perps"], data, venue.owner)[1]

    stop = Trigger(BTC, Side.of_stop_loss(-1), 60_100 * E8, PPM // 4)
    take = Trigger(BTC, Side.of_take_profit(-1), 50_000 * E8)
    placed = send(triggers.order_call(0, BTC_USD, -E8, False, 0, [stop]))
    logged = {topics[0]: (topics, data) for _, topics, data in placed}
    (topics, data), (_, ordered) = logged[TRIGGER_SET_TOPIC], logged[ORDERED_TOPIC]
    assert logged_trigger(topics, data) == (stop.slot, stop)
    assert triggers.ordering_side(ordered) is None
    venue.publish(60_000, BTC)
    venue.fill()
    send(triggers.set_call(0, take))
    assert triggers.decode_trigger(take.slot, venue.read("triggers", take.slot)) == take
    ((_, topics, data),) = send(triggers.remove_call(0, take.slot))
    assert logged_trigger(topics, data) == (take.slot, None)

    venue.publish(60_100, BTC)
    assert stop.is_reached(60_100 * E8)
    assert not stop.is_reached(60_100 * E8 - 1)
    (_, _, ordered), _ = send(triggers.fire_call(venue.account, stop.slot))
    assert triggers.ordering_side(ordered) is Side.ABOVE
    word = venue.read("triggers", stop.slot)
    assert triggers.decode_trigger(stop.slot, word) == stop
    assert triggers.last_order_number(word) == 3
    venue.publish(60_100, BTC)
    assert venue.fill().size * E8 == stop.closed_size(-E8)
    assert len(send(triggers.order_call(0, BTC_USD, E8 // 2, True, 0))) == 2


@pytest.mark.parametrize(("price", "share"), [(0, PPM), (2**64, PPM), (1, 0), (1, PPM + 1)])
def test_the_bindings_refuse_terms_that_the_venue_refuses(price, share):
    with pytest.raises(ValueError, match="a trigger's"):
        Trigger(ETH, Side.BELOW, price, share)
