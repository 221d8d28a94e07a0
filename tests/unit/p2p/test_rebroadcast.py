"""Rebroadcasts wait, and then go only to the members that may need them."""

from collections.abc import Sequence

from keeper.common.hashing import keccak
from p2p.consensus.effects import Broadcast, Effect, Noted, Send
from p2p.rebroadcast import REBROADCAST_DELAY_S, Rebroadcaster
from p2p.types import NO_DIGEST, Certificate, Kind, Proposal, Vote
from p2p.wire import digest_of
from tests.support.consensus.cluster import make_committee

COMMITTEE = make_committee(4)
ME, SIGNATURE = 0, bytes(64)
BLOCK = Proposal(1, 5, 4, NO_DIGEST, 9, b"payload", NO_DIGEST, (), (), 1, SIGNATURE)
DIGEST, OTHER = digest_of(BLOCK), keccak(b"another block")


def vote(kind: Kind, signer: int, digest: bytes = DIGEST) -> Vote:
    return Vote(1, kind, 5, digest, signer, SIGNATURE)


def certificate(kind: Kind) -> Certificate:
    return Certificate(1, kind, 5, DIGEST, 0b111, (SIGNATURE,) * 3)


def echoes() -> Rebroadcaster:
    return Rebroadcaster(COMMITTEE, ME)


def recipients(effects: Sequence[Effect]) -> list[int]:
    return [effect.member for effect in effects if isinstance(effect, Send)]


def test_own_messages_and_other_effects_are_never_delayed() -> None:
    effects = [Broadcast(vote(Kind.NOTARIZE, ME)), Noted(5, "entered"), Broadcast(BLOCK)]
    delayed = echoes().delay(effects[:2], 0.0)
    assert list(delayed) == effects[:2]


def test_a_certificate_reaches_the_others_after_the_delay() -> None:
    rebroadcaster, effect = echoes(), Broadcast(certificate(Kind.FINALIZE))
    assert recipients(rebroadcaster.delay([effect], 1.0)) == []
    assert rebroadcaster.deadline == 1.0 + REBROADCAST_DELAY_S
    assert rebroadcaster.due(1.0) == []
    assert recipients(rebroadcaster.due(1.0 + REBROADCAST_DELAY_S)) == [1, 2, 3]
    assert rebroadcaster.due(9.0) == []


def test_a_certificate_is_not_sent_to_a_member_that_has_it() -> None:
    rebroadcaster = echoes()
    rebroadcaster.on_message(1, vote(Kind.FINALIZE, 1))  # which needs the certificate of N
    rebroadcaster.delay([Broadcast(certificate(Kind.NOTARIZE))], 0.0)
    rebroadcaster.on_message(2, certificate(Kind.NOTARIZE))
    assert recipients(rebroadcaster.due(1.0)) == [3]


def test_nothing_is_rebroadcast_after_all_members_voted() -> None:
    rebroadcaster = echoes()
    for member in range(3):
        rebroadcaster.on_message(member, vote(Kind.FINALIZE, member))
    rebroadcaster.delay(
        [Broadcast(certificate(Kind.FINALIZE)), Send(3, vote(Kind.FINALIZE, 1))], 0.0
    )
    rebroadcaster.on_message(3, vote(Kind.FINALIZE, 3))
    assert rebroadcaster.due(1.0) == []


def test_relayed_votes_do_not_suppress_a_rebroadcast() -> None:
    rebroadcaster = echoes()
    rebroadcaster.delay([Broadcast(certificate(Kind.FINALIZE))], 0.0)
    for member in range(4):
        rebroadcaster.on_message(2, vote(Kind.FINALIZE, member))
    assert recipients(rebroadcaster.due(1.0)) == [1, 2, 3]


def test_a_vote_for_another_block_keeps_the_rebroadcast() -> None:
    rebroadcaster = echoes()
    for member, digest in ((0, DIGEST), (1, DIGEST), (2, DIGEST), (3, OTHER)):
        rebroadcaster.on_message(member, vote(Kind.FINALIZE, member, digest))
    rebroadcaster.delay([Broadcast(certificate(Kind.FINALIZE))], 0.0)
    assert recipients(rebroadcaster.due(1.0)) == [1, 2, 3]


def test_a_block_goes_to_those_that_did_not_vote_for_it() -> None:
    rebroadcaster = echoes()
    rebroadcaster.on_message(1, BLOCK)
    rebroadcaster.on_message(2, vote(Kind.NOTARIZE, 2))
    rebroadcaster.on_message(3, vote(Kind.NOTARIZE, 3, OTHER))
    rebroadcaster.delay([Send(2, BLOCK), Send(3, BLOCK)], 0.0)
    assert recipients(rebroadcaster.due(1.0)) == [3]
