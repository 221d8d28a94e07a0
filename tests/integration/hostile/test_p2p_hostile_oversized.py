"""A frame above its protocol's size limit is refused by its length, before it is buffered."""

import pytest
import trio

from keeper.common.reasons import Reason
from p2p.port import Role, StreamProtocol
from tests.support.peers.attacker import MESHSUB, Attacker
from tests.support.peers.testbed import AttackTarget

pytestmark = pytest.mark.libp2p
HUGE = 50 * 1024 * 1024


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
