"""A single consensus core, message by message: its votes and the messages that it rejects."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any

import pytest

from keeper.common.hashing import keccak
from keeper.common.reasons import Reason
from keeper.common.storage.store import Store
from p2p.consensus.application import Candidate, NotYet, Proposed, Verdict, Wrong
from p2p.consensus.core import Consensus
from p2p.consensus.effects import (
    Broadcast,
    Effect,
    Equivocated,
    Noted,
    Persist,
    Refused,
    Send,
    Timing,
)
from p2p.consensus.history import answer_need
from p2p.consensus.lost_votes import OWN_VOTE_VIEW, OWN_VOTE_WAIT_BOUNDS
from p2p.consensus.messages import MAX_RELAYING_COMMITTEE, VIEWS_AHEAD
from p2p.consensus.signing import sign_observation, vote_hash
from p2p.consensus.state import VIEWS_KEPT
from p2p.consensus.voting import certificate_of
from p2p.consensus.wal import OpenedLog, StoreLog
from p2p.types import (
    NO_DIGEST,
    Certificate,
    Committee,
    Heartbeat,
    History,
    Kind,
    Message,
    Need,
    Proposal,
    SignedObservation,
    Sync,
    Vote,
)
from p2p.wire import MAX_BODY, MAX_FRAME, decode, digest_of, encode
from tests.support.consensus.cluster import CheapSigner, ToyApplication, make_committee
from tests.support.consensus.memory_log import MemoryLog

COMMITTEE = make_committee(4)
SIGNERS = [CheapSigner(member.address) for member in COMMITTEE.members]
TIMING = Timing(genesis=0.0, tick_s=1.0, bound_s=0.1, grace_s=0.05, skip_s=3.0, heartbeat_s=100.0)
D = keccak(b"some block")


class ScriptedApplication(ToyApplication):
    """An application that returns the verdict which the test sets."""

    answer: Verdict | None = None
    fails = False

    def validate(self, candidate: Candidate) -> Verdict:
        if self.fails:
            raise KeyError("market")
        return self.answer or super().validate(candidate)


def opened_log(committee: Committee) -> MemoryLog:
    log = MemoryLog()
    log.write((OpenedLog(committee.config),))
    return log


class Bench:
    """A core that is not the leader of view 1, and everything it did."""

    def __init__(self, opened: bool = True) -> None:
        self.log = opened_log(COMMITTEE) if opened else MemoryLog()
        self.application = ScriptedApplication(COMMITTEE.config)
        probe = Consensus(COMMITTEE, 0, SIGNERS[0], self.application, self.log, TIMING)
        self.leader = probe.leader(1)
        self.me = next(i for i in range(4) if i not in (self.leader, probe.leader(2)))
        self.core = Consensus(
            COMMITTEE, self.me, SIGNERS[self.me], self.application, self.log, TIMING
        )
        self.others = [i for i in range(4) if i != self.me]
        self.do(self.core.start(0.5))
        self.do(self.core.tick(0.5))  # the first heartbeat
        if opened:
            begin(self.core)

    def do(self, effects: tuple[Effect, ...]) -> tuple[Effect, ...]:
        for effect in effects:
            if isinstance(effect, Persist):
                self.log.write(effect.records)
        return effects

    def hear(self, sender: int, message: Message, now: float = 1.1) -> tuple[Effect, ...]:
        return self.do(self.core.receive(sender, message, now))


def begin(core: Consensus) -> None:
    """Start the epoch: every member reports that nothing is final yet."""
    config = core.committee.config
    for member in set(range(core.committee.size)) - {core.me}:
        core.receive(member, Heartbeat(1, config, 1, 0, config, (), 1, 500), 0.5)


def vote(signer: int, kind: Kind, view: int, digest: bytes = D) -> Vote:
    digest = NO_DIGEST if kind is Kind.NULLIFY else digest
    signature = SIGNERS[signer].sign(vote_hash(COMMITTEE, kind, view, digest))
    return Vote(1, kind, view, digest, signer, signature)


def proof(
    kind: Kind, view: int, digest: bytes = D, signers: Sequence[int] = (0, 2, 3)
) -> Certificate:
    return certificate_of([vote(signer, kind, view, digest) for signer in signers])


def seen(tick: int, signers: Sequence[int] = (0, 1, 2)) -> tuple[SignedObservation, ...]:
    roots = (keccak(b"h"), keccak(b"p"), keccak(b"r"))
    return tuple(sign_observation(COMMITTEE, SIGNERS[i], tick, roots, b"") for i in signers)


def block(bench: Bench, view: int = 1, tick: int = 1, **changes: Any) -> Proposal:
    leader = bench.core.leader(view)
    attached = seen(tick)
    proposed = bench.application.propose(Candidate(COMMITTEE.config, view, tick, attached))
    assert proposed is not None
    draft = Proposal(
        1, view, 0, COMMITTEE.config, tick, proposed.payload, proposed.root, attached, (), leader,
        bytes(64),
    )  # fmt: skip
    draft = replace(draft, **changes)
    signature = vote(leader, Kind.NOTARIZE, view, digest_of(draft)).signature
    return draft if "signature" in changes else replace(draft, signature=signature)


def refusals(effects: Sequence[Effect]) -> list[Reason]:
    return [effect.reason for effect in effects if isinstance(effect, Refused)]


def votes_cast(effects: Sequence[Effect]) -> list[Kind]:
    return [
        effect.message.kind
        for effect in effects
        if isinstance(effect, Broadcast) and isinstance(effect.message, Vote)
    ]


@pytest.fixture
def bench() -> Bench:
    return Bench()


def test_a_signer_that_is_not_the_member_is_refused() -> None:
    with pytest.raises(ValueError, match="is not member 1"):
        Consensus(COMMITTEE, 1, SIGNERS[0], ToyApplication(COMMITTEE.config), MemoryLog(), TIMING)


def test_a_valid_block_gets_a_vote_after_its_body_is_written(bench: Bench) -> None:
    body = block(bench)
    effects = bench.hear(bench.leader, body)
    assert votes_cast(effects) == [Kind.NOTARIZE]
    written = [r for e in effects if isinstance(e, Persist) for r in e.records]
    assert [type(record) for record in written] == [Proposal, Vote]
    assert isinstance(effects[0], Persist)
    assert votes_cast(bench.hear(bench.leader, body)) == [], "once"


@pytest.mark.parametrize(
    ("message", "reason"),
    [
        (vote(0, Kind.NOTARIZE, VIEWS_AHEAD + 2), Reason.TOO_FAR_AHEAD),
        (replace(vote(0, Kind.NOTARIZE, 1), epoch=2), Reason.OTHER_EPOCH),
        (replace(vote(0, Kind.NOTARIZE, 1), digest=keccak(b"x")), Reason.BAD_SIGNATURE),
        (proof(Kind.NOTARIZE, 1, signers=(0, 1)), Reason.BELOW_QUORUM),
        (replace(proof(Kind.NOTARIZE, 1), digest=keccak(b"x")), Reason.BAD_SIGNATURE),
        (replace(proof(Kind.NOTARIZE, 1), epoch=9), Reason.OTHER_EPOCH),
        (replace(seen(1)[0], tick=2), Reason.BAD_SIGNATURE),
        (replace(seen(1)[0], config=bytes(32)), Reason.WRONG_CONFIG),
        (Heartbeat(1, bytes(32), 1, 0, D, (), 1, 0), Reason.WRONG_CONFIG),
        (replace(seen(1)[0], epoch=2), Reason.OTHER_EPOCH),
        (Heartbeat(2, bytes(32), 1, 0, D, (), 1, 0), Reason.OTHER_EPOCH),
        (History((), proof(Kind.FINALIZE, 5)), Reason.BAD_SIGNATURE),
        (History((), replace(proof(Kind.FINALIZE, 5), epoch=2)), Reason.OTHER_EPOCH),
    ],
)
def test_invalid_messages_are_refused_with_their_reason(
    bench: Bench, message: Message, reason: Reason
) -> None:
    sender = bench.others[0]
    if isinstance(message, Vote):
        message = replace(message, signer=sender)
    effects = bench.hear(sender, message)
    assert refusals(effects) == [reason]
    assert votes_cast(effects) == []


def relayed(effects: Sequence[Effect]) -> dict[int, Message]:
    return {effect.member: effect.message for effect in effects if isinstance(effect, Send)}


def test_a_small_committee_relays_votes_from_their_signer(bench: Bench) -> None:
    a, b, c = bench.others
    first = vote(a, Kind.NOTARIZE, 1)
    assert relayed(bench.hear(a, first)) == {b: first, c: first}
    assert bench.hear(a, first) == (), "once"
    second = vote(b, Kind.NOTARIZE, 1)
    assert relayed(bench.hear(a, second)) == {}, "it was already relayed"
    effects = bench.hear(b, vote(c, Kind.NOTARIZE, 1))
    assert any(isinstance(e, Broadcast) and isinstance(e.message, Certificate) for e in effects), (
        "relayed votes count"
    )
    assert relayed(bench.hear(c, vote(c, Kind.NOTARIZE, 1))) == {}, "the certificate includes it"


def test_relaying_a_forged_vote_is_blamed_on_the_relay(bench: Bench) -> None:
    a, b = bench.others[:2]
    forged = replace(vote(b, Kind.NOTARIZE, 1), digest=keccak(b"x"))
    effects = bench.hear(a, forged)
    assert [e.member for e in effects if isinstance(e, Refused)] == [a]
    assert relayed(effects) == {}
    nobody = bench.hear(a, replace(vote(b, Kind.NOTARIZE, 1), signer=200))
    assert refusals(nobody) == [Reason.NOT_A_MEMBER]


def test_a_block_is_relayed_without_its_unverified_certificates(bench: Bench) -> None:
    bad = replace(proof(Kind.NULLIFY, 3), view=4)
    body = replace(block(bench), certificates=(bad,))
    effects = bench.hear(bench.leader, body)
    assert refusals(effects) == [Reason.BAD_SIGNATURE]
    bare = replace(body, certificates=())
    others = set(bench.others) - {bench.leader}
    assert relayed(effects) == dict.fromkeys(others, bare)
    assert digest_of(bare) == digest_of(body)
    fresh = Bench()
    other = min(others)
    assert relayed(fresh.hear(other, block(fresh))) == {}, "only the leader's copy is relayed"


def test_a_relayed_conflicting_vote_exposes_its_signer(bench: Bench) -> None:
    a, b = bench.others[:2]
    bench.hear(a, vote(a, Kind.NOTARIZE, 1))
    effects = bench.hear(b, vote(a, Kind.NOTARIZE, 1, keccak(b"what it told another")))
    assert [e.evidence.culprit for e in effects if isinstance(e, Equivocated)] == [a]


def test_in_a_larger_committee_a_vote_comes_from_its_signer() -> None:
    committee = make_committee(MAX_RELAYING_COMMITTEE + 1)
    signers = [CheapSigner(member.address) for member in committee.members]
    log = opened_log(committee)
    core = Consensus(committee, 0, signers[0], ToyApplication(committee.config), log, TIMING)
    core.start(0.5)
    begin(core)
    signature = signers[2].sign(vote_hash(committee, Kind.NOTARIZE, 1, D))
    said_by_2 = Vote(1, Kind.NOTARIZE, 1, D, 2, signature)
    assert refusals(core.receive(1, said_by_2, 1.1)) == [Reason.BAD_SIGNATURE]
    assert relayed(core.receive(2, said_by_2, 1.1)) == {}


def test_old_votes_are_stale(bench: Bench) -> None:
    view = VIEWS_KEPT + 5
    bench.hear(bench.others[0], proof(Kind.NULLIFY, view))
    assert bench.core.view == view + 1
    effects = bench.hear(bench.others[0], vote(bench.others[0], Kind.NOTARIZE, 2))
    assert refusals(effects) == [Reason.STALE]


def test_a_proposal_comes_from_the_leader_of_its_view(bench: Bench) -> None:
    body = block(bench)
    other = next(i for i in bench.others if i != bench.leader)
    for changed, reason in (
        (replace(body, signer=other), Reason.WRONG_LEADER),
        (replace(body, epoch=2), Reason.OTHER_EPOCH),
        (replace(body, signature=bytes(64)), Reason.BAD_SIGNATURE),
        (replace(body, tick=2), Reason.BAD_SIGNATURE),
    ):
        assert refusals(bench.hear(bench.leader, changed)) == [reason]
    far = block(bench, view=VIEWS_AHEAD + 2)
    assert refusals(bench.hear(far.signer, far)) == [Reason.TOO_FAR_AHEAD]
    assert votes_cast(bench.hear(other, body)) == [Kind.NOTARIZE], "the relay does not matter"


@pytest.mark.parametrize(
    ("changes", "detail"),
    [
        ({"observations": seen(1)[:2]}, "too few or repeated"),
        ({"observations": seen(1)[:2] + seen(1)[:1]}, "too few or repeated"),
        ({"observations": seen(1)[:2] + seen(2)[2:]}, "of another tick"),
        ({"observations": (*seen(1)[:2], replace(seen(1)[2], heads_root=D))}, "signature of"),
        ({"tick": 0, "observations": seen(0)}, "tick 0 after 0"),
        ({"payload": b"another"}, "payload"),
        ({"root": keccak(b"another")}, "root"),
    ],
)
def test_a_wrong_block_is_nullified_at_once(
    bench: Bench, changes: dict[str, Any], detail: str
) -> None:
    effects = bench.hear(bench.leader, block(bench, **changes))
    assert votes_cast(effects) == [Kind.NULLIFY]
    notes = [e.detail for e in effects if isinstance(e, Noted) and e.event.startswith("wrong")]
    assert len(notes) == 1
    assert detail in notes[0]


def test_an_exception_in_validation_costs_one_view(bench: Bench) -> None:
    bench.application.fails = True
    effects = bench.hear(bench.leader, block(bench))
    assert votes_cast(effects) == [Kind.NULLIFY]
    assert any("KeyError" in e.detail for e in effects if isinstance(e, Noted))


def test_a_keeper_that_cannot_validate_yet_votes_later(bench: Bench) -> None:
    bench.application.answer = NotYet("block 7 of chain 1")
    effects = bench.hear(bench.leader, block(bench))
    assert votes_cast(effects) == []
    assert "block 7 of chain 1" in [e.detail for e in effects if isinstance(e, Noted)]
    assert votes_cast(bench.do(bench.core.retry(1.2))) == []
    bench.application.answer = None
    assert votes_cast(bench.do(bench.core.retry(1.3))) == [Kind.NOTARIZE]
    bench.application.answer = Wrong(Reason.WRONG_CUT)
    assert votes_cast(bench.do(bench.core.retry(1.4))) == []


def test_nullify_then_notarize_is_allowed_but_never_finalize(bench: Bench) -> None:
    deadline = bench.core.deadline
    assert deadline is not None
    assert votes_cast(bench.do(bench.core.tick(deadline))) == [Kind.NULLIFY]
    body = block(bench)
    assert votes_cast(bench.hear(bench.leader, body, deadline)) == [Kind.NOTARIZE]
    effects = bench.hear(bench.others[0], proof(Kind.NOTARIZE, 1, digest_of(body)), deadline)
    assert votes_cast(effects) == []
    assert bench.core.view == 2


def test_no_nullify_vote_follows_a_finalize_vote(bench: Bench) -> None:
    effects = bench.hear(bench.others[0], proof(Kind.NOTARIZE, 1))
    assert votes_cast(effects) == [Kind.FINALIZE], "R3: own vote absent"
    for other in bench.others:
        assert votes_cast(bench.hear(other, vote(other, Kind.NULLIFY, 1))) == []
    assert [v.kind for v in bench.log.votes(1, 1)] == [Kind.FINALIZE]


def test_another_notarized_block_than_ours_is_not_finalized_by_us(bench: Bench) -> None:
    bench.hear(bench.leader, block(bench))
    assert votes_cast(bench.hear(bench.others[0], proof(Kind.NOTARIZE, 1))) == []


def test_f_plus_1_nullify_votes_are_joined(bench: Bench) -> None:
    a, b = bench.others[:2]
    assert votes_cast(bench.hear(a, vote(a, Kind.NULLIFY, 1))) == []
    effects = bench.hear(b, vote(b, Kind.NULLIFY, 1))
    assert votes_cast(effects) == [Kind.NULLIFY]
    proofs = [e.message for e in effects if isinstance(e, Broadcast)]
    assert any(isinstance(m, Certificate) and m.kind is Kind.NULLIFY for m in proofs)
    assert bench.core.view == 2


def test_conflicting_votes_are_reported_as_evidence_once(bench: Bench) -> None:
    a = bench.others[0]
    bench.hear(a, vote(a, Kind.NOTARIZE, 1))
    effects = bench.hear(a, vote(a, Kind.FINALIZE, 1, keccak(b"other")))
    evidence = [e.evidence for e in effects if isinstance(e, Equivocated)]
    assert [pair.culprit for pair in evidence] == [a]
    assert bench.log.evidence() == tuple(evidence)
    more = bench.hear(a, vote(a, Kind.NULLIFY, 1))
    assert not any(isinstance(e, Equivocated) for e in more)
    assert not any(
        isinstance(e, Equivocated) for e in bench.hear(a, vote(a, Kind.NOTARIZE, 1, keccak(b"3")))
    )


def test_conflicting_certificates_expose_their_common_signers(bench: Bench) -> None:
    """A keeper sees this after a network that f + 1 Byzantine members split has healed."""
    bench.hear(bench.others[0], proof(Kind.NOTARIZE, 1, signers=(0, 2, 3)))
    effects = bench.hear(bench.others[0], proof(Kind.FINALIZE, 1, keccak(b"x"), (1, 2, 3)))
    culprits = {e.evidence.culprit for e in effects if isinstance(e, Equivocated)}
    assert culprits == {2, 3}


def test_requests_are_answered_from_the_log(bench: Bench) -> None:
    body = block(bench)
    bench.hear(bench.leader, body)
    effects = bench.hear(bench.others[0], Need(1))
    sent = [e.message for e in effects if isinstance(e, Send)]
    assert sent[0] == body
    assert isinstance(sent[1], Vote)
    assert bench.hear(bench.others[0], Sync(1, 0)) == ()


def test_a_starting_member_gets_its_own_newest_vote(bench: Bench) -> None:
    asker = bench.others[1]
    (answer,) = bench.hear(asker, Need(OWN_VOTE_VIEW))
    assert answer == Send(asker, bench.core.heartbeat(1.1)), "there is none: it need not wait"
    for kind, view in ((Kind.NULLIFY, 1), (Kind.NOTARIZE, 2)):
        bench.hear(asker, vote(asker, kind, view))
    question = decode(encode(Need(OWN_VOTE_VIEW)))
    assert bench.hear(asker, question) == (Send(asker, vote(asker, Kind.NOTARIZE, 2)),)
    assert answer_need(StoreLog(Store(":memory:")), 1, OWN_VOTE_VIEW) == (), (
        "the answer of an older release"
    )


def test_an_empty_log_votes_at_once_only_at_the_start_of_an_epoch() -> None:
    for final, waits in ((COMMITTEE.config, False), (D, True)):
        log = opened_log(COMMITTEE)
        core = Consensus(COMMITTEE, 0, SIGNERS[0], ToyApplication(COMMITTEE.config), log, TIMING)
        core.start(0.5)
        assert not core.may_vote, "it has heard nobody"
        for member in (1, 2):
            core.receive(member, Heartbeat(1, COMMITTEE.config, 9, 8, final, (), 1, 500), 0.6)
        assert core.may_vote is not waits
        core.tick(0.6 + OWN_VOTE_WAIT_BOUNDS * TIMING.bound_s)
        assert core.may_vote


def test_votes_are_resent_until_the_view_ends(bench: Bench) -> None:
    bench.hear(bench.leader, block(bench))
    now = bench.core.deadline or 0.0
    bench.do(bench.core.tick(now))
    for _ in range(3):
        now = bench.core.deadline or 0.0
        effects = bench.do(bench.core.tick(now))
        assert votes_cast(effects) == [Kind.NOTARIZE, Kind.NULLIFY]


def test_a_missing_body_is_requested_from_its_signers(bench: Bench) -> None:
    signers = [bench.others[0], bench.others[1], bench.others[2]]
    bench.hear(bench.others[0], proof(Kind.FINALIZE, 1, signers=sorted(signers)))
    asked_members = set()
    for _ in range(3):
        now = bench.core.deadline or 0.0
        for effect in bench.do(bench.core.tick(now)):
            if isinstance(effect, Send) and isinstance(effect.message, Need):
                assert effect.message.view == 1
                asked_members.add(effect.member)
    assert asked_members == set(signers)


def test_a_core_with_an_unopened_log_does_not_vote(bench: Bench) -> None:
    silent = Bench(opened=False)
    assert votes_cast(silent.hear(silent.leader, block(silent))) == []
    deadline = silent.core.deadline or 0.0
    assert votes_cast(silent.do(silent.core.tick(deadline))) == []


def test_requests_of_a_member_are_rate_limited(bench: Bench) -> None:
    bench.hear(bench.leader, block(bench))
    asker, other = bench.others[:2]
    answered = 0
    for _ in range(100):
        effects = bench.hear(asker, Need(1))
        answered += any(isinstance(effect, Send) for effect in effects)
        if refusals(effects):
            assert refusals(effects) == [Reason.RATE_LIMITED]
    assert answered == 16
    assert refusals(bench.hear(asker, Sync(1, 0))) == [Reason.RATE_LIMITED]
    assert refusals(bench.hear(other, Sync(1, 0))) == [], "others are not to blame"
    assert refusals(bench.hear(asker, Sync(1, 0), 1.4)) == [], "it is answered again after a while"


def test_a_member_that_only_claims_to_be_ahead_leaves_turns_to_others(bench: Bench) -> None:
    byzantine, honest = bench.others[:2]
    asked_members: list[int] = []
    for step in range(300):
        now = 2.0 + step * 0.01
        for member in (byzantine, byzantine, honest):  # the Byzantine member is always first
            beat = Heartbeat(1, COMMITTEE.config, 90, 90, D, (), 1, 0)
            effects = bench.hear(member, beat, now)
            asked_members += [e.member for e in effects if isinstance(e, Send)]
    assert asked_members.count(honest) >= 4
    assert 4 <= asked_members.count(byzantine) <= asked_members.count(honest) + 1
    alone = [
        e
        for step in range(300)
        for e in bench.hear(
            bench.others[2], Heartbeat(1, COMMITTEE.config, 90, 90, D, (), 1, 0), 9.0 + step * 0.01
        )
        if isinstance(e, Send)
    ]
    assert len(alone) >= 4, "the only member ahead is asked repeatedly"


def test_a_backward_clock_jump_shifts_the_timers(bench: Bench) -> None:
    asker = bench.others[0]
    bench.hear(bench.leader, block(bench), 5000.0)
    bench.do(bench.core.tick(5000.0))
    due = bench.core.deadline
    assert due is not None
    assert 5000.0 < due < 5001.0
    for _ in range(16):
        assert any(isinstance(e, Send) for e in bench.hear(asker, Need(1), 5000.0))
    bench.hear(asker, Need(1), 1400.0)
    assert bench.core.deadline == pytest.approx(due - 3600.0)
    assert any(isinstance(e, Send) for e in bench.hear(asker, Need(1), 1400.1)), "answered again"
    assert bench.core.deadline == pytest.approx(due - 3600.0), "moved once"


@pytest.mark.parametrize(
    ("heard_at", "observes_at", "proposes_at", "attached"),
    [(9.5, 10.15, 10.15, 4), (9.5, None, 10.25, 3), (0.5, None, 10.05, 3)],
    ids=["distant", "slow", "silent"],
)
def test_a_leader_waits_a_bounded_time_for_an_active_members_observation(
    heard_at: float, observes_at: float | None, proposes_at: float, attached: int
) -> None:
    log, timing = opened_log(COMMITTEE), replace(TIMING, bound_s=100.0, active_grace_s=0.25)
    me = Bench().leader
    core = Consensus(COMMITTEE, me, SIGNERS[me], ToyApplication(COMMITTEE.config), log, timing)
    core.start(0.5)
    begin(core)
    far, *near = set(range(4)) - {me}
    for member, at in ((far, heard_at), *((member, 9.5) for member in near)):
        core.receive(member, Heartbeat(1, COMMITTEE.config, 1, 0, COMMITTEE.config, (), 1, 0), at)
    core.tick(9.5)
    effects = [effect for one in seen(10, (me, *near)) for effect in core.observe(one, 10.0)]
    assert not [effect for effect in effects if isinstance(effect, Broadcast)]
    now = observes_at or core.deadline
    assert now == pytest.approx(proposes_at)
    effects = core.observe(seen(10, (far,))[0], now) if observes_at else core.tick(now)
    (sent,) = (effect.message for effect in effects if isinstance(effect, Broadcast))
    assert len(sent.observations) == attached


def test_rejected_bodies_do_not_pile_up(bench: Bench) -> None:
    bench.application.answer = Wrong(Reason.WRONG_CUT)
    for view in range(1, 60):
        leader = bench.core.leader(view)
        if leader != bench.me:
            bench.hear(leader, block(bench, view=view))
        bench.hear(bench.others[0], proof(Kind.NULLIFY, view))
    assert bench.core.view == 60
    assert len(bench.core.chain.bodies) <= VIEWS_KEPT + 2


class LargePayloads(ToyApplication):
    """An application with a large payload in every view."""

    def propose(self, candidate: Candidate) -> Proposed | None:
        proposed = super().propose(candidate)
        return (
            None
            if proposed is None
            else replace(proposed, payload=proposed.payload + bytes(200_000))
        )


def leading(size: Callable[[int], int]) -> tuple[Consensus, list[Proposal], list[str]]:
    """Let a core lead view 1 of 31 members with observations of the given sizes."""
    committee = make_committee(31)
    signers = [CheapSigner(member.address) for member in committee.members]
    application, log = LargePayloads(committee.config), opened_log(committee)
    me = Consensus(committee, 0, signers[0], application, log, TIMING).leader(1)
    core = Consensus(committee, me, signers[me], application, log, TIMING)
    core.start(0.5)
    begin(core)
    roots = (keccak(b"h"), keccak(b"p"), keccak(b"r"))
    effects: list[Effect] = []
    for member, signer in enumerate(signers):
        said_by = sign_observation(committee, signer, 1, roots, bytes(size(member)))
        effects += core.observe(said_by, 1.1)
    effects += core.tick(1.2)
    messages = [effect.message for effect in effects if isinstance(effect, Broadcast)]
    proposals = [message for message in messages if isinstance(message, Proposal)]
    return core, proposals, [effect.event for effect in effects if isinstance(effect, Noted)]


def test_oversized_observations_do_not_block_a_proposal() -> None:
    core, proposals, _ = leading(lambda member: MAX_BODY if member < 10 else MAX_BODY // 2)
    assert core.committee.faults == 10
    assert [len(body.observations) for body in proposals] == [core.committee.quorum]
    assert {observation.signer for observation in proposals[0].observations}.isdisjoint(range(10))
    assert len(encode(proposals[0])) <= MAX_FRAME


def test_a_leader_reports_an_oversized_proposal_and_nullifies() -> None:
    core, proposals, events = leading(lambda member: MAX_BODY)
    assert not proposals
    assert "proposal too large" in events
    assert votes_cast(core.tick(core.deadline or 0.0)) == [Kind.NULLIFY]
