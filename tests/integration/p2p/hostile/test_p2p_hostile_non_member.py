"""Validly signed gossip and consensus messages from a non-member are refused."""

import itertools

import pytest
import trio

from keeper.common.reasons import Reason
from p2p.port import Role, StreamProtocol, Topic
from tests.support.peers.attacker import MESHSUB, Attacker, gossip, message
from tests.support.peers.testbed import AttackTarget

pytestmark = pytest.mark.libp2p
_number = itertools.count(1)


async def publish(attacker: Attacker) -> None:
    stream = await attacker.stream(MESHSUB)
    await stream.write(gossip(attacker.seed, Topic.BIDS, b"seen", next(_number)))
    await trio.sleep(0.02)


async def vote(attacker: Attacker) -> None:
    stream = await attacker.stream(StreamProtocol.CONSENSUS)
    await stream.write(message(b"\x01vote"))
    await trio.sleep(0.05)


@pytest.mark.parametrize(
    ("attack", "role"),
    [(publish, Role.FOLLOWER), (vote, Role.FOLLOWER), (vote, Role.BONDED)],
    ids=["follower publishes", "follower votes", "bonded votes"],
)
def test_messages_of_a_non_member_are_refused(
    arena: AttackTarget, attack: object, role: Role
) -> None:
    assert callable(attack)
    outcome = arena.attack(attack, role, until=Reason.NOT_A_MEMBER)
    outcome.check_unharmed()
    outcome.check_cut_off(Reason.NOT_A_MEMBER)
