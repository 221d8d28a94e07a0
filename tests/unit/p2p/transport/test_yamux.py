"""Our yamux on virtual time, byte by byte: every bound it keeps ends the connection or the stream.

The other end is a list of bytes; nothing of libp2p runs.
"""

import gc
import weakref
from typing import Any

import pytest
import trio
import trio.testing
from libp2p.peer.id import ID
from libp2p.stream_muxer.exceptions import MuxedStreamReset
from structlog.testing import capture_logs
from trio.testing import MockClock

from keeper.common.errors import StoreError
from keeper.common.metrics import Metrics
from keeper.common.reasons import Reason
from keeper.common.timing.background import background_tasks
from p2p.gater import Gate
from p2p.port import Limits, StreamProtocol
from p2p.transport.hardening import isolate_exceptions
from p2p.transport.request_response import RequestServer, send_request
from p2p.transport.yamux import (
    ACK,
    BODY_TIMEOUT_S,
    DATA,
    FRAMES_BURST,
    HEADER,
    IDLE_S,
    PING,
    PINGS_BURST,
    RST,
    STREAMS_BURST,
    STREAMS_INBOUND,
    SYN,
    WINDOW,
    WINDOW_BYTES,
    WRITE_TIMEOUT_S,
    Muxer,
)
from tests.support.peers.port_contract import id_of

PEER = id_of(3)


class Wire:
    """A secured connection whose other end is this test."""

    is_initiator = False

    def __init__(self) -> None:
        self.said: list[tuple[int, int, int, int]] = []
        self.stuck = False
        self._to, self._from = trio.open_memory_channel[bytes](1000)

    def send(self, kind: int, flags: int, number: int, length: int, body: bytes = b"") -> None:
        self._to.send_nowait(HEADER.pack(0, kind, flags, number, length) + body)

    async def read(self, n: int | None = None) -> bytes:
        return await self._from.receive()

    async def write(self, data: bytes) -> None:
        if self.stuck:
            await trio.sleep_forever()
        self.said.append(HEADER.unpack(data[: HEADER.size])[1:])

    async def close(self) -> None:
        self._to.close()


class End:
    """A running muxer and the faults that it reported."""

    def __init__(self, nursery: trio.Nursery, cost: float = 1.0) -> None:
        self.wire, self.faults = Wire(), list[Reason]()
        self.muxer = Muxer(
            self.wire,  # type: ignore[arg-type]  # as much of a connection as it uses
            ID(PEER),
            lambda _peer, reason: self.faults.append(reason),
            lambda: cost,
        )
        nursery.start_soon(self.muxer.start)

    async def ended(self) -> float:
        """Return after how many seconds the connection ended."""
        began = trio.current_time()
        await self.muxer.event_closed.wait()
        return trio.current_time() - began


@pytest.fixture
async def end(autojump_clock: MockClock) -> Any:
    async with background_tasks() as nursery:
        yield End(nursery)


async def settled() -> None:
    """Let the muxer handle all it was sent."""
    await trio.testing.wait_all_tasks_blocked()


async def test_a_frame_that_never_ends_ends_the_connection(
    end: End, autojump_clock: MockClock
) -> None:
    end.wire.send(WINDOW, SYN, 1, 0)
    end.wire.send(DATA, 0, 1, 1000, b"half of it")
    assert await end.ended() == pytest.approx(BODY_TIMEOUT_S)


@pytest.mark.slow
async def test_a_request_releases_its_stream_even_if_the_peer_never_closes_it(end: End) -> None:
    streams = weakref.WeakSet[Any]()
    for number in range(2, 42, 2):
        end.wire.send(WINDOW, ACK, number, 0)
        end.wire.send(DATA, 0, number, 7, b"\0" + (2).to_bytes(4, "big") + b"ok")
        stream = await end.muxer.open_stream()
        streams.add(stream)
        assert await send_request(stream, PEER, b"question", 1000) == b"ok"  # type: ignore[arg-type]  # enough of a stream
        end.wire.send(DATA, 0, number, 1000, bytes(1000))
        await settled()
    del stream
    gc.collect()
    assert not streams


async def test_a_peer_that_does_not_read_is_disconnected(
    end: End, autojump_clock: MockClock
) -> None:
    end.wire.send(WINDOW, SYN, 1, 0)
    stream = await end.muxer.accept_stream()
    end.wire.stuck = True
    began = trio.current_time()
    with pytest.raises(MuxedStreamReset):
        await stream.write(b"answer")
    assert trio.current_time() - began == pytest.approx(WRITE_TIMEOUT_S)
    await end.ended()


