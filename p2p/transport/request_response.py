"""The request-response protocols: each stream carries one request and one response.

    client ── 4 bytes length ‖ request ──►  rate, size, ≤ 4 at once per peer ─► handler
           ◄── 1 byte status ‖ 4 bytes length ‖ response ──

Status 0 is a response and 1 is a refusal (no handler, too many requests, rate limit). Both sides
enforce a size limit. The server also has a read timeout, so a slow client holds a slot for at most
five seconds.
"""

import inspect
import math
from collections import Counter
from collections.abc import Awaitable
from weakref import WeakValueDictionary

import trio
from libp2p.abc import INetStream
from libp2p.protocol_muxer.multiselect_client import MULTISELECT_PROTOCOL_ID
from libp2p.utils import encode_delim

from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.common.slots import FairSlots
from p2p.gater import Gate
from p2p.identity import peer_id_text
from p2p.port import Handler, Role, StreamProtocol
from p2p.transport.hardening import NETWORK_FAULTS, reset

RESPONSE, REFUSAL = b"\x00", b"\x01"


async def read_exactly(stream: INetStream, buffer: bytearray, size: int) -> bytes:
    """Return the next `size` bytes; what was read beyond them stays in `buffer`.

    Raises:
        EOFError: the stream ended first.
    """
    while len(buffer) < size:
        chunk = await stream.read(65536)
        if not chunk:
            raise EOFError("the stream ended inside a message")
        buffer += chunk
    data = bytes(buffer[:size])
    del buffer[:size]
    return data


async def read_sized(stream: INetStream, buffer: bytearray, limit: int, culprit: bytes) -> bytes:
    """Return one length-prefixed message.

    Raises:
        RemoteFault: it is larger than `limit`.
        EOFError: the stream ended first.
    """
    size = int.from_bytes(await read_exactly(stream, buffer, 4), "big")
    if size > limit:
        raise RemoteFault(peer_id_text(culprit), Reason.OVERSIZE, f"{size} bytes")
    return await read_exactly(stream, buffer, size)


def protocol_proposal(protocol: StreamProtocol) -> bytes:
    """Return the messages of multistream-select that propose a protocol, and that accept it."""
    return encode_delim(MULTISELECT_PROTOCOL_ID.encode()) + encode_delim(protocol.encode())


async def send_request(
    stream: INetStream, peer: bytes, frame: bytes, limit: int, proposal: bytes = b""
) -> bytes:
    """Send a request on a new stream and return the response.

    A stream without a protocol needs a `proposal`. Sending it with the request saves the two round
    trips of a negotiation.

    Raises:
        RemoteFault: refused, too large, or the peer went away.
    """
    buffer = bytearray()
    try:
        await stream.write(proposal + len(frame).to_bytes(4, "big") + frame)
        if await read_exactly(stream, buffer, len(proposal)) != proposal:
            raise RemoteFault(peer_id_text(peer), Reason.REFUSED, "unsupported protocol")
        status = await read_exactly(stream, buffer, 1)
        answer = await read_sized(stream, buffer, limit, peer)
    except (EOFError, *NETWORK_FAULTS) as error:
        raise RemoteFault(peer_id_text(peer), Reason.UNREACHABLE, repr(error)) from error
    finally:  # not `close`: a peer that never closes its side would make us leak streams
        await reset(stream)
    if status != RESPONSE:
        raise RemoteFault(peer_id_text(peer), Reason.REFUSED, answer.decode("ascii", "replace"))
    return answer


class RequestServer:
    """The server for all request protocols.

    Invariants: at most `requests_at_once` handlers run for one peer. All followers (peers
    without a bond) together have at most `follower_requests_at_once` places at each handler that
    waits, and as many large responses, because each may hold an unread 1 MiB.
    """

    def __init__(self, gate: Gate) -> None:
        # The gate knows each peer's role, and holds the size, rate and concurrency limits.
        self._gate = gate
        self._handlers: dict[StreamProtocol, Handler] = {}
        self._running: Counter[bytes] = Counter()
        self._places: dict[StreamProtocol, trio.Semaphore] = {}
        self._queuing: WeakValueDictionary[tuple[StreamProtocol, bytes], trio.Lock] = (
            WeakValueDictionary()
        )
        self._follower_slots = FairSlots[bytes](gate.limits.follower_requests_at_once)

    def serve(self, protocol: StreamProtocol, handler: Handler) -> None:
        """Set the handler of a protocol."""
        self._handlers[protocol] = handler
        places = trio.Semaphore(self._gate.limits.follower_requests_at_once)
        self._places.setdefault(protocol, places)

    async def handle(self, protocol: StreamProtocol, stream: INetStream) -> None:
        """Serve one request.

        Raises:
            RemoteFault: the request violated the protocol.
        """
        peer = stream.muxed_conn.peer_id.to_bytes()
        limits = self._gate.limits
        handler = self._handlers.get(protocol)
        if handler is None or self._running[peer] >= limits.requests_at_once:
            await self._reply(stream, REFUSAL, b"busy")
            return
        admitted = self._gate.admit_request(peer)
        # A member's refused requests cost no points. Those of a muted member are therefore still
        # read, or it could send oversized ones without a ban until its score had decayed.
        muted_member = self._gate.role(peer) is Role.COMMITTEE and self._gate.is_muted(peer)
        if not admitted and not muted_member:
            await self._reply(stream, REFUSAL, b"rate")
            return
        self._running[peer] += 1
        try:
            with trio.fail_after(limits.request_read_s):
                request = await read_sized(stream, bytearray(), limits.request_bytes, peer)
            if not admitted:
                await self._reply(stream, REFUSAL, b"rate")
                return
            answer = await self._result(protocol, peer, handler(peer, request))
            if answer is None or len(answer) > limits.response_bytes:
                await self._reply(stream, REFUSAL, b"busy" if answer is None else b"large")
            else:
                await self._respond(peer, stream, answer)
        finally:
            self._running[peer] -= 1
            if not self._running[peer]:
                del self._running[peer]

    async def _result(
        self, protocol: StreamProtocol, peer: bytes, result: bytes | Awaitable[bytes]
    ) -> bytes | None:
        """Return a handler's result, or None if a follower got no place at it in time."""
        if not inspect.isawaitable(result):
            return result
        if self._gate.role(peer) is not Role.FOLLOWER:
            return await result
        places, has_place = self._places[protocol], False
        try:
            with trio.move_on_after(self._gate.limits.request_read_s):
                # One request of each follower is in the queue, so that followers take turns.
                async with self._queuing.setdefault((protocol, peer), trio.Lock()):
                    await places.acquire()
                    has_place = True
            return await result if has_place else None
        finally:
            if has_place:
                places.release()
            elif inspect.iscoroutine(result):
                result.close()

    async def _respond(self, peer: bytes, stream: INetStream, answer: bytes) -> None:
        """Send a response. A follower's large one needs a slot, which a slow reader can lose."""
        if (
            len(answer) <= self._gate.limits.request_bytes
            or self._gate.role(peer) is not Role.FOLLOWER
        ):
            await self._reply(stream, RESPONSE, answer)
            return
        with self._follower_slots.enter(peer, math.inf) as slot:
            try:
                await self._reply(stream, RESPONSE, answer)
            finally:
                self._follower_slots.leave(slot)
        if slot.cancelled_caught:
            await reset(stream)

    async def _reply(self, stream: INetStream, status: bytes, body: bytes) -> None:
        with trio.fail_after(self._gate.limits.request_read_s):
            await stream.write(status + len(body).to_bytes(4, "big") + body)
            await stream.close()
