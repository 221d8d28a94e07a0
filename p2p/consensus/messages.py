"""Record what members' messages say: votes, certificates, blocks and observations.

The handlers only record facts. All reactions to them are in `rules.py`.
"""

from keeper.common.reasons import Reason
from p2p.consensus import catch_up, lost_votes
from p2p.consensus.chain import BlockId
from p2p.consensus.effects import Send, ViewEvent
from p2p.consensus.history import without_certificates
from p2p.consensus.signing import verify_observation
from p2p.consensus.state import VIEWS_KEPT, CoreState
from p2p.consensus.timers import TimerKind
from p2p.consensus.voting import verify_certificate
from p2p.types import (
    Certificate,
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
from p2p.wire import digest_of

VIEWS_AHEAD = 8
"""Votes and proposals further ahead are dropped. A keeper that is so far behind syncs instead."""
MAX_RELAYING_COMMITTEE = 4
"""Largest committee whose members relay each other's votes, so that two fast links can bypass a
slow one. It costs 16 more messages per view at n = 4, where a slow link matters most, and 185 at
n = 7.
"""


def on_message(state: CoreState, sender: int, message: Message, now: float) -> None:
    """Handle a message from a member's authenticated link."""
    state.presence.on_message(sender, now)
    lost_votes.request_own_votes(state, sender, now)
    match message:
        case Vote():
            _on_vote(state, sender, message)
        case Certificate():
            _on_certificate(state, sender, message)
        case Proposal():
            _on_proposal(state, sender, message)
        case SignedObservation():
            on_observation(state, sender, message, now)
        case Need():
            catch_up.on_need(state, sender, message, now)
        case Sync():
            catch_up.on_sync(state, sender, message, now)
        case History():
            catch_up.on_history(state, sender, message, now)
        case Heartbeat():
            _on_heartbeat(state, sender, message, now)


def _on_vote(state: CoreState, sender: int, vote: Vote) -> None:
    if vote.epoch != state.committee.epoch:
        state.refuse(sender, Reason.OTHER_EPOCH)
    elif vote.signer >= state.committee.size:
        state.refuse(sender, Reason.NOT_A_MEMBER, f"vote in view {vote.view}", vote.view)
    elif vote.signer not in (sender, state.me) and not _is_relaying(state):
        state.refuse(sender, Reason.BAD_SIGNATURE, "a vote is sent by its signer")
    elif vote.view > state.view + VIEWS_AHEAD:
        _on_distant_vote(state, sender, vote)
    elif vote.view < state.view - VIEWS_KEPT:
        state.refuse(sender, Reason.STALE, f"view {vote.view}", vote.view)
    elif not state.tally.is_relevant(vote) or _is_redundant(state, vote):
        pass  # a duplicate, or already covered by a certificate
    elif not state.is_signed(vote):
        state.refuse(sender, Reason.BAD_SIGNATURE, f"vote in view {vote.view}", vote.view)
    elif vote.signer == state.me:
        lost_votes.check_own_vote(state, vote)
    else:
        state.count(vote)
        if not _is_redundant(state, vote):
            _relay(state, sender, vote)


def _on_distant_vote(state: CoreState, sender: int, vote: Vote) -> None:
    """Refuse a vote that is far ahead, unless it is one to skip views, or this keeper's own."""
    is_skip = state.skips.is_current(vote.kind, vote.view)
    if not state.timing.skips or not (is_skip or vote.signer == state.me):
        state.refuse(sender, Reason.TOO_FAR_AHEAD, f"view {vote.view}", vote.view)
    elif state.skips.votes.contains(vote):
        pass  # a duplicate
    elif not state.is_signed(vote):
        state.refuse(sender, Reason.BAD_SIGNATURE, f"vote in view {vote.view}", vote.view)
    elif is_skip:
        lost_votes.count_skip(state, vote)
    else:
        lost_votes.check_own_vote(state, vote)


def _is_relaying(state: CoreState) -> bool:
    return state.committee.size <= MAX_RELAYING_COMMITTEE


def _relay(state: CoreState, sender: int, message: Vote | Proposal) -> None:
    """In a small committee, relay a message that came directly from its signer."""
    if _is_relaying(state) and sender == message.signer:
        others = set(range(state.committee.size)) - {state.me, sender}
        state.effects.extend(Send(other, message) for other in sorted(others))


def _is_redundant(state: CoreState, vote: Vote) -> bool:
    return state.chain.is_redundant(vote.kind, vote.view) and not state.tally.contradicts(vote)


def _on_certificate(state: CoreState, sender: int, certificate: Certificate) -> None:
    if certificate.epoch != state.committee.epoch:
        state.refuse(sender, Reason.OTHER_EPOCH)
        return
    if state.chain.is_redundant(certificate.kind, certificate.view):
        return
    known = state.tally.votes(certificate.kind, certificate.view, certificate.digest)
    if len(certificate.signatures) < state.committee.quorum:
        state.refuse(sender, Reason.BELOW_QUORUM, f"view {certificate.view}", certificate.view)
    elif not verify_certificate(state.committee, state.signer, certificate, known):
        state.refuse(
            sender,
            Reason.BAD_SIGNATURE,
            f"certificate of view {certificate.view}",
            certificate.view,
        )
    else:
        _tally_signers(state, certificate)
        state.accept_certificate(certificate)


def _tally_signers(state: CoreState, certificate: Certificate) -> None:
    """Add a certificate's votes to the tally, which detects signers that equivocated."""
    if not state.view - VIEWS_KEPT <= certificate.view <= state.view + VIEWS_AHEAD:
        return
    for signer, signature in zip(certificate.signers, certificate.signatures, strict=True):
        vote = Vote(
            certificate.epoch, certificate.kind, certificate.view, certificate.digest, signer,
            signature,
        )  # fmt: skip
        if signer == state.me:
            lost_votes.check_own_vote(state, vote)
        elif state.tally.is_relevant(vote):
            state.report_equivocation(vote, state.tally.add(vote).contradicts)


def _on_proposal(state: CoreState, sender: int, body: Proposal) -> None:
    if body.epoch != state.committee.epoch:
        state.refuse(sender, Reason.OTHER_EPOCH)
    elif body.signer != state.leader(body.view):
        state.refuse(sender, Reason.WRONG_LEADER, f"view {body.view}", body.view)
    elif body.view <= state.chain.final.view:
        pass  # a late reply
    elif body.view > state.view + VIEWS_AHEAD and not _needs_body(state, body):
        state.refuse(sender, Reason.TOO_FAR_AHEAD, f"view {body.view}", body.view)
    else:
        _accept_proposal(state, sender, body)


def _needs_body(state: CoreState, body: Proposal) -> bool:
    return state.chain.missing_body() == BlockId(body.view, digest_of(body))


def _accept_proposal(state: CoreState, sender: int, body: Proposal) -> None:
    ref = BlockId(body.view, digest_of(body))
    vote = Vote(
        body.epoch, Kind.NOTARIZE, body.view, ref.digest, body.signer, body.signature
    )  # fmt: skip
    known = state.tally.contains(vote)
    if not known and not state.is_signed(vote):
        state.refuse(sender, Reason.BAD_SIGNATURE, f"proposal of view {body.view}", body.view)
        return
    for certificate in body.certificates:
        _on_certificate(state, sender, certificate)
    same_view = [block_id for block_id in state.chain.bodies if block_id.view == ref.view]
    if ref not in state.chain.bodies and (
        not same_view or state.chain.certified(ref.view) == ref or state.chain.missing_body() == ref
    ):
        state.note(body.view, ViewEvent.PROPOSAL, (body.signer,))
        state.chain.bodies[ref] = body
        # Without its certificates: they may be unchecked, and peers hold the sender of an
        # invalid one responsible for it.
        _relay(state, sender, without_certificates(body))
    if body.signer == state.me:
        lost_votes.check_own_vote(state, vote)
    elif not known:
        state.count(vote)
    if body.view >= state.view and ref in state.chain.bodies:
        state.proposals.setdefault(body.view, body)
    state.changed = True


def on_observation(
    state: CoreState, sender: int, observation: SignedObservation, now: float
) -> None:
    """Store a member's observation if it is new and valid."""
    current = state.timing.tick_at(now)
    if observation.epoch != state.committee.epoch:
        state.refuse(sender, Reason.OTHER_EPOCH, f"epoch {observation.epoch}")
    elif observation.config != state.committee.config:
        state.refuse(sender, Reason.WRONG_CONFIG, f"epoch {observation.epoch}")
    elif not state.observations.needs(observation, current):
        pass  # a duplicate, or outside the tick window
    elif not verify_observation(state.committee, state.signer, observation):
        state.refuse(sender, Reason.BAD_SIGNATURE, f"observation of tick {observation.tick}")
    else:
        state.observations.prune(current)
        state.observations.add(observation, now, state.committee.quorum)
        state.changed |= state.leader(state.view) == state.me
        if observation.signer == state.me:
            state.on_own_observation(observation.tick, now)


def _on_heartbeat(state: CoreState, sender: int, received: Heartbeat, now: float) -> None:
    if received.epoch != state.committee.epoch:
        state.refuse(sender, Reason.OTHER_EPOCH, f"epoch {received.epoch}")
        return
    if received.config != state.committee.config:
        state.refuse(sender, Reason.WRONG_CONFIG, f"epoch {received.epoch}")
        return
    if state.lost_log is not None:
        stated_tick = state.timing.tick_at(received.clock_ms / 1000)
        state.lost_log.claim(sender, received.view, stated_tick)
        state.changed = True
    if (
        state.own_vote_check is not None
        and received.final_digest == state.committee.config
        and state.own_vote_check.is_over(sender, state.committee.quorum)
    ):
        state.timers.clear(TimerKind.OWN_VOTE_WAIT)
        state.own_vote_check, state.changed = None, True
    catch_up.request_history(state, sender, received, now)
