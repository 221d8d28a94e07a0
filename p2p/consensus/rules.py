"""React to the recorded facts. After each input, the first applicable rule runs, until none does.

docs/explanation/consensus.md lists `RULES` as a table.
"""

from collections.abc import Callable
from dataclasses import dataclass

from keeper.common.reasons import Reason
from p2p.consensus import catch_up, lost_votes, proposing
from p2p.consensus.application import NotYet, Valid, Wrong, candidate_of, safe_validate
from p2p.consensus.chain import BlockId
from p2p.consensus.effects import ViewEvent
from p2p.consensus.signing import verify_observation
from p2p.consensus.state import RESEND_BOUNDS, VIEWS_KEPT, CoreState
from p2p.consensus.timers import TimerKind
from p2p.consensus.wal import OpenedLog
from p2p.types import NO_DIGEST, Kind, Proposal
from p2p.wire import digest_of


def apply_rules(state: CoreState, now: float) -> None:
    """Run the first applicable rule repeatedly until none applies."""
    changed = state.changed
    while state.changed:
        state.changed = False
        for rule in RULES:
            rule.act(state, now)
            if state.changed:
                break
    if changed:
        catch_up.request_missing(state, now)


def _vote_to_finalize(state: CoreState, now: float) -> None:
    if state.may_vote and state.to_finalize:
        certified, state.to_finalize = state.to_finalize, {}
        for view, digest in sorted(certified.items()):
            state.cast_vote(Kind.FINALIZE, view, digest)


def _finalize(state: CoreState, now: float) -> None:
    if state.chain.finalizing is not None:
        state.finalize_up_to(state.chain.finalizing)


def _adopt_certified(state: CoreState, now: float) -> None:
    while ready := state.chain.adoptable():
        for ref in ready:
            state.store_body(ref, state.chain.bodies[ref], adopt=True)


def _resume_signing(state: CoreState, now: float) -> None:
    final = state.chain.final.view
    if state.lost_log and state.lost_log.is_over(state.chain.highest_certified(), final):
        state.lost_log = None
        state.min_signing_view = max(state.min_signing_view, final + 1)
        state.writes.append(OpenedLog(state.committee.config))
        state.note(state.view, ViewEvent.VOTING_RESUMED, (state.me,))


