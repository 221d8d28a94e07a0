"""No peer can use up another keeper's limits, or cost it points, with that keeper's messages."""

from itertools import cycle

import pytest
import trio
import trio.testing

from keeper.common.reasons import Reason
from p2p.port import Topic
from p2p.scoring import Ignore, PeerStanding, Reject
from p2p.transport import gossip_router
from p2p.transport.gossip import ORIGIN_BYTES_BURST
from tests.support.peers.attacker import gossip
from tests.support.peers.port_contract import id_of, seed_of
from tests.unit.p2p.transport.test_gossip import LIMITS, Node, pair

BIDDER, FIRST_FOLLOWER = 2, 10


def bid(number):
    return gossip(seed_of(BIDDER), Topic.BIDS, b"%d" % number, number)


@pytest.mark.parametrize("remembered", [8, gossip_router.SEEN_PER_ORIGIN])
@pytest.mark.parametrize("through", [BIDDER, 0], ids=["direct", "forwarded"])
async def test_replayed_bids_neither_displace_new_ones_nor_cost_their_origin(
    autojump_clock, monkeypatch, remembered, through
):
    monkeypatch.setattr(gossip_router, "SEEN_PER_ORIGIN", remembered)
    old, new, heard = cycle(map(bid, range(1, 2_200))), range(10_000, 10_100), set()
    async with pair() as (_, member), trio.open_nursery() as nursery:

        async def replay(stream):
            while True:
                await stream.write(next(old))
                await trio.sleep(1 / 120)

        async def judge():
            while item := await member.gate.inbox.receive():
                heard.add(number := int(item.frame))
                if number not in new:
                    member.gate.report(item.peer, item.charged(Ignore(Reason.OTHER_EPOCH)))

        nursery.start_soon(judge)
        for index in range(FIRST_FOLLOWER, FIRST_FOLLOWER + 3):
            nursery.start_soon(replay, member.accept(Node(index, nursery)))
        await trio.sleep(3)
        honest = member.accept(Node(through, nursery))
        for number in new:
            await honest.write(bid(number))
            await trio.sleep(0.0513)
        nursery.cancel_scope.cancel()
    scores, now = member.gate.scores, trio.current_time()
    assert heard >= set(new)
    assert scores.score(id_of(BIDDER), now) == 0
    assert scores.score(id_of(FIRST_FOLLOWER), now) > 0


async def test_a_message_over_one_forwarders_limit_still_arrives_from_its_origin(autojump_clock):
    data = bytes(LIMITS.gossip_bytes)
    numbers = range(1, int(ORIGIN_BYTES_BURST) // len(data) + 10)
    frames = [gossip(seed_of(BIDDER), Topic.BIDS, data, number) for number in numbers]
    async with pair() as (other, member), trio.open_nursery() as nursery:
        await member.accept(other).write(b"".join(frames))
        assert len(await member.received()) < len(frames)
        await member.accept(Node(BIDDER, nursery)).write(frames[-1])
        assert await member.received() == [data]


async def test_an_origin_answers_for_an_invalid_message_whoever_forwards_it(autojump_clock):
    async with pair() as (other, member):
        await member.accept(other).write(b"".join(map(bid, range(1, 4))))
        for item in [await member.gate.inbox.receive() for _ in range(3)]:
            member.gate.report(item.peer, item.charged(Reject(Reason.MALFORMED)))
        assert (
            member.gate.scores.standing(id_of(BIDDER), trio.current_time()) is PeerStanding.BANNED
        )


async def test_an_origin_is_heard_after_its_clock_was_set_back(autojump_clock, monkeypatch):
    monkeypatch.setattr(gossip_router, "SEEN_PER_ORIGIN", 8)
    async with pair() as (other, member), trio.open_nursery() as nursery:
        direct, forwarded = member.accept(Node(BIDDER, nursery)), member.accept(other)
        await direct.write(b"".join(map(bid, range(1_000, 1_020))))
        await member.received()
        await direct.write(bid(1))
        await forwarded.write(bid(2))
        assert await member.received() == [b"1"]
        await trio.sleep(gossip_router.FLOOR_HEARTBEATS * gossip_router.HEARTBEAT_S + 2)
        await forwarded.write(bid(3))
        assert await member.received() == [b"3"]
