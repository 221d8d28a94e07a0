"""A member that keeps sending another configuration's messages is reported and disconnected."""

import pytest
import trio

from keeper.common.hashing import keccak
from keeper.common.reasons import Reason
from p2p.consensus.signing import EcdsaSigner, sign_observation
from p2p.port import StreamProtocol
from p2p.types import Committee
from p2p.wire import encode
from tests.support.peers.attacker import Attacker, message
from tests.support.peers.testbed import AttackTarget
from tests.support.peers.victim import committee

pytestmark = pytest.mark.libp2p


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