async def test_a_silent_peer_is_pinged_and_then_disconnected(
    end: End, autojump_clock: MockClock
) -> None:
    assert await end.ended() == pytest.approx(4 * IDLE_S)
    assert (PING, SYN, 0, 0) in end.wire.said
    assert end.faults == []


@pytest.mark.parametrize(
    ("frame", "burst"),
    [((PING, SYN, 0, 7), PINGS_BURST), ((WINDOW, 0, 999, 0), FRAMES_BURST)],
    ids=["pings", "frames of no stream"],
)
async def test_a_flood_of_frames_ends_the_connection(
    end: End, autojump_clock: MockClock, frame: tuple[int, int, int, int], burst: float
) -> None:
    for number in range(int(burst)):
        end.wire.send(*frame)
        if number % 500 == 0:
            await settled()
    await settled()
    assert not end.muxer.is_closed, "the burst is allowed"
    end.wire.send(*frame)
    assert await end.ended() == 0
    assert end.faults == [Reason.RATE_LIMITED]


async def test_streams_are_bounded_at_once_and_in_rate(end: End, autojump_clock: MockClock) -> None:
    for number in range(1, 2 * int(STREAMS_BURST), 2):
        end.wire.send(WINDOW, SYN, number, 0)
    await settled()
    opened = [frame[2] for frame in end.wire.said if frame[:2] == (WINDOW, ACK)]
    refused = [frame[2] for frame in end.wire.said if frame[:2] == (WINDOW, RST)]
    assert (len(opened), len(refused)) == (STREAMS_INBOUND, STREAMS_BURST - STREAMS_INBOUND)
    end.wire.send(WINDOW, SYN, 999, 0)
    await end.ended()
    assert end.faults == [Reason.RATE_LIMITED]


