"""Idle, half-open and repeated connections give way to honest peers."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress

import pytest
import trio

from keeper.common.reasons import Reason
from p2p.port import Role, StreamProtocol
from p2p.transport.hardening import HANDSHAKES_BURST, MAX_CONCURRENT_HANDSHAKES, NETWORK_FAULTS
from tests.support.peers.attacker import Attacker
from tests.support.peers.testbed import AttackTarget

pytestmark = pytest.mark.libp2p
STAGES = (
    b"",
    b"\x13/multistream",
    b"\x13/multistream/1.0.0\n\x07/noise\n",
    b"\x13/multistream/1.0.0\n\x07/noise\n\x00\x20" + bytes(32),
)


@asynccontextmanager
async def sockets(
    attacker: Attacker, count: int, said: bytes, source: str = "127.0.0.1"
) -> AsyncIterator[None]:
    """Open so many connections for the length of the block; the node may have closed some."""
    port = int(attacker.address.rsplit("/", 1)[1])
    opened: list[trio.SocketStream] = []
    try:
        for _ in range(count):
            opened.append(await trio.open_tcp_stream("127.0.0.1", port, local_address=source))
            with suppress(trio.BrokenResourceError):
                await opened[-1].send_all(said)
            await trio.sleep(0.001)
        yield
    finally:
        for stream in opened:
            stream.socket.close()


def test_idle_sockets(arena: AttackTarget) -> None:
    """Every half-open place is taken, and a real handshake still gets through."""
    connected = []

    async def attack(attacker: Attacker) -> None:
        async with sockets(attacker, MAX_CONCURRENT_HANDSHAKES + 5, b"", "127.0.0.2"):
            connected.append(await attacker.connect())
            await trio.sleep_forever()

    outcome = arena.attack(attack, Role.BONDED, until=lambda: bool(connected))
    outcome.check_unharmed()
    assert connected


def test_flood_of_connections(arena: AttackTarget) -> None:
    async def attack(attacker: Attacker) -> None:
        count = int(HANDSHAKES_BURST) * 2
        async with sockets(attacker, count, b"\x13/multistream/1.0.0\n"):
            pass

    before = arena.denied(Reason.RATE_LIMITED)
    outcome = arena.attack(
        attack, Role.FOLLOWER, until=lambda: arena.denied(Reason.RATE_LIMITED) > before
    )
    outcome.check_unharmed()
    assert outcome.denied(Reason.RATE_LIMITED) > 0


async def come_and_go(attacker: Attacker) -> None:
    async def once() -> None:
        with suppress(*NETWORK_FAULTS):
            await (await attacker.connect()).close()

    async with trio.open_nursery() as nursery:
        for _ in range(8):
            nursery.start_soon(once)


def test_rapid_reconnect(arena: AttackTarget) -> None:
    outcome = arena.attack(come_and_go, Role.BONDED, seconds=2.5, until=Reason.RECONNECTING)
    outcome.check_unharmed()
    outcome.check_cut_off(Reason.RECONNECTING)


async def offend_and_return(attacker: Attacker) -> None:
    stream = await attacker.stream(StreamProtocol.CONSENSUS)
    await stream.write(b"\xff\xff\xff\xff")
    await trio.sleep(0.05)


def test_a_ban_outlives_the_connection(arena: AttackTarget) -> None:
    before = arena.denied(Reason.REFUSED)
    outcome = arena.attack(
        offend_and_return, Role.BONDED, until=lambda: arena.denied(Reason.REFUSED) > before
    )
    outcome.check_unharmed()
    outcome.check_cut_off(Reason.OVERSIZE)
    assert outcome.drops == {Reason.OVERSIZE.value: 3}, "after the third it never got in again"
    assert outcome.denied(Reason.REFUSED) > 0


async def half_open(attacker: Attacker) -> None:
    port = int(attacker.address.rsplit("/", 1)[1])
    async with AsyncExitStack() as sockets:
        for stage in STAGES * 4:
            socket = await sockets.enter_async_context(
                await trio.open_tcp_stream("127.0.0.1", port)
            )
            await socket.send_all(stage)
        await attacker.connect()  # and one that finishes, and then says nothing
        await trio.sleep_forever()


def test_half_open_connections_do_not_harm_honest_traffic(arena: AttackTarget) -> None:
    outcome = arena.attack(half_open, Role.BONDED)
    outcome.check_unharmed()
