"""Malformed data closes its stream on every protocol, and a third offence closes the connection."""

import random

import pytest
import trio

from keeper.common.reasons import Reason
from p2p.port import Role, StreamProtocol
from tests.support.peers.attacker import MESHSUB, Attacker, message, prefixed
from tests.support.peers.testbed import AttackTarget

pytestmark = pytest.mark.libp2p
NOISE = random.Random(5).randbytes(200)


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
