"""Choose a tick and build a block while this keeper leads a view."""

from collections.abc import Iterator
from dataclasses import replace

from p2p.consensus import lost_votes
from p2p.consensus.application import Candidate, NotYet, Proposed
from p2p.consensus.chain import BlockId
from p2p.consensus.effects import ViewEvent
from p2p.consensus.state import CoreState
from p2p.consensus.timers import TimerKind
from p2p.types import Kind, Proposal
from p2p.wire import MAX_CERTIFICATES, digest_of, fits


def propose(state: CoreState, now: float) -> None:
    """Propose a block if this keeper leads the view and can build one."""
    state.timers.clear(TimerKind.PROPOSE)
    if state.leader(state.view) != state.me or state.view in state.own_votes or not state.may_vote:
        return
    parent = state.chain.parent_for(state.view)
    if (
        parent is None
        or not state.chain.is_adopted(parent)
        or not lost_votes.may_extend(state, parent, 0)
    ):
        return
    parent_tick = state.chain.tick_of(parent)
    tick = None if parent_tick is None else _tick_to_propose(state, parent_tick, now)
    draft = None if tick is None else _draft(state, parent, tick)
    if draft is not None:
        digest = digest_of(draft)
        body = replace(draft, signature=state.sign(Kind.NOTARIZE, state.view, digest))
        state.store_body(BlockId(state.view, digest), body, adopt=True)
        state.cast_vote(Kind.NOTARIZE, state.view, digest, body)


def _draft(state: CoreState, parent: BlockId, tick: int) -> Proposal | None:
    """Return an unsigned child block of `parent`, or None if it cannot be built now."""
    proofs = state.chain.proofs(parent, state.view, MAX_CERTIFICATES)
    for block in _candidates(state, parent, tick):
        proposed = state.application.propose(block)
        state.pending_candidate = block if isinstance(proposed, NotYet) else None
        if not isinstance(proposed, Proposed):
            return None
        draft = Proposal(
            state.committee.epoch, state.view, parent.view, parent.digest, block.tick,
            proposed.payload, proposed.root, block.observations, proofs, state.me, bytes(64),
        )  # fmt: skip
        if fits(draft):
            return draft
    state.note(state.view, ViewEvent.PROPOSAL_TOO_LARGE, (state.me,))
    return None


def _candidates(state: CoreState, parent: BlockId, tick: int) -> Iterator[Candidate]:
    """Yield candidates for a child of `parent`, best first.

    A candidate that the application has started precedes newer ones. Otherwise a computation
    that takes longer than a tick would never finish.
    """
    draft = state.pending_candidate
    if draft is not None and (draft.view, draft.parent) == (state.view, parent.digest):
        yield draft
    for observations in state.observations.choices(tick, state.committee.quorum):
        yield Candidate(parent.digest, state.view, tick, observations)


def _tick_to_propose(state: CoreState, after: int, now: float) -> int | None:
    """Return the newest tick that can be proposed. If there is none, set a timer."""
    current = state.timing.tick_at(now)
    if current <= after:
        state.timers.set(TimerKind.PROPOSE, state.timing.start_of(after + 1))
        return None
    waits = []
    for tick in state.observations.ticks(after, current):
        ready = state.observations.ready_at(tick, state.committee.size, _grace_s(state, tick, now))
        if ready is not None and ready <= now:
            return tick
        if ready is not None:
            waits.append(ready)
    if waits:
        state.timers.set(TimerKind.PROPOSE, min(waits))
    return None


def _grace_s(state: CoreState, tick: int, now: float) -> float:
    """Return how long to wait for a tick's missing observations after those of a quorum."""
    missing = state.observations.missing(tick, state.committee.size)
    are_silent = all(state.presence.is_silent(member, now) for member in missing)
    return state.timing.grace_s if are_silent else state.timing.longest_grace_s
