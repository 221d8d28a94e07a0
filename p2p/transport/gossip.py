"""Gossipsub 1.2 with a faster, hardened read loop.

    bytes ─► split by varint length ─► size ─► parse ─► per message, in order, no task spawned:
       rate of the forwarder ─► topic known? ─► seen? ─► origin bonded? ─► signature ─► inbox
                                                                                 └─► forward

The origin signs each message (StrictSign) and is accountable for its content. The forwarder is
accountable for messages that it should have dropped. Upstream py-libp2p reads lengths byte by byte,
acknowledges every read, verifies a signed peer record in every message, and sends IDONTWANT ("do
not send me this message") to every peer. That costs 3.7 ms per delivery, against 0.7 ms here.

`Gate`, the connection gater, applies admission and rate limits. It mutes a peer with a bad score,
whose messages are then not forwarded. A follower, unlike Raft's, is a peer without a bond that only
reads. An RPC is gossipsub's unit on the wire: messages, subscriptions and control entries.
"""

import time
from collections import OrderedDict
from collections.abc import Callable, Iterable
from typing import Any

import trio
from libp2p.abc import IHost, INetStream
from libp2p.custom_types import TProtocol
from libp2p.peer.id import ID
from libp2p.pubsub.gossipsub import PROTOCOL_ID_V11, PROTOCOL_ID_V12, GossipSub
from libp2p.pubsub.pb import rpc_pb2
from libp2p.pubsub.pubsub import Pubsub
from libp2p.pubsub.validators import PUBSUB_SIGNING_PREFIX

from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.common.units import Instant
from p2p.gater import Gate
from p2p.identity import is_peer_id, is_signed_by, peer_id_text
from p2p.port import Role
from p2p.scoring import Ignore, PeerRateLimiter, Reject
from p2p.transport.gossip_control import TOPICS, filter_control
from p2p.transport.links import FLOOD_PAUSE_S

PROTOCOLS = [TProtocol(PROTOCOL_ID_V12), TProtocol(PROTOCOL_ID_V11)]
DEGREE = 64
"""Mesh peers per topic. With fewer than the committee size, prune backoffs partition the mesh."""
MIN_IDONTWANT_BYTES = 4096
"""Below this size, a duplicate costs less than the IDONTWANT that prevents it."""
SEEN_PER_ORIGIN = 2048
MAX_ORIGINS = 512
ORIGIN_MESSAGES_PER_S, ORIGIN_MESSAGES_BURST = 100.0, 400.0
ORIGIN_BYTES_PER_S, ORIGIN_BYTES_BURST = 1024.0 * 1024, 4.0 * 1024 * 1024
RPC_OVERHEAD_BYTES = 8192
"""Allowance beyond one message, for control entries and the first RPC's signed peer record."""
SEQNO_BYTES = 8
MAX_SUBSCRIPTIONS_PER_RPC = 64


class SeenIds:
    """Seen message ids, bounded per origin so that one origin's flood cannot evict the others."""

    def __init__(self) -> None:
        self._by_origin: OrderedDict[bytes, OrderedDict[bytes, None]] = OrderedDict()

    def has(self, message_id: bytes) -> bool:
        """Return whether an id (origin ‖ sequence number) was seen."""
        return message_id[-SEQNO_BYTES:] in self._by_origin.get(message_id[:-SEQNO_BYTES], ())

    def add(self, message_id: bytes) -> bool:
        """Note an id; returns whether it was new."""
        origin, number = message_id[:-SEQNO_BYTES], message_id[-SEQNO_BYTES:]
        numbers = self._by_origin.setdefault(origin, OrderedDict())
        self._by_origin.move_to_end(origin)
        if number in numbers:
            return False
        numbers[number] = None
        if len(numbers) > SEEN_PER_ORIGIN:
            numbers.popitem(last=False)
        if len(self._by_origin) > MAX_ORIGINS:
            self._by_origin.popitem(last=False)
        return True


