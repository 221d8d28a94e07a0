"""A yamux implementation that enforces receive windows and limits streams and frames.

Yamux is the multiplexer (muxer) that carries many libp2p streams over one connection.

    read loop ─┬─ DATA ─────► stream buffer, at most one window; beyond it the connection ends
               ├─ WINDOW ───► send window; FIN and RST end a stream
               ├─ SYN ──────► a new stream, or RST if the peer is at its stream limit
               └─ PING ─────► answered

Upstream py-libp2p buffers data beyond the window, accepts unlimited streams, sends a window
update for every read, and polls for send capacity. Here an update is sent once half the window has
been read, and writers wait on an event. Source: hashicorp/yamux spec.md.
"""

import itertools
import struct
import types
from collections.abc import Awaitable, Callable, Coroutine, Generator
from contextlib import suppress
from functools import partial
from types import TracebackType
from typing import Any

import trio
from libp2p.abc import IMuxedConn, IMuxedStream, ISecureConn
from libp2p.connection_types import ConnectionType
from libp2p.io.exceptions import IOException
from libp2p.peer.id import ID
from libp2p.stream_muxer.exceptions import (
    MuxedConnUnavailable,
    MuxedStreamClosed,
    MuxedStreamEOF,
    MuxedStreamReset,
)

from keeper.common.errors import first_error
from keeper.common.reasons import Reason
from p2p.scoring import PeerRateLimiter

DATA, WINDOW, PING, GO_AWAY = 0, 1, 2, 3
SYN, ACK, FIN, RST = 1, 2, 4, 8
HEADER = struct.Struct(">BBHII")
WINDOW_BYTES = 256 * 1024
"""The window the specification fixes for a fresh stream; we never grow it."""
FRAME_BYTES = 64 * 1024
STREAMS_INBOUND = 24
"""Maximum inbound streams per peer: a few long-lived ones and four concurrent requests. Each can
buffer a window, and its reader a frame of half a MiB.
"""
STREAMS_PER_S, STREAMS_BURST = 20.0, 64.0
"""Streams a peer may open: negotiating one costs milliseconds, a request takes one."""
FRAMES_PER_S, FRAMES_BURST = 2_000.0, 5_000.0
"""Frames of any type; a keeper at its message rate limit sends a tenth as many."""
PINGS_PER_S, PINGS_BURST = 5.0, 50.0
"""Pings of the muxer; an honest one comes every ten seconds or so."""
FRAMES_PER_YIELD = 64
"""Frames handled before other tasks get their turn."""
IDLE_S = 10.0
"""Ping after this much silence, and close the connection after three times as much."""
BODY_TIMEOUT_S = 10.0
"""Timeout for the rest of a started frame, so that a slow writer cannot hold our buffer."""
WRITE_TIMEOUT_S = 10.0
"""A write that blocks for this long closes the connection."""
NORMAL, PROTOCOL_ERROR = 0, 1

CONNECTION_FAULTS = (
    IOException,
    MuxedStreamReset,
    OSError,
    EOFError,
    trio.BrokenResourceError,
    trio.ClosedResourceError,
    trio.TooSlowError,
)


class ProtocolViolation(Exception):
    """A yamux protocol violation. It closes the connection and counts against the peer."""

    def __init__(self, reason: Reason, detail: str) -> None:
        super().__init__(detail)
        self.reason = reason


class FastLock:
    """A lock that does not yield when it is free, unlike `trio.Lock`."""

    def __init__(self) -> None:
        self._locked, self._waiting = False, trio.lowlevel.ParkingLot()

    async def __aenter__(self) -> None:
        if self._locked:
            await self._waiting.park()  # until it is handed over
        self._locked = True

    async def __aexit__(self, *_: object) -> None:
        if self._waiting:
            self._waiting.unpark()
        else:
            self._locked = False


@types.coroutine
def with_lazy_timeout(work: Coroutine[Any, Any, None], seconds: float) -> Generator[Any, Any]:
    """Await a coroutine that rarely blocks, and create the costly timeout only if it does.

    `work` must not open a cancel scope before it waits for the first time.

    Raises:
        trio.TooSlowError: it took longer.
    """
    try:
        trap = work.send(None)
    except StopIteration:
        return
    with trio.fail_after(seconds):
        while True:
            try:
                resume_value = yield trap
            except BaseException as error:  # noqa: BLE001  # forward cancellations too
                step = partial(work.throw, error)
            else:
                step = partial(work.send, resume_value)
            try:
                trap = step()
            except StopIteration:
                return


