"""Gossip on libp2p streams: one that we write to each peer, and those that it writes to us.

    bytes ─► split by varint length ─► size ─► parse ─► per message, in order, no task spawned:
       rate of the forwarder ─► topic known? ─► seen? ─► origin bonded? ─► signature ─► inbox
                                                                                 └─► router
    publish ─► outbox ─► paced, signed ─► router ─► a queue for each peer ─► its stream

The origin signs each message (StrictSign) and is accountable for its content. The sender is
accountable for the rate and the time, because anyone can repeat an origin's old messages. A keeper
sends its messages to every keeper itself, so they are forwarded only to followers and to keepers
without a connection to the origin. The other keepers get an offer of each bid.

py-libp2p's own gossipsub is not used. It drops a peer's messages without notice once 32 are
waiting, and sends none at all to a connected peer after one failure of a stream.

Gossip has no acknowledgements. A message that is written to a dead connection, or is meant for a
disconnected peer, is lost uncounted unless it is still recent when the peer gets a new stream.

`Gate`, the connection gater, applies admission and rate limits. It mutes a peer with a bad score,
whose messages are then not forwarded. A follower, unlike Raft's, is a peer without a bond that only
reads.
"""

import itertools
import math
import time
from collections import deque
from collections.abc import Awaitable, Callable, Iterable

import structlog
import trio
from libp2p.abc import INetStream
from libp2p.pubsub.pb import rpc_pb2
from nacl.signing import SigningKey

from keeper.common.errors import RemoteFault
from keeper.common.metrics import Metrics
from keeper.common.reasons import Reason
from keeper.common.timing.aligned_sleep import aligned_sleep
from keeper.common.units import Instant
from p2p.gater import MIN_WAIT_S, Gate
from p2p.identity import is_peer_id, is_signed_by, peer_id_text
from p2p.port import Role
from p2p.scoring import Ignore, PeerRateLimiter, Reject
from p2p.transport.gossip_control import TOPICS, filter_control
from p2p.transport.gossip_router import HEARTBEAT_S, MAX_ORIGINS, SEQNO_BYTES, Router, Send
from p2p.transport.hardening import reset
from p2p.transport.links import FLOOD_PAUSE_S, READ_BYTES, WRITE_BYTES

log = structlog.get_logger(__name__)

PROTOCOLS = "/meshsub/1.2.0", "/meshsub/1.1.0"
SIGNING_PREFIX = b"libp2p-pubsub:"
ORIGIN_MESSAGES_PER_S, ORIGIN_MESSAGES_BURST = 100.0, 400.0
ORIGIN_BYTES_PER_S, ORIGIN_BYTES_BURST = 1024.0 * 1024, 4.0 * 1024 * 1024
OWN_BURST_SHARE = 0.5
"""The part of an origin's burst that we use. The rest is for messages that are delayed, and then
arrive together."""
RPC_OVERHEAD_BYTES = 8192
"""Allowance beyond one message, for control entries and the first RPC's signed peer record."""
MAX_SUBSCRIPTIONS_PER_RPC = 64
FAILURES_TO_WARN = 8
"""Streams to a keeper that fail in a row, over at least ten seconds, before the log says so."""


class _OriginLimit:
    """The rate limits of one origin's messages and bytes."""

    def __init__(self, burst_share: float = 1.0) -> None:
        self._messages = PeerRateLimiter(ORIGIN_MESSAGES_PER_S, burst_share * ORIGIN_MESSAGES_BURST)
        self._bytes = PeerRateLimiter(ORIGIN_BYTES_PER_S, burst_share * ORIGIN_BYTES_BURST)

    def take(self, now: float, size: int) -> bool:
        return self._messages.take(now) and self._bytes.take(now, size)

    def delay(self, now: float, size: int) -> float:
        return max(
            self._messages.seconds_until_available(now),
            self._bytes.seconds_until_available(now, size),
        )


class _Neighbour:
    """A peer that is connected, or whose streams are still being read."""

    def __init__(self) -> None:
        self.connection: object = None
        self.readers = 0
        self.writer: trio.CancelScope | None = None
        self.attempt = trio.CancelScope()
        self.had_stream_at = -math.inf
        self.queue: deque[bytes] = deque()
        self.queued_bytes = 0
        self.queued = trio.lowlevel.ParkingLot()
        self.forwarded: dict[bytes, _OriginLimit] = {}
        """The limits on what it forwards, by origin. No other peer can use them up."""

    def pop(self) -> bytes:
        rpc = self.queue.popleft()
        self.queued_bytes -= len(rpc)
        return rpc


