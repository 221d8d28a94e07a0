"""Detect own votes that the log has lost, and vote to skip to unused views.

`recovery.py` explains why that is safe.
"""

from p2p.consensus.chain import BlockId
from p2p.consensus.effects import Broadcast, Send, ViewEvent
from p2p.consensus.recovery import LostLog, is_skip_view, witnesses_needed
from p2p.consensus.state import CoreState
from p2p.consensus.timers import TimerKind
from p2p.consensus.voting import certificate_of
from p2p.types import NO_DIGEST, Kind, Need, Vote

OWN_VOTE_VIEW = 2**63 - 1
"""A `Need` for this unreachable view requests the sender's own latest vote."""
OWN_VOTE_WAIT_BOUNDS = 12
"""After a start, a keeper waits this many D for others to return votes that its log has lost.
Voting two seconds later is cheaper than being slashed.
"""


def request_own_votes(state: CoreState, member: int, now: float) -> None:
    """After a start, ask each member once for our latest vote, when it is first heard."""
    if state.own_vote_check is None or not state.own_vote_check.should_ask(member):
        return
    state.effects.append(Send(member, Need(OWN_VOTE_VIEW)))
    if state.own_vote_check.asked == state.committee.quorum - 1:
        state.timers.set(TimerKind.OWN_VOTE_WAIT, now + OWN_VOTE_WAIT_BOUNDS * state.bound_s)


def check_own_vote(state: CoreState, vote: Vote) -> None:
    """Stop signing if a vote has our signature but is not in the log.

    Either another keeper uses this key, or an old copy of the log was restored. Each newer such
    vote restarts the wait, so of two keepers with one key, the later one never votes.
    """
    known = vote.kind in state.own_votes.get(vote.view, {})
    if known or vote.view < state.min_signing_view or vote.view <= state.unlogged_vote_view:
        return
    if state.timing.skips and is_skip_view(vote.view):
        return  # votes to skip are not logged
    state.unlogged_vote_view = vote.view
    distrust_log(state)
    state.note(vote.view, ViewEvent.OWN_VOTE_UNKNOWN, (state.me,))


def distrust_log(state: CoreState) -> None:
    """Block signing until votes that the log may lack cannot matter."""
    tick, state.own_vote_check = state.skips.tick, None
    state.lost_log = LostLog(state.committee, tick, needs_new_block=state.timing.skips)


def vote_to_skip(state: CoreState) -> None:
    """With each heartbeat of a stalled keeper, request a skip or support a peer's request."""
    if not state.is_stalled or state.closed_at is not None:
        return
    skips = state.skips
    if notarized := state.chain.before_skip():  # the next leader must extend the highest
        state.effects.append(Broadcast(state.chain.notarized[max(notarized)]))
    lacks_quorum = skips.is_view_stuck and state.timers.is_set(TimerKind.RESEND)
    if not (lacks_quorum or skips.has_consent):
        return
    # If this keeper sees no way to resume, an honest member must be among those that ask.
    requested = skips.requested(by=1 if _can_resume(state) else state.committee.faults + 1)
    for view in sorted(requested | ({skips.view} if _needs_skip(state) else set())):
        if view > state.view:
            signature = state.sign(Kind.NULLIFY, view, NO_DIGEST)
            vote = Vote(state.committee.epoch, Kind.NULLIFY, view, NO_DIGEST, state.me, signature)
            state.effects.append(Broadcast(vote))
            count_skip(state, vote)


def _needs_skip(state: CoreState) -> bool:
    skips, lost = state.skips, state.lost_log
    if lost is None or lost.skipped_to is not None:
        return skips.awaits_skip
    return _can_resume(state) and lost.is_unused(skips.view)


def _can_resume(state: CoreState) -> bool:
    """Return whether members without their logs could vote for a block after a skip."""
    voters = state.tally.count(Kind.NULLIFY, state.view)
    return state.skips.has_consent or voters >= witnesses_needed(state.committee)


def count_skip(state: CoreState, vote: Vote) -> None:
    """Count a vote to skip views; a quorum of them is a certificate."""
    if state.skips.votes.add(vote).count >= state.committee.quorum:
        state.accept_certificate(certificate_of(state.skips.votes.votes(vote.kind, vote.view)))


def may_extend(state: CoreState, parent: BlockId, witnesses: int) -> bool:
    """Return whether a child of `parent` cannot omit a block that lost votes made final."""
    lost = state.lost_log
    if lost is None or state.skips.has_consent:
        return True
    is_after_skip = lost.skipped_to is not None and parent.view > lost.skipped_to
    return is_after_skip or witnesses >= witnesses_needed(state.committee)