class Stream(IMuxedStream):
    """One stream of a `Muxer`.

    Invariants: `buffer` holds at most `WINDOW_BYTES`; one writer at a time.
    """

    def __init__(self, number: int, muxer: Muxer) -> None:
        self.number, self.muxer, self.muxed_conn = number, muxer, muxer
        self.buffer = bytearray()
        self.send_window = WINDOW_BYTES
        self._unacknowledged = 0
        self.sent_fin = self.got_fin = self.was_reset = False
        self.changed = trio.Event()
        self._writing = FastLock()

    @property
    def is_closed(self) -> bool:
        """Return whether the stream was reset or both sides have closed it."""
        return self.was_reset or (self.sent_fin and self.got_fin)

    def wake(self) -> None:
        """Wake the tasks that wait for data or send capacity."""
        self.changed.set()
        self.changed = trio.Event()

    def on_data(self, body: bytes) -> None:
        """Append received data to the buffer.

        Raises:
            ProtocolViolation: it is more than the window we gave.
        """
        if len(self.buffer) + self._unacknowledged + len(body) > WINDOW_BYTES:
            raise ProtocolViolation(Reason.OVERSIZE, "receive window exceeded")
        self.buffer += body
        self.wake()

    async def read(self, n: int | None = None) -> bytes:
        """Return up to `n` bytes as soon as there are any.

        Raises:
            MuxedStreamEOF: the peer closed its side.
            MuxedStreamReset: the stream was reset.
        """
        while not self.buffer:
            if self.was_reset:
                raise MuxedStreamReset("stream was reset")
            if self.got_fin:
                raise MuxedStreamEOF("stream ended")
            await self.changed.wait()
        if n is None or n < 0 or n >= len(self.buffer):
            data = bytes(self.buffer)
            self.buffer.clear()
        else:
            data = bytes(self.buffer[:n])
            del self.buffer[:n]
        self._unacknowledged += len(data)
        if self._unacknowledged >= WINDOW_BYTES // 2 and not self.got_fin:
            window_increment, self._unacknowledged = self._unacknowledged, 0
            await self.muxer.write_frame(WINDOW, 0, self.number, window_increment)
        return data

    async def write(self, data: bytes) -> None:
        """Send all of `data`, as fast as the peer's window allows.

        Raises:
            MuxedStreamClosed: we ended the stream.
            MuxedStreamReset: the stream was reset.
        """
        view = memoryview(data)
        async with self._writing:
            while view:
                if self.was_reset:
                    raise MuxedStreamReset("stream was reset")
                if self.sent_fin:
                    raise MuxedStreamClosed("stream is closed for writing")
                if not self.send_window:
                    await self.changed.wait()
                    continue
                part = view[: min(self.send_window, FRAME_BYTES)]
                self.send_window -= len(part)
                await self.muxer.write_frame(DATA, 0, self.number, len(part), part)
                view = view[len(part) :]

    async def close(self) -> None:
        """Close our direction of the stream; the peer can still send."""
        if not self.sent_fin and not self.was_reset:
            self.sent_fin = True
            await self.muxer.write_frame(WINDOW, FIN, self.number, 0)
        self.muxer.forget_closed(self)

    async def reset(self) -> None:
        """End both directions at once."""
        if not self.is_closed:
            self.was_reset = True
            self.wake()
            self.muxer.forget_closed(self)
            await self.muxer.write_frame(WINDOW, RST, self.number, 0)

    def set_deadline(self, ttl: int) -> None:
        """Deadlines are cancel scopes here."""
        raise NotImplementedError("use a cancel scope")

    def get_remote_address(self) -> tuple[str, int] | None:
        """Return the other end's address."""
        return self.muxer.get_remote_address()

    async def __aenter__(self) -> Stream:
        """Enter a block that closes the stream at its end."""
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """Close the stream."""
        await self.close()


