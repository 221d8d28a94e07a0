"""Resend messages, request missing views and final blocks, and answer such requests."""

from keeper.common.reasons import Reason
from p2p.consensus.chain import BlockId
from p2p.consensus.effects import Broadcast, Jumped, Send
from p2p.consensus.history import answer_need, answer_sync, verify_history
from p2p.consensus.liveness import HISTORY_COST
from p2p.consensus.lost_votes import OWN_VOTE_VIEW
from p2p.consensus.state import RESEND_BOUNDS, VIEWS_KEPT, CoreState
from p2p.consensus.timers import TimerKind
from p2p.types import Heartbeat, History, Kind, Need, Sync
from p2p.wire import digest_of

SYNC_LAG = 2
"""A member whose final view is further ahead than this is asked for history."""
MAX_SYNC_VIEWS = 64
"""A keeper that is further behind than one `History` adopts the newest certified block."""


def request_history(state: CoreState, sender: int, received: Heartbeat, now: float) -> None:
    """Ask the sender of a heartbeat for final blocks if this keeper is behind it."""
    lag = received.final_view - state.chain.final.view
    is_behind = lag > SYNC_LAG or (lag > 0 and (state.missed_deadlines > 0 or state.is_stalled))
    if is_behind and state.sync_rotation.try_request(sender, now, RESEND_BOUNDS * state.bound_s):
        is_far = _is_far_behind(state, received.final_view)
        after = min(received.final_view, OWN_VOTE_VIEW) - 1 if is_far else state.chain.final.view
        state.effects.append(Send(sender, Sync(state.committee.epoch, after)))


def _is_far_behind(state: CoreState, view: int) -> bool:
    return state.timing.skips and view > state.chain.final.view + MAX_SYNC_VIEWS


def on_history(state: CoreState, sender: int, history: History, now: float) -> None:
    """Handle a member's run of final blocks."""
    if history.certificate.epoch != state.committee.epoch:
        state.refuse(sender, Reason.OTHER_EPOCH, "history")
    elif history.certificate.view <= state.chain.final.view:
        pass  # a late reply
    elif not verify_history(state.committee, state.signer, history):
        state.refuse(sender, Reason.BAD_SIGNATURE, "history")
    else:
        first, far = history.blocks[0], state.chain.final.view + VIEWS_KEPT
        if first.parent_view > far or first.parent == state.committee.config or state.is_stalled:
            skip_to(state, history)
        apply_history(state, history, now)
        if len(history.blocks) > 1 and not _is_far_behind(state, state.view):
            # Only a member that sends several blocks may be asked again at once: one that
            # sends them singly could keep us behind for ever.
            state.sync_rotation.allow(sender)


def skip_to(state: CoreState, history: History) -> None:
    """Treat the parent of a certified tail as final, skipping the unavailable blocks."""
    first, before = history.blocks[0], state.chain.final.view
    if first.parent_view > before:
        state.chain.mark_final(BlockId(first.parent_view, first.parent), tick=0)
        state.effects.append(Jumped(before, first.parent_view, first.parent))


def apply_history(state: CoreState, history: History, now: float) -> None:
    """Take the blocks and the certificate of a verified history."""
    for body in history.blocks:
        if body.view > state.chain.final.view:
            state.chain.bodies.setdefault(BlockId(body.view, digest_of(body)), body)
    state.accept_certificate(history.certificate)
    if state.timing.skips and state.chain.finalizing != history.certificate:
        # A newer certificate waits for its blocks. These blocks are final without them.
        state.writes.append(history.certificate)
        state.finalize_up_to(history.certificate)
    state.changed = True
    state.sync_rotation.next_at = now


def resend(state: CoreState, now: float) -> None:
    """Resend the messages that others may need in order to leave this view."""
    for view in (state.view - 1, state.view):
        for kind, vote in sorted(state.own_votes.get(view, {}).items()):
            body = state.chain.bodies.get(BlockId(view, vote.digest))
            is_leader = kind is Kind.NOTARIZE and body is not None and body.signer == state.me
            state.effects.append(Broadcast(body if is_leader and body else vote))
    before = state.view - 1
    certificates = [state.chain.notarized.get(before), state.chain.nullified.get(before)]
    proof = state.chain.finalizing or state.log.certificate(
        state.committee.epoch, Kind.FINALIZE, state.chain.final.view
    )
    state.effects.extend(
        Broadcast(certificate) for certificate in (*certificates, proof) if certificate is not None
    )
    state.timers.set(TimerKind.RESEND, now + RESEND_BOUNDS * state.bound_s)


def _missing_view(state: CoreState) -> tuple[int, tuple[int, ...]] | None:
    """Return the view to request and the members that must have it, or None."""
    ref = state.chain.missing_body()
    if ref is not None:
        proof = state.chain.notarized.get(ref.view)
        return ref.view, proof.signers if proof else ()
    gap = state.chain.first_gap(state.view)
    return (gap, ()) if gap is not None else None


def request_missing(state: CoreState, now: float) -> None:
    """Start or stop the timer for requesting a missing view."""
    if _missing_view(state) is None:
        state.timers.clear(TimerKind.NEED)
    elif not state.timers.is_set(TimerKind.NEED):
        state.timers.set(TimerKind.NEED, now + state.bound_s)


def send_need(state: CoreState, now: float) -> None:
    """Send a `Need` to the next member in rotation, preferring the view's signers."""
    missing = _missing_view(state)
    if missing is None or state.committee.size == 1:
        return
    view, signers = missing
    others = [i for i in range(state.committee.size) if i != state.me]
    candidates = [i for i in signers if i != state.me and not state.is_stalled] or others
    state.needs_sent += 1
    state.effects.append(
        Send(candidates[(state.needs_sent + state.me) % len(candidates)], Need(view))
    )
    request_missing(state, now)


def on_need(state: CoreState, sender: int, need: Need, now: float) -> None:
    """Answer a member's request for one view, or for its own latest vote."""
    if not state.reply_limit.try_acquire(sender, cost=1, now=now):
        state.refuse(sender, Reason.RATE_LIMITED, f"view {need.view}", need.view)
        return
    answers = answer_need(state.log, state.committee.epoch, need.view)
    if need.view == OWN_VOTE_VIEW:
        answers = (state.tally.newest_of(sender) or state.heartbeat(now),)
    state.effects.extend(Send(sender, answer) for answer in answers)


def on_sync(state: CoreState, sender: int, sync: Sync, now: float) -> None:
    """Answer a member's request for final blocks."""
    if not state.reply_limit.try_acquire(sender, HISTORY_COST, now):
        state.refuse(sender, Reason.RATE_LIMITED, "history")
        return
    answer = answer_sync(state.log, sync.epoch, sync.from_view)
    if answer is not None:
        state.effects.append(Send(sender, answer))
