"""A peer that writes one byte at a time blocks only its own stream."""

import pytest
import trio

from p2p.port import Role, StreamProtocol
from tests.support.peers.attacker import MESHSUB, Attacker
from tests.support.peers.testbed import AttackTarget

pytestmark = pytest.mark.libp2p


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