class Muxer(IMuxedConn):
    """The streams of one connection.

    Invariants: the peer has at most `STREAMS_INBOUND / cost()` open streams, and nothing is written
    after `event_closed`.
    """

    def __init__(
        self,
        conn: ISecureConn,
        peer_id: ID,
        fault: Callable[[bytes, Reason], None] = lambda _peer, _reason: None,
        cost: Callable[[], float] = lambda: 1.0,
    ) -> None:
        """Take over a secured connection.

        Args:
            conn: the connection, after its handshake.
            peer_id: the remote peer.
            fault: called with the peer and the reason after a protocol violation.
            cost: the rate limit tokens that a frame or stream takes: 1 for a keeper, and more for
                a peer without a bond. It also divides the stream limit.
        """
        self._cost = cost
        self.secured_conn, self.peer_id, self._on_fault = conn, peer_id, fault
        self.on_close: Callable[[], Awaitable[Any]] | None = None
        self._next_stream_number = 1 if conn.is_initiator else 2
        self._streams: dict[int, Stream] = {}
        self._inbound = 0
        self._accepted, self._accepting = trio.open_memory_channel[Stream](STREAMS_INBOUND)
        self._writing = FastLock()
        self._buffer = bytearray()
        self._scope = trio.CancelScope()
        self._last_received = trio.current_time()
        self._stream_opens = PeerRateLimiter(STREAMS_PER_S, STREAMS_BURST)
        self._frames = PeerRateLimiter(FRAMES_PER_S, FRAMES_BURST)
        self._pings = PeerRateLimiter(PINGS_PER_S, PINGS_BURST)
        self.event_started, self.event_closed = trio.Event(), trio.Event()

    # lifecycle

    async def start(self) -> None:
        """Run the connection until it ends. A peer's misbehaviour never raises."""
        self.event_started.set()
        try:
            with self._scope:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._ping_when_idle)
                    await self._read()
                    nursery.cancel_scope.cancel()
        except* ProtocolViolation as errors:
            reason = first_error(errors).reason
            self._on_fault(self.peer_id.to_bytes(), reason)
            await self._send_go_away(PROTOCOL_ERROR)
        except* Exception:  # noqa: BLE001  # only this connection is closed
            self._scope.cancel()
        finally:
            with trio.CancelScope(shield=True):
                await self._end()

    async def _ping_when_idle(self) -> None:
        while True:
            await trio.sleep(IDLE_S)
            silent = trio.current_time() - self._last_received
            if silent > 3 * IDLE_S:
                raise EOFError("silent for too long")
            if silent > IDLE_S:
                await self.write_frame(PING, SYN, 0, 0)

    async def close(self) -> None:
        """End the connection."""
        await self._send_go_away(NORMAL)
        await self._end()

    async def _send_go_away(self, code: int) -> None:
        with trio.move_on_after(0.5), suppress(*CONNECTION_FAULTS):
            await self.write_frame(GO_AWAY, 0, 0, code)

    async def _end(self) -> None:
        if self.event_closed.is_set():
            return
        self.event_closed.set()
        self._accepted.close()
        for stream in list(self._streams.values()):
            stream.was_reset = True
            stream.wake()
        self._streams.clear()
        self._scope.cancel()
        with trio.move_on_after(1), suppress(*CONNECTION_FAULTS):
            await self.secured_conn.close()
        if self.on_close is not None:
            await self.on_close()

    @property
    def is_initiator(self) -> bool:
        """Return whether we dialled."""
        return self.secured_conn.is_initiator

    @property
    def is_established(self) -> bool:
        """Return whether streams can be opened."""
        return self.event_started.is_set() and not self.event_closed.is_set()

    @property
    def is_closed(self) -> bool:
        """Return whether the connection ended."""
        return self.event_closed.is_set()

    def get_transport_addresses(self) -> list[Any]:
        """Return the connection's multiaddrs."""
        return self.secured_conn.get_transport_addresses()

    def get_connection_type(self) -> ConnectionType:
        """Return direct or relayed."""
        return self.secured_conn.get_connection_type()

    def get_remote_address(self) -> tuple[str, int] | None:
        """Return the other end's address."""
        return self.secured_conn.get_remote_address()

    # streams

    async def open_stream(self) -> Stream:
        """Open a stream.

        Raises:
            MuxedConnUnavailable: the connection ended.
        """
        if self.event_closed.is_set():
            raise MuxedConnUnavailable("connection closed")
        stream = self._streams[self._next_stream_number] = Stream(self._next_stream_number, self)
        self._next_stream_number += 2
        await self.write_frame(WINDOW, SYN, stream.number, 0)
        return stream

    async def accept_stream(self) -> Stream:
        """Return the next stream the peer opened.

        Raises:
            MuxedConnUnavailable: the connection ended.
        """
        try:
            return await self._accepting.receive()
        except trio.EndOfChannel as error:
            raise MuxedConnUnavailable("connection closed") from error

    def forget_closed(self, stream: Stream) -> None:
        """Release a stream that both sides have closed."""
        if stream.is_closed and self._streams.pop(stream.number, None) is not None:
            self._inbound -= self._is_remote_id(stream.number)

    def _is_remote_id(self, number: int) -> bool:
        return number % 2 == (0 if self.is_initiator else 1)

    # wire

    async def write_frame(
        self, kind: int, flags: int, number: int, length: int, body: bytes | memoryview = b""
    ) -> None:
        """Write one frame, and close the connection if the write times out.

        Raises:
            MuxedStreamReset: the connection ended.
        """
        if self.event_closed.is_set():
            raise MuxedStreamReset("connection closed")
        frame = HEADER.pack(0, kind, flags, number, length) + body
        async with self._writing:
            completed = False
            try:
                await with_lazy_timeout(self.secured_conn.write(frame), WRITE_TIMEOUT_S)
                completed = True
            except trio.TooSlowError:
                raise MuxedStreamReset("the peer does not read") from None
            finally:
                if not completed:  # half a frame may be on the wire: nothing can follow it
                    self._scope.cancel()

    async def _fill_buffer(self, size: int) -> None:
        """Read until the buffer holds `size` bytes."""
        while len(self._buffer) < size:
            chunk = await self.secured_conn.read()
            if not chunk:
                raise EOFError("connection ended")
            self._buffer += chunk

    def _consume(self, size: int) -> bytes:
        data = bytes(self._buffer[:size])
        del self._buffer[:size]
        return data

    async def _read(self) -> None:
        for count in itertools.count(1):
            await self._fill_buffer(HEADER.size)
            version, kind, flags, number, length = HEADER.unpack(self._consume(HEADER.size))
            self._last_received = trio.current_time()
            if not self._frames.take(self._last_received, self._cost()):
                raise ProtocolViolation(Reason.RATE_LIMITED, "too many frames")
            if count % FRAMES_PER_YIELD == 0:
                await trio.lowlevel.checkpoint()
            if version != 0:
                raise ProtocolViolation(Reason.MALFORMED, "unknown version")
            if kind == DATA:
                if length > WINDOW_BYTES:
                    raise ProtocolViolation(Reason.OVERSIZE, "receive window exceeded")
                if len(self._buffer) < length:
                    with trio.fail_after(BODY_TIMEOUT_S):
                        await self._fill_buffer(length)
                await self._on_stream(flags, number, self._consume(length), 0)
            elif kind == WINDOW:
                await self._on_stream(flags, number, b"", length)
            elif kind == PING:
                if not self._pings.take(self._last_received):
                    raise ProtocolViolation(Reason.RATE_LIMITED, "too many pings")
                if flags & SYN:
                    await self.write_frame(PING, ACK, 0, length)
            elif kind == GO_AWAY:
                return
            else:
                raise ProtocolViolation(Reason.MALFORMED, "unknown frame type")

    async def _on_stream(self, flags: int, number: int, body: bytes, send_window: int) -> None:
        stream = self._streams.get(number)
        if flags & SYN:
            if stream is not None or not self._is_remote_id(number):
                raise ProtocolViolation(Reason.MALFORMED, "stream number in use")
            stream = await self._opened(number)
        if stream is None:
            return  # late frames of a stream that was reset
        if body:
            stream.on_data(body)
        stream.send_window += send_window
        if stream.send_window > 2**32:
            raise ProtocolViolation(Reason.MALFORMED, "send window overflow")
        stream.got_fin |= bool(flags & FIN)
        stream.was_reset |= bool(flags & RST)
        if send_window or flags & (FIN | RST):
            stream.wake()
            self.forget_closed(stream)

    async def _opened(self, number: int) -> Stream | None:
        if not self._stream_opens.take(trio.current_time(), self._cost()):
            raise ProtocolViolation(Reason.RATE_LIMITED, "too many streams")
        if self._inbound >= int(STREAMS_INBOUND / self._cost()):
            await self.write_frame(WINDOW, RST, number, 0)
            return None
        stream = self._streams[number] = Stream(number, self)
        self._inbound += 1
        await self.write_frame(WINDOW, ACK, number, 0)
        try:
            self._accepted.send_nowait(stream)
        except trio.WouldBlock:
            await stream.reset()
            return None
        return stream
