"""Truncated frames do not harm honest traffic.

They carry no penalty, because the network can cause them.
"""

import pytest
import trio

from p2p.port import Role, StreamProtocol
from tests.support.peers.attacker import MESHSUB, Attacker
from tests.support.peers.testbed import AttackTarget

pytestmark = pytest.mark.libp2p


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
