"""Logs that do not follow a feed's answers, and subscriptions that end."""

from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest
import trio

from keeper.chain.rpc import endpoint_down
from keeper.liquidator.price_pushes import PricePushes
from keeper.venues.block_reader import BlockReader
from keeper.venues.lending.price_feeds import ANSWER_UPDATED, SECONDARY_UPDATED, find_feeds
from tests.support.protocols.stub_lenders import CHAIN, StubChain, words

PLAIN, SVR, MUTE = (bytes([n]) * 20 for n in range(50, 53))


class Socket:
    """A WebSocket endpoint in front of three feeds, each behind a proxy."""

    def __init__(self):
        self.chain, self.subscriptions, self.polls = StubChain(), 0, 0
        self.lookups, self.is_down, self.connection = 0, False, trio.CancelScope()
        self.proxies = {emitter: b"p" + emitter[1:] for emitter in (PLAIN, SVR, MUTE)}
        for emitter, proxy in self.proxies.items():
            self.chain.on(proxy, "aggregator()", [emitter])
            self.chain.on(proxy, "latestAnswer()", 2_000)
        self.chain.on(SVR, "typeAndVersion()", words(32, 20) + b"DualAggregator 1.0.0".ljust(32))

    async def find_feeds(self, head):
        self.lookups += 1
        sources = {proxy: proxy for proxy in self.proxies.values()}
        self.feeds = await find_feeds(sources, BlockReader(self.chain, head))
        return self.feeds

    async def subscribe(self, params, on_result, on_subscribed):
        self.subscriptions, self._query, self._push = self.subscriptions + 1, params[1], on_result
        if not self.is_down:
            on_subscribed()
            with trio.CancelScope() as self.connection:
                await trio.sleep_forever()
        raise endpoint_down("socket", "closed")

    def poll_now(self):
        self.polls += 1

    def log(self, emitter, topic, value, **changes):
        assert "0x" + topic.hex() in self._query["topics"][0]
        entry = dict.fromkeys(("blockHash", "transactionHash"), "0x" + "00" * 32)
        entry |= {"blockNumber": "0x5", "logIndex": "0x0", "address": "0x" + emitter.hex()}
        entry |= changes
        self._push(entry | {"data": "0x", "topics": ["0x" + topic.hex(), f"0x{value:064x}"]})


@asynccontextmanager
async def subscribed():
    socket = Socket()
    pushes = PricePushes(CHAIN, [socket], socket.poll_now)
    venue = SimpleNamespace(find_feeds=socket.find_feeds, has_new_prices=False)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(pushes.run, venue, lambda: socket.chain.header)
        await trio.sleep(1)
        yield socket, pushes
        nursery.cancel_scope.cancel()


async def test_the_logs_of_an_svr_feed_start_a_poll_and_change_no_price(autojump_clock):
    async with subscribed() as (socket, pushes):
        socket.log(SVR, ANSWER_UPDATED, 1_800)
        socket.log(SVR, SECONDARY_UPDATED, 7)
        socket.log(PLAIN, ANSWER_UPDATED, 1_900)
        socket.log(PLAIN, SECONDARY_UPDATED, 7)
        assert (pushes.answers_after(4), socket.polls) == ({PLAIN: 1_900}, 2)


async def test_a_feed_that_never_logs_does_not_stop_the_pushes_of_the_others(autojump_clock):
    async with subscribed() as (socket, pushes):
        for answer in range(2_000, 2_300):
            pushes.on_poll({socket.feeds[MUTE].answer: words(answer)})
            await trio.sleep(2)
        assert (socket.subscriptions, pushes.subscribed) == (2, True)
        socket.log(PLAIN, ANSWER_UPDATED, 1_900)
        assert pushes.note == "feeds that are only polled, for too few or too many logs: 1"
        socket.log(MUTE, ANSWER_UPDATED, 1_900)
        assert pushes.is_working


@pytest.mark.parametrize("doubt", [{"removed": True}, {"blockNumber": "0x4"}])
async def test_a_removed_or_older_log_drops_the_answer_and_starts_a_poll(autojump_clock, doubt):
    async with subscribed() as (socket, pushes):
        socket.log(PLAIN, ANSWER_UPDATED, 1_900)
        socket.log(PLAIN, ANSWER_UPDATED, 1_800, **doubt)
        assert (pushes.answers_after(3), socket.polls) == ({}, 1)
        socket.log(PLAIN, ANSWER_UPDATED, 1_950)
        assert pushes.answers_after(3) == {PLAIN: 1_950}


async def test_a_lost_connection_is_subscribed_again_soon_and_cheaply(autojump_clock):
    async with subscribed() as (socket, pushes):
        for _ in range(8):  # a provider closes connections more often than a calm feed logs
            await trio.sleep(60)
            socket.connection.cancel()
            await trio.sleep(1)
            assert pushes.subscribed
        socket.is_down = True
        socket.connection.cancel()
        await trio.sleep(600)
        assert "closed" in pushes.note
        socket.is_down = False
        await trio.sleep(16)
        assert (pushes.subscribed, pushes.note, socket.lookups) == (True, "", 1)
        assert socket.subscriptions < 60