class LeanGossipSub(GossipSub):
    """The gossipsub router with its costly and unsafe defaults disabled.

    A keeper sends its messages to every keeper itself. They are therefore forwarded only to
    followers, and to keepers for which `lacks_connection(peer, origin)` is true. With 7 keepers,
    this cuts the traffic to 1/7.
    """

    def __init__(
        self,
        gate: Gate,
        lacks_connection: Callable[[bytes, bytes], bool] = lambda _peer, _origin: False,
    ) -> None:
        super().__init__(
            PROTOCOLS,
            degree=DEGREE,
            degree_low=DEGREE,
            degree_high=2 * DEGREE,
            heartbeat_interval=1,
            prune_back_off=1,
            unsubscribe_back_off=1,
            adaptive_gossip_enabled=False,
            spam_protection_enabled=False,
            eclipse_protection_enabled=False,
        )

        self._gate, self._lacks_connection = gate, lacks_connection
        self.already_have: dict[bytes, frozenset[bytes]] = {}
        """For each message being published, by id: the peers that already have its content."""

    def _get_peers_to_send(
        self,
        topic_ids: Iterable[str],
        msg_forwarder: ID,
        origin: ID,
        msg_id: bytes | None = None,
    ) -> Iterable[ID]:
        is_own = msg_forwarder.to_bytes() == self._gate.me
        already_have = self.already_have.get(msg_id or b"", frozenset())
        for peer in super()._get_peers_to_send(topic_ids, msg_forwarder, origin, msg_id):
            target = peer.to_bytes()
            is_needed = (
                target not in already_have
                if is_own
                else self._lacks_connection(target, origin.to_bytes())
            )
            if is_needed or self._gate.role(target) is Role.FOLLOWER:
                yield peer

    async def _emit_idontwant_for_message(self, msg_id: bytes, topic_ids: Any) -> None:
        cached = self.mcache.get(msg_id)
        if cached is not None and len(cached.data) >= MIN_IDONTWANT_BYTES:
            await super()._emit_idontwant_for_message(msg_id, topic_ids)

    def send_rpc(self, peer_id: ID, rpc: rpc_pb2.RPC, priority: bool = False) -> None:
        """Send without the signed peer record, which the stream's first RPC carried."""
        if rpc.HasField("senderRecord"):
            rpc.ClearField("senderRecord")
        super().send_rpc(peer_id, rpc, priority)

    def remove_peer(self, peer_id: ID) -> None:
        """Remove a disconnected peer and its backoff entry, which py-libp2p would keep forever."""
        super().remove_peer(peer_id)
        for peers in self.back_off.values():
            peers.pop(peer_id, None)

    def _check_equivocation(self, msg: rpc_pb2.Message) -> bool:
        return True  # `SeenIds` checks ids; py-libp2p would keep 1,000 full messages for this

    async def publish(self, msg_forwarder: ID, pubsub_msg: rpc_pb2.Message) -> None:
        """Send a message on, and clear the delivery times that py-libp2p would keep forever."""
        await super().publish(msg_forwarder, pubsub_msg)
        self.recent_message_deliveries.clear()


