"""Maintain a link to each peer: one outgoing consensus stream, redialled when pings fail.

    queue (drops oldest) ─► one writer ─► stream ─► their reader ─► gate
        ping, with a message ─────────►        ◄───────────── pong on the same stream
                     no pong for 5 s: dead, close, dial again after 0.1 … 5 s

A frame is 4 bytes of length, big endian, then one byte of kind, then the body. Two kinds are
for `p2p.relay`: ENVELOPE, a message that a third member relays, and
CONNECTIONS, a report of the peers to which the sender can relay.

There is one writer task per stream, because concurrent writes of more than 64 KiB interleave. The
lower peer id dials first and the other waits briefly, so a pair ends up with one connection. A
failed dial closes nothing. `Gate`, the connection gater, applies admission and rate limits.
"""

import math
import random
import struct
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Protocol

import trio
from libp2p.abc import INetConn, INetStream

from keeper.common.errors import RemoteFault, first_error
from keeper.common.reasons import Reason
from p2p.gater import Gate
from p2p.identity import peer_id_text
from p2p.port import Limits
from p2p.relay import HEADER_BYTES
from p2p.scoring import Reject
from p2p.transport.hardening import NETWORK_FAULTS, reset

PING, PONG, MESSAGE, ENVELOPE, CONNECTIONS = range(5)
FORWARDED_FRAMES = 64
"""Most envelopes queued behind our own frames: what two members send in several views."""
DIAL_GRACE_S = 0.5
"""How long a dial may go on once a connection exists: the connection may be the dial's own."""
LENGTH_BYTES = 4
READ_BYTES = 65536
WRITE_BYTES = 60_000
"""Bytes of frames batched into one write; below yamux's largest frame."""
PING_BYTES = 8
HEAD_START_S = 1.0
"""How long the higher peer id waits for the lower one to dial."""
FRAMES_PER_YIELD = 32
"""Frames handled before other tasks get their turn."""
FLOOD_PAUSE_S = 0.05
"""Pause in reading from a peer that exceeded its rate limit."""
BODY_OFFSET = LENGTH_BYTES + 1


class Dialler(Protocol):
    """The host operations that a link uses."""

    def is_connected(self, peer: bytes) -> bool:
        """Return whether a live connection exists."""

    async def wait_connected(self, peer: bytes) -> None:
        """Return once a live connection exists."""

    async def dial(self, peer: bytes) -> None:
        """Connect, or raise `LinkDown`."""

    async def open_link(self, peer: bytes) -> INetStream:
        """Open a consensus stream, or raise `LinkDown`."""

    def connections(self, peer: bytes) -> Sequence[INetConn]:
        """Return the live connections of a peer."""

    def close_soon(self, connections: Sequence[INetConn]) -> None:
        """Close connections in the background."""


class LinkDown(Exception):
    """The link could not be established or was lost. The peer is not penalized."""


def frame(kind: int, body: bytes) -> bytes:
    """Return the bytes of one frame."""
    return struct.pack(">IB", len(body) + 1, kind) + body


class FrameReader:
    """Splits a stream into frames, buffering at most one frame and one read."""

    def __init__(self, limit: int) -> None:
        """Create a reader; `limit` is the largest body in bytes."""
        self.limit, self._buffer = limit, bytearray()

    def feed(self, chunk: bytes) -> list[tuple[int, bytes]]:
        """Return the frames completed by these bytes.

        Raises:
            ValueError: a length is zero or above the limit.
        """
        buffer = self._buffer
        buffer += chunk
        frames, at = [], 0
        while len(buffer) - at >= LENGTH_BYTES:
            size = int.from_bytes(buffer[at : at + LENGTH_BYTES], "big")
            if not 1 <= size <= self.limit + 1:
                raise ValueError(f"a frame of {size} bytes")
            if len(buffer) - at < LENGTH_BYTES + size:
                break
            body = bytes(buffer[at + BODY_OFFSET : at + LENGTH_BYTES + size])
            frames.append((buffer[at + LENGTH_BYTES], body))
            at += LENGTH_BYTES + size
        del buffer[:at]
        return frames


