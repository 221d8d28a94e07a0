"""Gossip on streams in memory: no loss goes uncounted, and no peer uses up another's limits."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import cycle
from types import SimpleNamespace

import pytest
import trio
import trio.testing
from libp2p.peer.id import ID
from libp2p.pubsub.pb import rpc_pb2
from structlog.testing import capture_logs

from keeper.common.metrics import Metrics
from keeper.common.reasons import Reason
from p2p.gater import Gate
from p2p.port import Limits, Topic
from p2p.scoring import Ignore, PeerStanding, Reject
from p2p.transport import gossip_router
from p2p.transport.gossip import ORIGIN_BYTES_BURST, Gossip, read_varint
from p2p.transport.hardening import isolate_exceptions
from tests.support.peers.attacker import gossip, rpc
from tests.support.peers.port_contract import id_of, ids, seed_of

LIMITS = Limits()
BIDDER, FIRST_FOLLOWER = 2, 10


class End:
    """One end of a stream without buffers: a write waits until the other end has read it."""

    def __init__(self, stream: trio.StapledStream, peer: bytes, node: Node) -> None:
        self.muxed_conn = SimpleNamespace(peer_id=ID(peer))
        self._stream = stream
        self._node = node
        self.written = bytearray()

    async def read(self, size: int) -> bytes:
        await self._node.is_awake.wait()
        return await self._stream.receive_some(size)

    async def write(self, data: bytes) -> None:
        self.written += data
        await self._stream.send_all(data)

    async def reset(self) -> None:
        await self._stream.aclose()


class Node:
    def __init__(self, index: int, nursery: trio.Nursery) -> None:
        self.me = id_of(index)
        self.gate = Gate(self.me, LIMITS, Metrics(), trio.current_time, lambda *_: None)
        self.gate.set_roles(ids(0, 1), ids(2))
        self.gossip = Gossip(seed_of(index), self.gate, Metrics(), self._open, lambda *_: True)
        self.other = self
        self.failures: list[Exception] = []
        self.streams: list[End] = []
        self.is_awake = trio.Event()
        self.is_awake.set()
        self._nursery = nursery

    def accept(self, peer: Node | None = None) -> End:
        """Read a new stream from a peer, or else from node 2, and return the writer's end."""
        near, far = trio.testing.lockstep_stream_pair()
        read = isolate_exceptions(self.gossip.read, lambda *fault: pytest.fail(str(fault)))
        self._nursery.start_soon(read, End(far, peer.me if peer else id_of(2), self))
        return End(near, self.me, peer or self)

    async def _open(self, peer: bytes) -> End:
        if peer != self.other.me:
            await trio.sleep_forever()
        if self.failures:
            raise self.failures.pop()
        self.streams.append(self.other.accept(self))
        return self.streams[-1]

    def publish(self, count: int, size: int = 4, first: int = 0) -> list[bytes]:
        frames = [number.to_bytes(size, "big") for number in range(first, first + count)]
        for frame in frames:
            self.gossip.publish(Topic.BIDS, frame, frozenset())
        return frames

    async def received(self, seconds: float = 1.0) -> list[bytes]:
        frames = []
        with trio.move_on_after(seconds):
            while True:
                frames.append((await self.gate.inbox.receive()).frame)
        return frames

    def drops(self) -> dict[Reason, int]:
        return dict(self.gate.scores.drops(self.other.me))


@asynccontextmanager
async def pair(*failures: Exception) -> AsyncIterator[tuple[Node, Node]]:
    async with trio.open_nursery() as nursery:
        sender, receiver = Node(0, nursery), Node(1, nursery)
        sender.other, receiver.other = receiver, sender
        sender.failures += failures
        for node in sender, receiver:
            nursery.start_soon(node.gossip.run)
            node.gossip.set_connection(node.other.me, "first")
        await trio.sleep(0.01)
        yield sender, receiver
        nursery.cancel_scope.cancel()


async def publish_during_a_stall(sender: Node, seconds: int, rate: int, size: int) -> list[bytes]:
    sender.other.is_awake = trio.Event()
    frames = []
    for second in range(seconds):
        frames += sender.publish(rate, size, first=second * rate)
        await trio.sleep(1)
    sender.other.is_awake.set()
    return frames