class Gossip:
    """One node's gossip.

    Invariants: the router knows exactly the neighbours, and our stream to one is on its newest
    connection. A neighbour's queue outlasts its streams, holds no more than its inbox would, and
    counts each RPC that overflows. Sequence numbers rise across restarts.
    """

    def __init__(
        self,
        seed: bytes,
        gate: Gate,
        metrics: Metrics,
        open_stream: Callable[[bytes], Awaitable[INetStream]],
        lacks_connection: Callable[[bytes, bytes], bool],
    ) -> None:
        """Create the service; nothing is sent before `run`.

        Args:
            seed: the Ed25519 identity seed.
            gate: roles, limits and the inbox.
            metrics: this node's metrics.
            open_stream: opens a stream of one of `PROTOCOLS` on a peer's newest connection.
            lacks_connection: returns whether a keeper has no connection to an origin.
        """
        self._key = SigningKey(seed)
        self._gate = gate
        self._open_stream = open_stream
        self._lacks_connection = lacks_connection
        self._router = Router()
        self._neighbours: dict[bytes, _Neighbour] = {}
        self._neighbour_added = trio.lowlevel.ParkingLot()
        self._direct: dict[bytes, _OriginLimit] = {}
        self._passed_on: dict[bytes, _OriginLimit] = {}
        """The limits on forwarded messages that we forward again, however many peers bring them."""
        self._sequence = itertools.count(time.time_ns())
        self._outbox: deque[tuple[str, bytes, frozenset[bytes]]] = deque()
        self._published = trio.lowlevel.ParkingLot()
        self._publish_drops = metrics.counter(
            "keeper_p2p_publish_dropped_total", "Own gossip dropped because its queue was full."
        )

    async def run(self) -> None:
        """Publish, and write to every neighbour, until the host stops."""
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._publish_all)
                nursery.start_soon(self._beat)
                while True:
                    for peer, neighbour in self._neighbours.items():
                        if neighbour.writer is None:
                            neighbour.writer = trio.CancelScope()
                            nursery.start_soon(self._keep_stream, peer, neighbour, neighbour.writer)
                    await self._neighbour_added.park()
        finally:
            for peer, neighbour in tuple(self._neighbours.items()):
                neighbour.writer = None
                self.set_connection(peer, None)

    async def _beat(self) -> None:
        while True:
            await aligned_sleep(HEARTBEAT_S)
            self._send(self._router.heartbeat())

    # neighbours

    def set_connection(self, peer: bytes, newest: object) -> None:
        """Record a peer's newest connection, or None if it has none, and move our stream to it."""
        neighbour = self._neighbour(peer)
        if newest is not neighbour.connection:
            neighbour.connection = newest
            neighbour.attempt.cancel()
        self._forget_if_gone(peer)

    def _neighbour(self, peer: bytes) -> _Neighbour:
        if peer not in self._neighbours:
            self._neighbours[peer] = _Neighbour()
            self._router.add_peer(peer)
            self._neighbour_added.unpark()
        return self._neighbours[peer]

    def _forget_if_gone(self, peer: bytes) -> None:
        neighbour = self._neighbours[peer]
        if neighbour.connection is None and not neighbour.readers:
            del self._neighbours[peer]
            self._router.remove_peer(peer)
            if neighbour.writer is not None:
                neighbour.writer.cancel()

    # sending

    def publish(self, topic: str, data: bytes, already_have: frozenset[bytes]) -> None:
        """Queue a message. It is not delivered to this node or to `already_have`."""
        if len(self._outbox) >= self._gate.limits.publish_queue:
            self._outbox.popleft()
            self._publish_drops.inc()
        self._outbox.append((topic, data, already_have))
        self._published.unpark()

    async def _publish_all(self) -> None:
        """Publish no faster than the peers accept an origin's messages."""
        limit = _OriginLimit(OWN_BURST_SHARE)
        while True:
            while not self._outbox:
                await self._published.park()
            topic, data, already_have = self._outbox.popleft()
            while delay := limit.delay(trio.current_time(), len(data)):  # noqa: ASYNC110  # no event signals a refill
                await trio.sleep(max(delay, MIN_WAIT_S))
            limit.take(trio.current_time(), len(data))
            self._sign_and_send(topic, data, already_have)
            if self._outbox:
                await trio.lowlevel.checkpoint()

    def _sign_and_send(self, topic: str, data: bytes, already_have: frozenset[bytes]) -> None:
        gate = self._gate
        number = next(self._sequence).to_bytes(SEQNO_BYTES, "big")
        message = rpc_pb2.Message(data=data, topicIDs=[topic], from_id=gate.me, seqno=number)
        message.signature = self._key.sign(signed_bytes(message)).signature
        self._router.seen.add(gate.me + number)

        def needs(peer: bytes) -> bool:
            return peer not in already_have or gate.role(peer) is Role.FOLLOWER

        self._send(self._router.route(message, None, needs))

    def _send(self, sends: Iterable[Send]) -> None:
        limits = self._gate.limits
        for peer, rpc in sends:
            neighbour = self._neighbours.get(peer)
            if neighbour is None:
                continue
            queue = neighbour.queue
            while queue and (
                len(queue) >= limits.inbox_frames
                or neighbour.queued_bytes + len(rpc) > limits.inbox_bytes
            ):
                neighbour.pop()
                self._gate.count_overflow(peer)
            queue.append(rpc)
            neighbour.queued_bytes += len(rpc)
            neighbour.queued.unpark()

    async def _keep_stream(
        self, peer: bytes, neighbour: _Neighbour, scope: trio.CancelScope
    ) -> None:
        """Keep a stream to a peer, and begin again at once when its newest connection changes."""
        with scope:
            while True:
                await trio.lowlevel.checkpoint_if_cancelled()
                with trio.CancelScope() as neighbour.attempt:
                    await self._reopen_after_failures(peer, neighbour)

    async def _reopen_after_failures(self, peer: bytes, neighbour: _Neighbour) -> None:
        limits = self._gate.limits
        back_off = limits.back_off_s
        failures = 0
        while True:
            started_at = trio.current_time()
            cause = "the peer ended the stream"
            try:
                await self._write(peer, neighbour, await self._open_stream(peer))
            except Exception as error:  # noqa: BLE001  # a peer's reply must not crash the host
                cause = f"{error!r:.200}"
            if neighbour.had_stream_at < started_at + limits.dead_s:
                failures += 1
            else:
                failures = 0
                back_off = limits.back_off_s
            if failures == FAILURES_TO_WARN and self._gate.role(peer) is not Role.FOLLOWER:
                log.warning("gossip_stream_fails", peer=peer_id_text(peer), error=cause)
            await trio.sleep(back_off)
            back_off = min(2 * back_off, limits.back_off_max_s)

    async def _write(self, peer: bytes, neighbour: _Neighbour, stream: INetStream) -> None:
        try:
            await trio.lowlevel.checkpoint_if_cancelled()  # the neighbour may be gone by now
            hello, *recent = self._router.on_stream(peer)
            waiting = [(peer, neighbour.pop()) for _ in range(len(neighbour.queue))]
            is_waiting = set(waiting)
            self._send([send for send in recent if send not in is_waiting] + waiting)
            await stream.write(hello[1])
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_cancel_at_end, stream, nursery.cancel_scope)
                while True:
                    while not neighbour.queue:
                        await neighbour.queued.park()
                    batch = bytearray()
                    while neighbour.queue and len(batch) < WRITE_BYTES:
                        batch += neighbour.pop()
                    await stream.write(bytes(batch))
        finally:
            neighbour.had_stream_at = trio.current_time()
            await reset(stream)

    # receiving

    async def read(self, stream: INetStream) -> None:
        """Read one peer's gossip until the stream ends.

        Raises:
            RemoteFault: the peer violated the protocol.
        """
        peer = stream.muxed_conn.peer_id.to_bytes()
        neighbour = self._neighbour(peer)
        neighbour.readers += 1
        self._send(self._router.on_peers_stream(peer))
        try:
            await self._read(peer, stream)
        finally:
            neighbour.readers -= 1
            self._forget_if_gone(peer)

    async def _read(self, peer: bytes, stream: INetStream) -> None:
        limit = self._gate.limits.gossip_bytes + RPC_OVERHEAD_BYTES
        buffer = bytearray()
        while chunk := await stream.read(READ_BYTES):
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
                    self._handle(peer, bytes(buffer[start:offset]))
                    if offset < len(buffer):
                        await trio.lowlevel.checkpoint()
            del buffer[:offset]
            if dropped:  # the first was counted when it was refused
                self._gate.count_flood_drops(peer, dropped - 1)
                await trio.sleep(FLOOD_PAUSE_S)

    def _handle(self, peer: bytes, raw: bytes) -> None:
        rpc = rpc_pb2.RPC()
        rpc.ParseFromString(raw)  # if malformed, `isolate_exceptions` penalises the peer
        for index, message in enumerate(rpc.publish):
            # `_read` counted the RPC's bytes and its first message against the rate limits.
            if index == 0 or self._gate.admit_message(peer, size=0, limit=0):
                self._on_message(peer, message)
        if subscriptions := rpc.subscriptions:
            if len(subscriptions) > MAX_SUBSCRIPTIONS_PER_RPC:
                raise RemoteFault(peer_id_text(peer), Reason.OVERSIZE, "subscriptions")
            self._send(self._router.on_subscriptions(peer, subscriptions))
        if rpc.HasField("control"):
            try:
                control = filter_control(rpc.control)
            except ValueError as error:
                raise RemoteFault(peer_id_text(peer), Reason.OVERSIZE, str(error)) from error
            self._send(self._router.on_control(peer, control))

    def _on_message(self, peer: bytes, message: rpc_pb2.Message) -> None:
        gate, seen = self._gate, self._router.seen
        origin, number, topics = message.from_id, message.seqno, message.topicIDs
        is_known_topic = len(topics) == 1 and topics[0] in TOPICS
        if not is_known_topic or len(number) != SEQNO_BYTES or not is_peer_id(origin):
            gate.report(peer, Reject(Reason.MALFORMED))
            return
        if origin == gate.me or seen.has(origin + number):
            return
        data, is_forwarded = message.data, peer != origin
        if is_forwarded and seen.is_old(origin + number):
            self._charge_sender(peer, origin, Reason.STALE)
            return
        if len(data) > gate.limits.gossip_bytes:
            gate.report(peer, Reject(Reason.OVERSIZE))
            return
        if gate.role(origin) is Role.FOLLOWER:
            own = origin == peer
            gate.report(peer, gate.not_a_member(peer) if own else Ignore(Reason.NOT_A_MEMBER))
            return
        if not is_signed_by(origin, signed_bytes(message), message.signature):
            gate.report(peer, Reject(Reason.BAD_SIGNATURE))
            return
        limits = self._neighbours[peer].forwarded if is_forwarded else self._direct
        if not _limit_of(limits, origin).take(gate.clock(), len(data)):
            self._charge_sender(peer, origin, Reason.RATE_LIMITED)
            return
        seen.add(origin + number)
        now = Instant(trio.current_time())
        gate.enqueue(origin, topics[0], data, now, is_forwarded=is_forwarded)
        if gate.is_muted(origin) or gate.is_muted(peer):
            return
        if is_forwarded and not _limit_of(self._passed_on, origin).take(gate.clock(), len(data)):
            return
        # The signature does not cover these, and other implementations would blame us for them.
        message.ClearField("key")
        message.DiscardUnknownFields()

        def needs(target: bytes) -> bool:
            return gate.role(target) is Role.FOLLOWER or self._lacks_connection(target, origin)

        self._send(self._router.route(message, peer, needs))

    def _charge_sender(self, peer: bytes, origin: bytes, reason: Reason) -> None:
        """Count a dropped message. A keeper that forwards it gets no points, since it must."""
        if peer == origin or self._gate.role(peer) is Role.FOLLOWER:
            self._gate.report(peer, Ignore(reason))
        else:
            self._gate.count_drop(peer, reason)


def _limit_of(limits: dict[bytes, _OriginLimit], origin: bytes) -> _OriginLimit:
    if origin not in limits:
        if len(limits) >= MAX_ORIGINS:
            del limits[next(iter(limits))]
        limits[origin] = _OriginLimit()
    return limits[origin]


async def _cancel_at_end(stream: INetStream, scope: trio.CancelScope) -> None:
    """Wait until the peer ends our stream, on which it never writes."""
    await stream.read(1)
    scope.cancel()


def signed_bytes(message: rpc_pb2.Message) -> bytes:
    """Return the bytes that the origin of a message signs (libp2p pubsub StrictSign)."""
    bare = rpc_pb2.Message(
        data=message.data,
        topicIDs=message.topicIDs,
        from_id=message.from_id,
        seqno=message.seqno,
    )
    return SIGNING_PREFIX + bare.SerializeToString()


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