class Link:
    """Our stream to one peer.

    Invariants: at most `queue_frames` frames wait; only `_write` writes to the stream.
    """

    def __init__(self, peer: bytes, gate: Gate, limits: Limits) -> None:
        self.peer, self._gate, self._limits = peer, gate, limits
        self._queue: deque[bytes] = deque()
        self._wake = trio.Event()
        self._pinged: deque[tuple[bytes, float]] = deque(maxlen=8)
        self._last_pong_at = self._next_ping = 0.0
        self._write_started_at = math.inf
        self._forwarded: deque[bytes] = deque(maxlen=FORWARDED_FRAMES)
        self._report = self._sent_report = b""
        self.up = False
        self.went_up = trio.Event()
        self._redial_now = trio.Event()

    def put(self, body: bytes, kind: int = MESSAGE) -> None:
        """Queue a message; drops the oldest when full."""
        if not self.up:
            return
        if len(self._queue) >= self._limits.queue_frames:
            self._queue.popleft()
            self._gate.count_overflow(self.peer)
        self._queue.append(frame(kind, body))
        self._gate.traffic(self.peer).queued = len(self._queue)
        self._wake.set()

    def forward(self, envelope: bytes) -> None:
        """Queue another member's envelope; it never displaces a frame of our own."""
        if self.up:
            self._forwarded.append(frame(ENVELOPE, envelope))
            self._wake.set()

    def report_connections(self, report: bytes) -> None:
        """Send this report now if it has changed, and again whenever the link comes up."""
        self._report = frame(CONNECTIONS, report)
        self._wake.set()

    def redial(self) -> None:
        """Retry now, because an address was learned or the peer connected to us."""
        self._redial_now.set()

    async def maintain(self, dialler: Dialler, dials_first: bool) -> None:
        """Keep the link up until cancelled."""
        back_off = self._limits.back_off_s
        while True:
            started_at = trio.current_time()
            used_connections: Sequence[INetConn] = ()
            try:
                await self._connect(dialler, dials_first)
                used_connections = tuple(dialler.connections(self.peer))
                await self._run_stream(await dialler.open_link(self.peer))
            except* (LinkDown, *NETWORK_FAULTS):
                dialler.close_soon(used_connections)  # a connection that came in since then stays
            except* RemoteFault as faults:
                self._gate.report(self.peer, Reject(first_error(faults).reason))
            finally:
                self.up = False
                if self.went_up.is_set():  # otherwise a task still waits for this event
                    self.went_up = trio.Event()
                self._queue.clear()
                self._forwarded.clear()
            if trio.current_time() - started_at > self._limits.dead_s:
                back_off = self._limits.back_off_s
            self._redial_now = trio.Event()
            with trio.move_on_after(back_off * random.uniform(0.8, 1.2)) as waited:
                await self._redial_now.wait()
            back_off = min(2 * back_off, self._limits.back_off_max_s)
            if not waited.cancelled_caught:
                back_off = self._limits.back_off_s

    async def _connect(self, dialler: Dialler, dials_first: bool) -> None:
        if not dials_first:
            with trio.move_on_after(HEAD_START_S):
                await dialler.wait_connected(self.peer)
        if dialler.is_connected(self.peer):
            return
        async with trio.open_nursery() as nursery:

            async def dial() -> None:
                with suppress(LinkDown):
                    await dialler.dial(self.peer)
                nursery.cancel_scope.cancel()

            nursery.start_soon(dial)
            await dialler.wait_connected(self.peer)
            nursery.cancel_scope.deadline = trio.current_time() + DIAL_GRACE_S
        if not dialler.is_connected(self.peer):
            raise LinkDown("no address answers")

    async def _run_stream(self, stream: INetStream) -> None:
        self._last_pong_at = self._next_ping = trio.current_time()
        self._write_started_at = math.inf
        self._wake = trio.Event()
        self.up, self._sent_report = True, b""
        self.went_up.set()
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._read, stream)
                nursery.start_soon(self._watch)
                await self._write(stream)
        finally:
            await reset(stream)

    async def _watch(self) -> None:
        """Wake the writer when a ping is due, and detect a peer that has stopped reading.

        A timeout on each write would cost more than the write.
        """
        while True:
            now, until = trio.current_time(), self._next_ping
            if now - self._write_started_at > self._limits.dead_s:
                raise LinkDown("the peer does not read")
            if now >= until:
                self._wake.set()
                until = now + 2 * self._limits.keep_alive_s
            await trio.sleep_until(until)

    async def _write(self, stream: INetStream) -> None:
        count = random.getrandbits(32)
        while True:
            now = trio.current_time()
            if now - self._next_ping > self._limits.keep_alive_s:
                # This process stalled, so a pong may be waiting unread.
                self._last_pong_at = now
            if now - self._last_pong_at > self._limits.dead_s:
                raise LinkDown("no pong")
            out = bytearray()
            if now >= self._next_ping - (self._limits.keep_alive_s if self._queue else 0):
                count += 1
                token = struct.pack(">Q", count)
                self._pinged.append((token, now))
                out += frame(PING, token)
                # The next ping is sent up to `keep_alive_s` earlier if it can accompany a message.
                self._next_ping = now + 2 * self._limits.keep_alive_s
            if self._sent_report != self._report:
                self._sent_report = self._report
                out += self._report
            for queue in (self._queue, self._forwarded):
                while queue and len(out) < WRITE_BYTES:
                    out += queue.popleft()
            if out:
                self._write_started_at = now
                await stream.write(bytes(out))
                self._write_started_at = math.inf
                self._gate.count_sent(self.peer, len(out))
                self._gate.traffic(self.peer).queued = len(self._queue)
                continue
            self._wake = trio.Event()
            await self._wake.wait()

    async def _read(self, stream: INetStream) -> None:
        reader = FrameReader(PING_BYTES)
        while True:
            chunk = await stream.read(READ_BYTES)
            if not chunk:
                raise LinkDown("stream ended")
            try:
                frames = reader.feed(chunk)
            except ValueError as error:
                raise RemoteFault(peer_id_text(self.peer), Reason.OVERSIZE, str(error)) from error
            for kind, token in frames:
                if kind == PONG:
                    self._on_pong(token)

    def _on_pong(self, token: bytes) -> None:
        now = trio.current_time()
        for sent, at in self._pinged:
            if sent == token:
                self._last_pong_at = now
                self._gate.record_round_trip(self.peer, now - at)
                return