class HardenedPubsub(Pubsub):
    """Pubsub with a custom read loop, and sequence numbers above those of earlier runs.

    It reads a stream only once the pubsub service runs. py-libp2p would crash on an earlier one.
    """

    def __init__(self, host: IHost, router: LeanGossipSub, gate: Gate) -> None:
        super().__init__(host, router, allowed_topics=TOPICS, max_subscriptions_per_peer=16)
        self._gate, self._router = gate, router
        self._seen = SeenIds()
        self.seen_messages.stop()  # its thread would outlive every host that crashes
        self.seen_messages = self._seen  # type: ignore[assignment]  # the router only calls `has`
        self.counter = time.time_ns()
        self._by_origin: dict[bytes, tuple[PeerRateLimiter, PeerRateLimiter]] = {}

    async def stream_handler(self, stream: INetStream) -> None:
        """Read one peer's gossip until the stream ends or the peer violates the protocol."""
        await self.event_handle_peer_queue_started.wait()
        try:
            await self._read(stream)
        finally:
            peer = stream.muxed_conn.peer_id
            self._handle_dead_peer(peer)
            if peer not in self.peers:  # it may never have accepted our outbound stream
                self.router.remove_peer(peer)

    async def _read(self, stream: INetStream) -> None:
        limit = self._gate.limits.gossip_bytes + RPC_OVERHEAD_BYTES
        peer = stream.muxed_conn.peer_id.to_bytes()
        buffer = bytearray()
        while True:
            chunk = await stream.read(65536)
            if not chunk:
                return
            buffer += chunk
            offset, dropped, admitted = 0, 0, True
            while (prefix := read_varint(buffer, offset)) is not None:
                size, start = prefix
                if size > limit:
                    raise RemoteFault(peer_id_text(peer), Reason.OVERSIZE)
                if len(buffer) - start < size:
                    break
                offset = start + size
                while pause := self._gate.throttle_delay(peer, size):  # noqa: ASYNC110  # no event signals a refill
                    await trio.sleep(pause)
                admitted = admitted and self._gate.admit_message(peer, size, limit)
                dropped += not admitted
                if admitted:
                    await self._handle(stream.muxed_conn.peer_id, bytes(buffer[start:offset]))
                    await trio.lowlevel.checkpoint()
            del buffer[:offset]
            if dropped:  # the first was counted when it was refused
                self._gate.count_flood_drops(peer, dropped - 1)
                await trio.sleep(FLOOD_PAUSE_S)

    async def _handle(self, forwarder: ID, raw: bytes) -> None:
        peer = forwarder.to_bytes()
        rpc = rpc_pb2.RPC()
        rpc.ParseFromString(raw)  # if malformed, `isolate_exceptions` penalises the peer
        rpc.ClearField("senderRecord")  # no automatic dialling: ignore gossiped addresses
        for index, message in enumerate(rpc.publish):
            # `_read` counted the RPC's bytes and its first message against the rate limits.
            if index == 0 or self._gate.admit_message(peer, size=0, limit=0):
                await self._on_message(forwarder, message)
        for subscription in rpc.subscriptions[:MAX_SUBSCRIPTIONS_PER_RPC]:
            self.handle_subscription(forwarder, subscription)
        if len(rpc.subscriptions) > MAX_SUBSCRIPTIONS_PER_RPC:
            raise RemoteFault(peer_id_text(peer), Reason.OVERSIZE, "subscriptions")
        if rpc.HasField("control"):
            try:
                rpc.control.CopyFrom(filter_control(rpc.control))
            except ValueError as error:
                raise RemoteFault(peer_id_text(peer), Reason.OVERSIZE, str(error)) from error
            await self.router.handle_rpc(rpc, forwarder)

    async def _on_message(self, forwarder: ID, message: rpc_pb2.Message) -> None:
        peer, origin = forwarder.to_bytes(), bytes(message.from_id)
        gate = self._gate
        if len(message.topicIDs) != 1 or message.topicIDs[0] not in TOPICS:
            gate.report(peer, Reject(Reason.MALFORMED))
            return
        if len(message.seqno) != SEQNO_BYTES or not is_peer_id(origin):
            gate.report(peer, Reject(Reason.MALFORMED))
            return
        if origin == gate.me or self._seen.has(origin + message.seqno):
            return
        if len(message.data) > gate.limits.gossip_bytes:
            gate.report(peer, Reject(Reason.OVERSIZE))
            return
        if gate.role(origin) is Role.FOLLOWER:
            own = origin == peer
            gate.report(peer, gate.not_a_member(peer) if own else Ignore(Reason.NOT_A_MEMBER))
            return
        if not is_signed_by(origin, signed_bytes(message), message.signature):
            gate.report(peer, Reject(Reason.BAD_SIGNATURE))
            return
        self._seen.add(origin + message.seqno)
        if not self._may_originate(origin, len(message.data)):
            gate.report(origin, Ignore(Reason.RATE_LIMITED))
            return
        gate.enqueue(origin, message.topicIDs[0], message.data, Instant(trio.current_time()))
        if not gate.is_muted(origin) and not gate.is_muted(peer):
            await self.router.publish(forwarder, message)

    def _may_originate(self, origin: bytes, size: int) -> bool:
        now = self._gate.clock()
        buckets = self._by_origin.get(origin)
        if buckets is None:
            if len(self._by_origin) >= MAX_ORIGINS:
                del self._by_origin[next(iter(self._by_origin))]
            buckets = self._by_origin[origin] = (
                PeerRateLimiter(ORIGIN_MESSAGES_PER_S, ORIGIN_MESSAGES_BURST),
                PeerRateLimiter(ORIGIN_BYTES_PER_S, ORIGIN_BYTES_BURST),
            )
        return buckets[0].take(now) and buckets[1].take(now, size)

    async def sign_and_publish(
        self, topic: str, data: bytes, already_have: frozenset[bytes] = frozenset()
    ) -> None:
        """Sign and publish a message. It is not delivered to this node or to `already_have`."""
        message = rpc_pb2.Message(
            data=data, topicIDs=[topic], from_id=self._gate.me, seqno=self._next_seqno()
        )
        assert self.sign_key is not None
        message.signature = self.sign_key.sign(signed_bytes(message))
        message_id = self._gate.me + message.seqno
        self._seen.add(message_id)
        if already_have:
            self._router.already_have[message_id] = already_have
        try:
            await self._router.publish(self.my_id, message)
        finally:
            self._router.already_have.pop(message_id, None)

    async def join(self) -> None:
        """Subscribe to every topic; deliveries go to the inbox, so nothing is queued here."""
        for topic in sorted(TOPICS):
            subscription = await self.subscribe(topic)
            self.subscribed_topics_send[topic].close()
            del subscription


def signed_bytes(message: rpc_pb2.Message) -> bytes:
    """Return the bytes that the origin of a message signs (libp2p pubsub StrictSign)."""
    bare = rpc_pb2.Message(
        data=message.data,
        topicIDs=message.topicIDs,
        from_id=message.from_id,
        seqno=message.seqno,
    )
    return PUBSUB_SIGNING_PREFIX.encode() + bare.SerializeToString()


def read_varint(buffer: bytearray, offset: int) -> tuple[int, int] | None:
    """Return (value, offset after it) of an unsigned varint, or None if it is incomplete.

    Raises:
        ValueError: it is longer than five bytes: no length we accept needs more.
    """
    value = 0
    for index in range(5):
        if offset + index >= len(buffer):
            return None
        byte = buffer[offset + index]
        value |= (byte & 0x7F) << (7 * index)
        if byte < 0x80:
            return value, offset + index + 1
    raise ValueError("a varint of more than five bytes")
