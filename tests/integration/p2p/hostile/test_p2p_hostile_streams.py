"""Floods of streams, and malformed, oversized, truncated or slow ones, harm no honest traffic."""

import random
import struct
from contextlib import suppress

import pytest
import trio

from keeper.common.reasons import Reason
from p2p.port import Role, StreamProtocol
from p2p.transport.hardening import NETWORK_FAULTS
from tests.support.peers.attacker import MESHSUB, Attacker, message, prefixed
from tests.support.peers.testbed import AttackTarget

pytestmark = pytest.mark.libp2p
WINDOW, PING, SYN, NO_FLAG = 1, 2, 1, 0
NOISE = random.Random(5).randbytes(200)
HUGE = 50 * 1024 * 1024


async def raw_flood(attacker: Attacker, kind: int, flag: int) -> None:
    connection = await attacker.connect()
    raw = connection.muxed_conn.secured_conn
    for batch in range(200):
        numbers = range(1001 + 400 * batch, 1401 + 400 * batch, 2)
        await raw.write(
            b"".join(
                struct.pack(">BBHII", 0, kind, flag, number if kind == WINDOW else 0, 0)
                for number in numbers
            )
        )
        await trio.sleep(0.001)


@pytest.mark.parametrize(
    ("kind", "flag"),
    [(WINDOW, SYN), (PING, SYN), (WINDOW, NO_FLAG)],
    ids=["streams", "pings", "frames of no stream"],
)
def test_flood_of_frames(arena: AttackTarget, kind: int, flag: int) -> None:
    outcome = arena.attack(
        lambda a: raw_flood(a, kind, flag), Role.BONDED, until=Reason.RATE_LIMITED
    )
    outcome.check_unharmed()
    outcome.check_cut_off(Reason.RATE_LIMITED)


async def many_streams(attacker: Attacker) -> None:
    async def one() -> None:
        with suppress(*NETWORK_FAULTS, trio.TooSlowError):
            await attacker.stream(StreamProtocol.CONSENSUS)

    await attacker.connect()
    async with trio.open_nursery() as nursery:
        for _ in range(200):
            nursery.start_soon(one)


def test_flood_of_negotiated_streams(arena: AttackTarget) -> None:
    outcome = arena.attack(many_streams, Role.BONDED, until=Reason.RATE_LIMITED)
    outcome.check_unharmed()
    assert outcome.drops.get(Reason.RATE_LIMITED.value), outcome.drops


async def beyond_the_window(attacker: Attacker) -> None:
    stream = await attacker.stream(StreamProtocol.SYNC)
    muxed = stream.muxed_stream
    muxed.send_window = 1 << 30  # as if we had been given room
    await stream.write(b"\0\0")
    await stream.write(bytes(4 * 1024 * 1024))


def test_data_beyond_the_window(arena: AttackTarget) -> None:
    outcome = arena.attack(beyond_the_window, Role.BONDED, until=Reason.OVERSIZE)
    outcome.check_unharmed()
    assert outcome.drops.get(Reason.OVERSIZE.value), outcome.drops


async def keep_sending(attacker: Attacker, protocol: str, junk: bytes) -> None:
    # A muted peer's new requests are refused without being decoded, so three are opened at once.
    at_once = 3 if protocol == StreamProtocol.PEERS else 1
    with trio.move_on_after(5):  # one attempt that gets no answer must not end the attack
        for stream in [await attacker.stream(protocol) for _ in range(at_once)]:
            await stream.write(junk)
    await trio.sleep(0.05)


@pytest.mark.parametrize(
    ("protocol", "junk"),
    [
        (MESHSUB, prefixed(NOISE)),
        (StreamProtocol.CONSENSUS, b"\0\0\0\x05\x63junk"),
        (StreamProtocol.CONSENSUS, message(b"\x01" + NOISE)),
        (StreamProtocol.CONSENSUS, message(NOISE)),
        (StreamProtocol.PEERS, len(NOISE).to_bytes(4, "big") + NOISE),
    ],
    ids=["gossip", "frame kind", "not msgpack", "unknown channel", "addresses"],
)
def test_a_peer_that_sends_malformed_data_is_disconnected(
    arena: AttackTarget, protocol: str, junk: bytes
) -> None:
    outcome = arena.attack(
        lambda a: keep_sending(a, protocol, junk), Role.COMMITTEE, until=Reason.MALFORMED
    )
    outcome.check_unharmed()
    outcome.check_cut_off(Reason.MALFORMED)


async def announce(attacker: Attacker, protocol: str, start: bytes) -> None:
    stream = await attacker.stream(protocol)
    await stream.write(start + bytes(1000))
    await trio.sleep(0.05)


@pytest.mark.parametrize(
    ("protocol", "start"),
    [
        (StreamProtocol.CONSENSUS, HUGE.to_bytes(4, "big")),
        (StreamProtocol.PEERS, HUGE.to_bytes(4, "big")),
        (MESHSUB, b"\x80\x80\x80\x19"),
        (MESHSUB, b"\xff" * 11),
    ],
    ids=["consensus", "request", "gossip", "varint without end"],
)
def test_a_peer_that_sends_oversized_frames_is_disconnected(
    arena: AttackTarget, protocol: str, start: bytes
) -> None:
    outcome = arena.attack(
        lambda a: announce(a, protocol, start),
        Role.COMMITTEE,
        until=Reason.MALFORMED if start[:1] == b"\xff" else Reason.OVERSIZE,
    )
    outcome.check_unharmed()
    outcome.check_cut_off(Reason.MALFORMED if start[:1] == b"\xff" else Reason.OVERSIZE)


# Truncated frames do not harm honest traffic.
#
# They carry no penalty, because the network can cause them.


async def stop_inside(attacker: Attacker, protocol: str, start: bytes) -> None:
    for _ in range(10):
        stream = await attacker.stream(protocol)
        await stream.write(start)
        await stream.close()
        await trio.sleep(0.02)


@pytest.mark.parametrize(
    ("protocol", "start"),
    [
        (StreamProtocol.CONSENSUS, b"\0\0\x10\0half of it"),
        (StreamProtocol.CONSENSUS, b"\0\0"),
        (StreamProtocol.PEERS, b"\0\0\x10\0half of it"),
        (MESHSUB, b"\x80\x20half of it"),
    ],
    ids=["consensus body", "consensus length", "request", "gossip"],
)
def test_truncated_frames_do_not_harm_honest_traffic(
    arena: AttackTarget, protocol: str, start: bytes
) -> None:
    outcome = arena.attack(lambda a: stop_inside(a, protocol, start), Role.BONDED)
    outcome.check_unharmed()


async def drip(attacker: Attacker) -> None:
    streams = [
        await attacker.stream(protocol)
        for protocol in (StreamProtocol.CONSENSUS, StreamProtocol.PEERS, MESHSUB)
    ]
    for _ in range(100):
        for stream in streams:
            await stream.write(b"\0")
        await trio.sleep(0.1)


def test_a_slow_writer_does_not_harm_honest_traffic(arena: AttackTarget) -> None:
    outcome = arena.attack(drip, Role.BONDED)
    outcome.check_unharmed()


async def hold_requests(attacker: Attacker) -> None:
    """Open request streams and finish none."""
    for _ in range(8):
        stream = await attacker.stream(StreamProtocol.SYNC)
        await stream.write(b"\0\0")
    await trio.sleep_forever()


def test_requests_that_never_end(arena: AttackTarget) -> None:
    outcome = arena.attack(hold_requests, Role.FOLLOWER)
    outcome.check_unharmed()