async def serve_link(
    stream: INetStream,
    gate: Gate,
    on_message: Callable[[bytes, bytes], bool],
    on_relay_frame: Callable[[bytes, int, bytes], bool],
) -> None:
    """Read a peer's link: answer pings, hand messages to `on_message(peer, body)`.

    `on_relay_frame(peer, kind, body)` gets envelopes and reports of connections.

    A member over its rate limit is read more slowly, so flow control holds its remaining frames at
    the sender. For any other peer over its limit, `on_message` returns False and the remaining
    frames of that read are dropped.

    Raises:
        RemoteFault: a frame violated the protocol.
    """
    peer = stream.muxed_conn.peer_id.to_bytes()
    limits = gate.limits
    reader = FrameReader(limits.frame_bytes)
    while True:
        chunk = await stream.read(READ_BYTES)
        if not chunk:
            return
        reader.limit = gate.frame_limit(peer) + HEADER_BYTES
        try:
            frames = reader.feed(chunk)
        except ValueError as error:
            raise RemoteFault(peer_id_text(peer), Reason.OVERSIZE, str(error)) from error
        pongs = bytearray()
        for index, (kind, body) in enumerate(frames):
            while pause := gate.throttle_delay(peer, len(body)):
                await _send_pongs(stream, pongs, limits)
                await trio.sleep(pause)
            if kind == MESSAGE:
                admitted = on_message(peer, body)
            elif kind in (ENVELOPE, CONNECTIONS):
                admitted = on_relay_frame(peer, kind, body)
            elif kind == PING and len(body) == PING_BYTES:
                admitted = gate.admit_message(peer, PING_BYTES, PING_BYTES)
                pongs += frame(PONG, body) if admitted else b""
            else:
                raise RemoteFault(peer_id_text(peer), Reason.MALFORMED, f"frame kind {kind}")
            if not admitted:
                gate.count_flood_drops(peer, len(frames) - index - 1)
                await trio.sleep(FLOOD_PAUSE_S)
                break
            if index % FRAMES_PER_YIELD == FRAMES_PER_YIELD - 1:
                await trio.lowlevel.checkpoint()
        await _send_pongs(stream, pongs, limits)


async def _send_pongs(stream: INetStream, pongs: bytearray, limits: Limits) -> None:
    if pongs:
        with trio.fail_after(limits.dead_s):
            await stream.write(bytes(pongs))
        pongs.clear()
