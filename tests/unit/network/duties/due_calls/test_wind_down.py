"""Members close the positions at a retired feed as soon as the venue allows it."""

from itertools import accumulate

import pytest
import trio
from trio.testing import MockClock

from keeper.chain.index.observation import SeenPrice
from keeper.chain.index.table import IndexedLog
from keeper.contracts.records.perps import FEED_RETIRED_S, POSITION_TOPIC
from keeper.network.duties.due_calls.call import first_for
from keeper.network.duties.due_calls.wind_down import MAX_LISTED, WindDowns, balanced
from keeper.network.duties.venue_head import VenueHead
from tests.support.chains.due_calls import StubChain, run_member
from tests.support.models.clearing import ETH, HOUSE, UNIT, USD, A, B, ClearingEnv, address, trader

NOW = 1_800_000_000


def with_positions(sizes):
    env = ClearingEnv()
    env.deposit(HOUSE, A, 10_000_000 * USD)
    owners = {trader(number): size for number, size in enumerate(sizes, 1)}
    for account in owners:
        env.deposit(account, A, 100_000 * USD)
        env.request_credit(account, 20_000 * USD)
    env.run()
    for account, size in owners.items():
        env.increase(account, size * UNIT)
    env.run()
    return env


def listed(env, age_s, closed=(), block_time=NOW):
    spec = env.network.chain(B)
    head = VenueHead(spec, env.snapshot.cache.context.tables[B], {})
    for account in closed:
        head.apply((POSITION_TOPIC, account, ETH), bytes(96))
    prices = [] if age_s is None else [SeenPrice(ETH, 2_000 * 10**8, NOW - age_s)]
    wind_downs = WindDowns(spec)
    wind_downs.update(env.snapshot.book, prices, block_time)
    return [call.subject for call in wind_downs.calls(head)]


@pytest.mark.slow
def test_only_the_age_of_the_venues_own_feed_decides():
    env = with_positions([1])
    assert not env.snapshot.state.prices[ETH].stale
    assert listed(env, FEED_RETIRED_S - 3_600) == []
    assert listed(env, FEED_RETIRED_S) == [trader(1)]


@pytest.mark.slow
def test_a_feed_without_an_answer_is_listed_once_the_feeds_have_been_read():
    env = with_positions([1])
    assert listed(env, None) == [trader(1)]
    assert listed(env, None, block_time=0) == []


@pytest.mark.slow
def test_each_closed_position_makes_room_for_the_next_largest():
    env = with_positions(range(1, MAX_LISTED + 4))
    first = listed(env, FEED_RETIRED_S)
    assert first == [trader(number) for number in range(MAX_LISTED + 3, 3, -1)]
    assert listed(env, FEED_RETIRED_S, closed=first) == [trader(3), trader(2), trader(1)]


def test_a_hedge_that_is_split_over_many_accounts_is_closed_on_both_sides():
    sizes = {b"short": -100, b"other": -50} | {bytes([at]): 10 for at in range(15)}
    order = balanced(sizes)
    assert sorted(order) == sorted(sizes)
    assert order[0] == b"short"
    assert list(accumulate(map(sizes.get, order)))[10:12] == [0, -50]


def sent_within(seconds, age_s, me):
    """Return the accounts that a member winds down on a chain without Multicall3."""
    sizes, venue = [1, -2, 3], address(B, "Perps")
    env = with_positions(sizes)
    logs = [
        IndexedLog(venue, (POSITION_TOPIC, trader(n), ETH), size.to_bytes(32, signed=True) * 3)
        for n, size in enumerate(sizes, 1)
    ]
    prices = (SeenPrice(ETH, 2_000 * 10**8, NOW - age_s),)
    chain = StubChain(logs, len(logs), NOW, mines=False, prices=prices)
    clock = MockClock(autojump_threshold=0)
    requests = trio.run(run_member, env.setting, chain, seconds, env.snapshot, me, clock=clock)
    return sorted(request.data[4:36] for request in requests)


@pytest.mark.slow
def test_one_member_sends_both_sides_at_once_and_the_others_follow_in_turn():
    everyone, first = sorted(map(trader, (1, 2, 3))), first_for(ETH) % 4
    assert sent_within(1, FEED_RETIRED_S + 1, first) == everyone
    assert sent_within(1, FEED_RETIRED_S + 1, (first + 1) % 4) == []
    assert sent_within(7, FEED_RETIRED_S + 1, (first + 1) % 4) == everyone
    assert sent_within(60, 3_600, first) == []
