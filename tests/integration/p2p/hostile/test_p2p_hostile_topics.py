"""Unknown topics, forged senders, replays and other configurations count against their peer."""

import itertools

import pytest
import trio
from libp2p.pubsub.pb import rpc_pb2

from keeper.common.hashing import keccak
from keeper.common.reasons import Reason
from p2p.consensus.signing import EcdsaSigner, sign_observation
from p2p.port import Role, StreamProtocol, Topic
from p2p.types import Committee, Need
from p2p.wire import encode
from tests.support.peers.attacker import MESHSUB, Attacker, gossip, message, rpc
from tests.support.peers.port_contract import id_of
from tests.support.peers.testbed import AttackTarget
from tests.support.peers.victim import HONEST, committee

pytestmark = pytest.mark.libp2p
_number = itertools.count(1)


async def subscribe(attacker: Attacker) -> None:
    stream = await attacker.stream(MESHSUB)
    for batch in range(10):
        options = [
            rpc_pb2.RPC.SubOpts(subscribe=True, topicid=f"topic {batch} {number}")
            for number in range(1000)
        ]
        await stream.write(rpc(rpc_pb2.RPC(subscriptions=options)))
        await trio.sleep(0.02)


def test_thousands_of_subscriptions(arena: AttackTarget) -> None:
    outcome = arena.attack(subscribe, Role.BONDED, until=Reason.OVERSIZE)
    outcome.check_unharmed()
    outcome.check_cut_off(Reason.OVERSIZE)


async def publish(attacker: Attacker) -> None:
    stream = await attacker.stream(MESHSUB)
    for number in range(1, 1000):
        await stream.write(gossip(attacker.seed, f"topic {number}", b"x", number))
        await trio.sleep(0.001)


def test_thousands_of_topics(arena: AttackTarget) -> None:
    outcome = arena.attack(publish, Role.BONDED, until=Reason.MALFORMED)
    outcome.check_unharmed()
    outcome.check_cut_off(Reason.MALFORMED)


async def forge(attacker: Attacker) -> None:
    stream = await attacker.stream(MESHSUB)
    for _ in range(3):
        frame = gossip(attacker.seed, Topic.BIDS, b"lie", next(_number), origin=id_of(HONEST))
        await stream.write(frame)
        await trio.sleep(0.02)


def test_a_forged_sender_penalises_the_signing_peer(arena: AttackTarget) -> None:
    outcome = arena.attack(forge, Role.BONDED, until=Reason.BAD_SIGNATURE)
    outcome.check_unharmed()
    outcome.check_cut_off(Reason.BAD_SIGNATURE)
    honest = outcome.after["peers"][id_of(HONEST).hex()]
    assert honest["drops"] == {}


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


async def wrong_config(attacker: Attacker) -> None:
    honest_committee = committee()
    other = Committee(
        honest_committee.network,
        honest_committee.epoch,
        honest_committee.members,
        keccak(b"other parameters"),
    )
    stream = await attacker.stream(StreamProtocol.CONSENSUS)
    for tick in range(40):
        seen = sign_observation(
            other, EcdsaSigner(attacker.seed), tick, (bytes(32), bytes(32), bytes(32)), b""
        )
        frame = message(b"\x01" + encode(seen))
        await stream.write(frame)
        await trio.sleep(0.005)


def test_a_member_with_another_configuration_is_disconnected(arena: AttackTarget) -> None:
    outcome = arena.attack_as_member(wrong_config, until=Reason.WRONG_CONFIG)
    outcome.check_unharmed()
    outcome.check_cut_off(Reason.WRONG_CONFIG)
