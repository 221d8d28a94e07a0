"""A peer that asks and never reads: answers stop at one window, and the slots come back."""

import pytest
import trio

from p2p.port import Role, StreamProtocol
from p2p.transport.links import PING, frame
from tests.support.peers.attacker import Attacker
from tests.support.peers.testbed import AttackTarget

pytestmark = pytest.mark.libp2p


async def ping_and_never_read(attacker: Attacker) -> None:
    """Ask for pongs without end; the TCP connection is not read at all."""
    connection = (await attacker.stream(StreamProtocol.CONSENSUS)).muxed_conn
    stream = await attacker.stream(StreamProtocol.CONSENSUS)
    raw = connection.secured_conn
    blocked = trio.Event()

    async def never(*_: object) -> bytes:
        await blocked.wait()
        return b""

    raw.read = never  # the muxer's loop hangs in here: nothing is read off the socket any more
    pings = frame(PING, bytes(8)) * 4000
    while True:
        with trio.move_on_after(0.5):
            await stream.write(pings)
        await trio.sleep(0.05)


def test_a_slow_reader_does_not_harm_honest_traffic(arena: AttackTarget) -> None:
    outcome = arena.attack(ping_and_never_read, Role.BONDED)
    outcome.check_unharmed()