async def test_a_peer_that_stalls_loses_nothing(autojump_clock) -> None:
    async with pair() as (sender, receiver):
        frames = await publish_during_a_stall(sender, seconds=5, rate=50, size=1024)
        assert await receiver.received(5) == frames
        assert sender.drops() == receiver.drops() == {}


async def test_a_full_queue_drops_its_oldest_messages_and_counts_them(autojump_clock) -> None:
    async with pair() as (sender, receiver):
        frames = await publish_during_a_stall(sender, seconds=6, rate=16, size=LIMITS.gossip_bytes)
        received = await receiver.received(5)
        assert received[-60:] == frames[-60:]
        assert sender.drops() == {Reason.QUEUE_FULL: len(frames) - len(received)}


@pytest.mark.slow
@pytest.mark.parametrize(("bursts", "count", "size"), [(5, 140, 4), (1, 100, LIMITS.gossip_bytes)])
async def test_publishing_stays_within_the_limits_of_an_origin(
    autojump_clock, bursts: int, count: int, size: int
) -> None:
    async with pair() as (sender, receiver):
        frames, received = [], []
        for burst in range(bursts):
            frames += sender.publish(count, size, first=burst * count)
            received += await receiver.received()
        assert received + await receiver.received(10) == frames
        assert receiver.drops() == {}


@pytest.mark.parametrize("error", [trio.TooSlowError(), UnicodeError()], ids=repr)
async def test_a_stream_that_fails_to_open_is_opened_again(
    autojump_clock, error: Exception
) -> None:
    async with pair(error) as (sender, receiver):
        frames = sender.publish(3)
        assert await receiver.received() == frames


async def test_messages_wait_while_a_connected_peer_has_no_stream(autojump_clock) -> None:
    async with pair(*[OSError("reset")] * 9) as (sender, receiver):
        frames = sender.publish(3)
        assert await receiver.received(10) == []
        assert await receiver.received(60) == frames


async def test_a_keeper_whose_streams_keep_failing_is_named_once(autojump_clock) -> None:
    with capture_logs() as logs:
        async with pair(*[OSError("reset")] * 20):
            await trio.sleep(120)
    assert [(line["event"], line["error"]) for line in logs] == [
        ("gossip_stream_fails", "OSError('reset')")
    ]


@pytest.mark.slow
@pytest.mark.parametrize("whose", [0, 1])
async def test_gossip_continues_both_ways_after_a_stream_ends(autojump_clock, whose: int) -> None:
    async with pair() as nodes:
        await nodes[whose].streams[-1].reset()
        await trio.sleep(60)
        for node in nodes:
            frames = node.publish(1)
            assert await node.other.received() == frames
        assert [len(nodes[whose].streams), len(nodes[1 - whose].streams)] == [2, 1]


async def test_the_end_of_a_second_stream_leaves_the_subscriptions(autojump_clock) -> None:
    async with pair() as (sender, receiver):
        await sender.accept(receiver).reset()
        await trio.sleep(1)
        frames = sender.publish(1)
        assert await receiver.received() == frames


def messages_on(stream: End) -> list[rpc_pb2.Message]:
    messages, offset = [], 0
    while prefix := read_varint(stream.written, offset):
        size, start = prefix
        offset = start + size
        messages += rpc_pb2.RPC.FromString(bytes(stream.written[start:offset])).publish
    return messages


async def test_sequence_numbers_go_on_after_a_restart(autojump_clock) -> None:
    numbers = []
    for _ in range(2):
        async with pair() as (sender, receiver):
            sender.publish(20)
            await receiver.received()
            numbers += [message.seqno for message in messages_on(sender.streams[0])]
    assert len(numbers) == 40
    assert numbers == sorted(set(numbers))


async def test_fields_that_the_origin_did_not_sign_are_not_forwarded(autojump_clock) -> None:
    async with pair() as (sender, receiver):
        raw = gossip(seed_of(2), Topic.BIDS, b"bid")
        padded = rpc_pb2.RPC.FromString(raw[read_varint(bytearray(raw), 0)[1] :])
        padded.publish[0].key = b"not a key"
        await sender.accept().write(rpc(padded))
        assert await receiver.received() == [b"bid"]
        (forwarded,) = messages_on(sender.streams[0])
        assert not forwarded.HasField("key")


def bid(number):
    return gossip(seed_of(BIDDER), Topic.BIDS, b"%d" % number, number)


@pytest.mark.slow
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