async def test_a_follower_opens_fewer_streams(autojump_clock: MockClock) -> None:
    async with trio.open_nursery() as nursery:
        end = End(nursery, cost=4.0)
        for number in range(1, int(STREAMS_BURST) // 2, 2):
            end.wire.send(WINDOW, SYN, number, 0)
        await settled()
        assert not end.muxer.is_closed
        end.wire.send(WINDOW, SYN, 999, 0)
        await end.ended()
        assert end.faults == [Reason.RATE_LIMITED]


async def test_a_closed_stream_frees_its_slot(end: End, autojump_clock: MockClock) -> None:
    for number in range(1, 2 * STREAMS_INBOUND + 9, 2):
        end.wire.send(WINDOW, SYN, number, 0)
        await end.muxer.accept_stream()
        end.wire.send(WINDOW, RST, number, 0)
    await settled()
    for more in range(STREAMS_INBOUND):  # every slot is free
        end.wire.send(WINDOW, SYN, number + 2 + 2 * more, 0)
        await end.muxer.accept_stream()
    assert not [frame for frame in end.wire.said if frame[:2] == (WINDOW, RST)]


async def test_data_beyond_the_window_ends_the_connection(
    end: End, autojump_clock: MockClock
) -> None:
    end.wire.send(WINDOW, SYN, 1, 0)
    end.wire.send(DATA, 0, 1, WINDOW_BYTES, bytes(WINDOW_BYTES))
    await settled()
    assert not end.muxer.is_closed
    end.wire.send(DATA, 0, 1, 1, b"x")
    await end.ended()
    assert end.faults == [Reason.OVERSIZE]


@pytest.mark.parametrize(
    ("frame", "reason"),
    [
        ((DATA, 0, 1, WINDOW_BYTES + 1), Reason.OVERSIZE),
        ((9, 0, 0, 0), Reason.MALFORMED),
        ((WINDOW, SYN, 2, 0), Reason.MALFORMED),
    ],
    ids=["length", "type", "a number of ours"],
)
async def test_protocol_violations_are_reported(
    end: End, autojump_clock: MockClock, frame: tuple[int, int, int, int], reason: Reason
) -> None:
    end.wire.send(*frame)
    await end.ended()
    assert end.faults == [reason]


class PartialRequest:
    """A stream that carries half a request and then stalls."""

    def __init__(self) -> None:
        self.said = [b"\0\0\0\x09half"]
        self.was_reset = False
        self.muxed_conn = self
        self.peer_id = ID(PEER)

    async def read(self, n: int) -> bytes:
        if self.said:
            return self.said.pop()
        await trio.sleep_forever()
        raise AssertionError

    async def write(self, data: bytes) -> None: ...

    async def close(self) -> None: ...

    async def reset(self) -> None:
        self.was_reset = True


async def test_an_incomplete_request_times_out(autojump_clock: MockClock) -> None:
    limits = Limits()
    gate = Gate(id_of(0), limits, Metrics(), lambda: 0.0, lambda _p, _r: None)
    answerer, faults = RequestServer(gate), list[Reason]()
    answerer.serve(StreamProtocol.SYNC, lambda _peer, frame: frame)

    async def handle(stream: Any) -> None:
        await answerer.handle(StreamProtocol.SYNC, stream)

    for _ in range(limits.requests_at_once + 1):  # each request frees its handler
        question = PartialRequest()
        began = trio.current_time()
        await isolate_exceptions(handle, lambda _peer, reason: faults.append(reason))(question)  # type: ignore[arg-type]
        assert trio.current_time() - began == pytest.approx(limits.request_read_s)
        assert question.was_reset
    assert faults == [], "a slow network is nobody's fault"


async def test_followers_together_hold_few_handlers(autojump_clock: MockClock, nursery) -> None:
    limits = Limits()
    gate = Gate(id_of(0), limits, Metrics(), lambda: 0.0, lambda _p, _r: None)
    gate.set_roles(frozenset({id_of(1)}), frozenset())
    answerer = RequestServer(gate)
    answers: list[int] = []

    async def never(_peer: bytes, _frame: bytes) -> bytes:
        answers.append(len(answers))
        await trio.sleep_forever()
        raise AssertionError

    answerer.serve(StreamProtocol.SYNC, never)

    async def ask(peer: bytes) -> None:
        question = PartialRequest()
        question.said, question.peer_id = [b"\0\0\0\x01?"], ID(peer)
        await answerer.handle(StreamProtocol.SYNC, question)  # type: ignore[arg-type]

    for follower in range(10, 42):
        for _ in range(limits.requests_at_once):
            nursery.start_soon(ask, id_of(follower))
    await settled()
    assert len(answers) == limits.follower_requests_at_once
    nursery.start_soon(ask, id_of(1))
    await settled()
    assert len(answers) == limits.follower_requests_at_once + 1, "a keeper is answered"


@pytest.mark.slow
@pytest.mark.parametrize("crowd", [4, 24])
async def test_followers_that_take_every_place_do_not_keep_another_out(
    autojump_clock: MockClock, crowd: int
) -> None:
    limits = Limits()
    gate = Gate(id_of(0), limits, Metrics(), trio.current_time, lambda _p, _r: None)
    answerer, turn, served = RequestServer(gate), trio.Lock(), list[bytes]()

    async def in_turn(peer: bytes, _frame: bytes) -> bytes:
        async with turn:
            await trio.sleep(0.1)
        served.append(peer)
        return b""

    async def ask(follower: int) -> None:
        question = PartialRequest()
        question.said, question.peer_id = [b"\0\0\0\x01?"], ID(id_of(follower))
        await answerer.handle(StreamProtocol.TABLE, question)  # type: ignore[arg-type]

    async def keep_asking(follower: int) -> None:
        while True:
            nursery.start_soon(ask, follower)
            await trio.sleep(0.21)

    answerer.serve(StreamProtocol.TABLE, in_turn)
    async with background_tasks() as nursery:
        for follower in range(10, 10 + crowd):
            nursery.start_soon(keep_asking, follower)
            await trio.sleep(0.21 / crowd)
        for _ in range(10):
            await trio.sleep(3.07)
            await ask(9)
    assert served.count(id_of(9)) == 10


@pytest.mark.parametrize(
    ("error", "charged"), [(StoreError("damaged"), []), (KeyError(), [Reason.MALFORMED])]
)
async def test_a_failed_handler_is_logged_and_a_local_error_costs_the_peer_nothing(error, charged):
    async def fail(_stream):
        raise error

    stream, faults = PartialRequest(), []
    with capture_logs() as logs:
        await isolate_exceptions(fail, lambda _peer, reason: faults.append(reason))(stream)
    assert stream.was_reset
    assert faults == charged
    assert [line["error"] for line in logs] == [repr(error)]