def _advance(state: CoreState, now: float) -> None:
    view = max(state.chain.highest_certified() + 1, state.first_view)
    if view <= state.view:
        return
    state.view, state.must_nullify, state.changed = view, False, True
    state.timers.clear(TimerKind.DEADLINE, TimerKind.RESEND, TimerKind.PROPOSE)
    _prune(state, view)
    state.skips.on_view()
    if state.closed_at is not None:
        return
    leader = state.leader(view)
    state.note(view, ViewEvent.ENTERED, (leader,))
    if state.is_reserved(view):
        state.must_nullify = True
        return
    if state.presence.is_silent(leader, now):
        state.note(view, ViewEvent.LEADER_INACTIVE, (leader,))
        state.must_nullify = True
        return
    parent = state.chain.parent_for(view)
    tick = state.chain.tick_of(parent) if parent else None
    if tick is None:
        state.start_deadline(now)
        return
    every = 1 if state.observed_tick > tick else state.timing.rest_ticks
    state.start_deadline(max(now, state.timing.start_of((tick // every + 1) * every)))


def _prune(state: CoreState, view: int) -> None:
    low = view - VIEWS_KEPT
    state.min_signing_view = max(state.min_signing_view, low)
    state.tally.prune(low)
    state.own_votes = {old: votes for old, votes in state.own_votes.items() if old >= low}
    state.to_finalize = {old: digest for old, digest in state.to_finalize.items() if old >= low}
    state.proposals = {old: body for old, body in state.proposals.items() if old >= view}
    state.chain.drop_rejected(low, state.logged_blocks)
    state.logged_blocks = {ref for ref in state.logged_blocks if ref.view >= state.chain.final.view}


def _vote_to_nullify(state: CoreState, now: float) -> None:
    follows_others = state.tally.count(Kind.NULLIFY, state.view) > state.committee.faults
    if state.closed_at is None and (state.must_nullify or follows_others):
        state.timers.clear(TimerKind.DEADLINE)
        if not state.timers.is_set(TimerKind.RESEND):
            state.timers.set(TimerKind.RESEND, now + RESEND_BOUNDS * state.bound_s)
        state.cast_vote(Kind.NULLIFY, state.view, NO_DIGEST)


def _vote_to_notarize(state: CoreState, now: float) -> None:
    body = state.proposals.get(state.view)
    if body is None or Kind.NOTARIZE in state.own_votes.get(state.view, {}) or not state.may_vote:
        return
    parent = BlockId(body.parent_view, body.parent)
    # A parent is justified if it is certified and every view in between was nullified.
    if not state.chain.justifies(parent, body.view) or not state.chain.is_adopted(parent):
        return
    witnesses = state.tally.count(Kind.NOTARIZE, body.view, digest_of(body))
    if not lost_votes.may_extend(state, parent, witnesses):
        return
    verdict = _validate(state, body, parent)
    match verdict:
        case Valid():
            ref = BlockId(body.view, digest_of(body))
            state.store_body(ref, body, adopt=True)
            state.cast_vote(Kind.NOTARIZE, ref.view, ref.digest)
        case Wrong():
            state.note(
                body.view,
                f"{ViewEvent.INVALID_BLOCK}: {verdict.reason}",
                (body.signer,),
                verdict.detail,
            )
            del state.proposals[body.view]
            state.must_nullify = state.changed = True
        case NotYet():
            if verdict.missing:
                state.note(body.view, ViewEvent.DATA_MISSING, (state.me,), verdict.missing)


def _validate(state: CoreState, body: Proposal, parent: BlockId) -> Valid | Wrong | NotYet:
    """Validate a block before voting for it."""
    observations = body.observations
    signers = {observation.signer for observation in observations}
    if len(signers) != len(observations) or len(observations) < state.committee.quorum:
        return Wrong(Reason.WRONG_OBSERVATIONS, "too few or repeated")
    if any(observation.tick != body.tick for observation in observations):
        return Wrong(Reason.WRONG_OBSERVATIONS, "of another tick")
    parent_tick = state.chain.tick_of(parent)
    if parent_tick is None or body.tick <= parent_tick:
        return Wrong(Reason.WRONG_OBSERVATIONS, f"tick {body.tick} after {parent_tick}")
    for observation in observations:
        if not state.observations.is_verified(observation) and not verify_observation(
            state.committee, state.signer, observation
        ):
            return Wrong(Reason.WRONG_OBSERVATIONS, f"signature of member {observation.signer}")
    verdict = safe_validate(state.application, candidate_of(body))
    if isinstance(verdict, Valid) and verdict.root != body.root:
        return Wrong(Reason.WRONG_DECISIONS, "root")
    return verdict


@dataclass(frozen=True, slots=True)
class Rule:
    """A condition and the action that a keeper takes when it holds."""

    name: str
    when: str
    then: str
    act: Callable[[CoreState, float], None]


RULES = (
    Rule(
        "R3",
        "a quorum voted N for a block",
        "vote F for it, unless Z or another block was voted for",
        _vote_to_finalize,
    ),
    Rule(
        "R6",
        "a quorum voted F for a block, and every block below it is here",
        "it is final, with its ancestors",
        _finalize,
    ),
    Rule(
        "R6",
        "a certified block's parent is known to the application",
        "the application adopts the block, so that others can extend it",
        _adopt_certified,
    ),
    Rule(
        "R8",
        "after a lost log, a view is final above any in which this keeper may have voted",
        "resume voting",
        _resume_signing,
    ),
    Rule(
        "R7",
        "this view or a later one has a certificate",
        "enter the view after it",
        _advance,
    ),
    Rule(
        "R4, R5",
        "the deadline passed, the block is wrong, the leader is silent, or f + 1 members voted Z",
        "vote Z, unless F was voted; from now on resend every 2D",
        _vote_to_nullify,
    ),
    Rule(
        "R2",
        "the leader's block may follow its parent, and is valid for the application",
        "persist the block, then vote N for it",
        _vote_to_notarize,
    ),
    Rule(
        "R1",
        "this keeper leads, and a tick after the parent's has a quorum of observations",
        "propose a block, which is a vote N",
        proposing.propose,
    ),
)
"""In priority order. After every input the first applicable rule runs, until none applies."""
