"""A replayed signed message is accepted once, and its copies count as a flood."""

import pytest
import trio

from keeper.common.reasons import Reason
from p2p.port import Role, StreamProtocol, Topic
from p2p.types import Need
from p2p.wire import encode
from tests.support.peers.attacker import MESHSUB, Attacker, gossip, message
from tests.support.peers.testbed import AttackTarget

pytestmark = pytest.mark.libp2p


async def replay(attacker: Attacker, protocol: str, frame: bytes) -> None:
    stream = await attacker.stream(protocol)
    while True:
        await stream.write(frame * 50)
        await trio.sleep(0.005)


def test_replayed_gossip(arena: AttackTarget) -> None:
    async def attack(attacker: Attacker) -> None:
        await replay(attacker, MESHSUB, gossip(attacker.seed, Topic.BIDS, b"again", 1))

    outcome = arena.attack(attack, Role.BONDED, until=Reason.RATE_LIMITED)
    outcome.check_unharmed()
    outcome.check_cut_off(Reason.RATE_LIMITED)


def test_replayed_consensus_of_a_member_is_read_slowly(arena: AttackTarget) -> None:
    frame = message(b"\x01" + encode(Need(1)))
    outcome = arena.attack(lambda a: replay(a, StreamProtocol.CONSENSUS, frame), Role.COMMITTEE)
    outcome.check_alive()
    assert outcome.standing == "good", outcome.drops
