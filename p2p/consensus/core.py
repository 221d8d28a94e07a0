"""The tick-simplex consensus protocol for one keeper, as a pure state machine.

                 proposal valid          q × N                     q × F
    enter v ───────────────────▶ N(v,d) ───────▶ F(v,d), enter v+1 ───────▶ final, with ancestors
       │  deadline, wrong, silent leader
       └────────────▶ Z(v) ── q × Z ──▶ enter v+1          (after f+1 × Z, vote Z too)

The votes are N (notarize block d of view v), F (finalize it) and Z (nullify: end v without a
block). At most f members are Byzantine, q is a quorum, and q equal votes form a certificate. A
block carries a quorum's observations: their signed reports of chain heads and prices for one tick.
D is the bound on message delay. The application builds and validates a block's payload, and adopts
the block by keeping the state after it. The driver does the I/O. `committee.config` is the
committee's hash, and the parent of an epoch's first block. A keeper that is behind requests one
view with a `Need`, or a run of final blocks (a `History`) with a `Sync`.

Keep two things apart when changing it. Input handlers (`messages.py`, `catch_up.py`) only record
facts in `state.py`: a vote, a certificate, a block or a timeout. All reactions to facts are in
`rules.py`. After each input, the first applicable rule runs, until none applies.

It follows Simplex (Chan, Pass, eprint 2023/463) and Commonware's specification of it. Usage:

    core = Consensus(committee, me, signer, application, log, timing)
    perform(core.start(now))
    with trio.move_on_after(core.deadline - now): sender, message = await inbox.receive()
    perform(core.receive(sender, message, now))        or, if nothing came: perform(core.tick(now))

`now` is unix time in seconds. Safety needs clocks only after a lost log (`recovery.py`).
Effects must be performed in order: `Persist` comes first and must be durable before the rest.
"""

from p2p.consensus import catch_up, lost_votes, messages, rules
from p2p.consensus.application import Application
from p2p.consensus.chain import BlockId, ConsensusChain, Start
from p2p.consensus.effects import Broadcast, Effect, Persist, Timing, ViewEvent
from p2p.consensus.history import verify_history
from p2p.consensus.inputs import (
    Close,
    Input,
    Jump,
    Observed,
    Received,
    Resume,
    Retry,
    Shown,
    Started,
    Ticked,
)
from p2p.consensus.liveness import OwnVoteCheck
from p2p.consensus.signing import VoteSigner
from p2p.consensus.state import CoreState
from p2p.consensus.timers import TimerKind
from p2p.consensus.wal import VoteLog
from p2p.types import Committee, Heartbeat, History, Kind, Message, SignedObservation
from p2p.wire import digest_of


class Consensus:
    """The interface through which a driver runs one keeper's consensus in one epoch."""

    def __init__(
        self,
        committee: Committee,
        me: int,
        signer: VoteSigner,
        application: Application,
        log: VoteLog,
        timing: Timing,
        epoch_start: Start = Start(),  # noqa: B008 - frozen
    ) -> None:
        """Create a state machine. Nothing is read or sent before `start`.

        `epoch_start` is where the previous epoch ended. If it is unknown, leave the default; the
        core learns it from the history.

        Raises:
            ValueError: the signer is not member `me`.
        """
        self.state = CoreState(committee, me, signer, application, log, timing, epoch_start)
        self.committee = committee
        self.me = me
        self.timing = timing

    @property
    def view(self) -> int:
        """Return the current view."""
        return self.state.view

    @property
    def chain(self) -> ConsensusChain:
        """Return the known blocks and certificates."""
        return self.state.chain

    @property
    def may_vote(self) -> bool:
        """Return whether this keeper signs at present."""
        return self.state.may_vote

    @property
    def has_lost_log(self) -> bool:
        """Return whether the log may lack votes of this key that still matter."""
        return self.state.has_lost_log

    @property
    def is_stalled(self) -> bool:
        """Return whether no block became final here for ten ticks."""
        return self.state.is_stalled

    @property
    def deadline(self) -> float | None:
        """Return when `tick` must be called at the latest; None before the start."""
        return self.state.timers.next()

    @property
    def final(self) -> BlockId:
        """Return the last final block."""
        return self.state.chain.final

    @property
    def unlogged_vote_view(self) -> int:
        """Return the view of an own vote that the log lacks while it blocks signing, or 0.

        Such a vote means that another keeper uses this key, or that the log is outdated.
        """
        return self.state.unlogged_vote_view if self.state.lost_log else 0

    def leader(self, view: int) -> int:
        """Return the index of a view's leader."""
        return self.state.leader(view)

    def heartbeat(self, now: float) -> Heartbeat:
        """Return a heartbeat with this keeper's progress."""
        return self.state.heartbeat(now)

    def start(self, now: float) -> tuple[Effect, ...]:
        """Resume from the log. If it does not cover this committee's epoch, wait before voting."""
        return self.step(Started(), now)

    def receive(self, sender: int, message: Message, now: float) -> tuple[Effect, ...]:
        """Handle a message from a member's authenticated link."""
        return self.step(Received(sender, message), now)

    def observe(self, observation: SignedObservation, now: float) -> tuple[Effect, ...]:
        """Handle an observation of another member or of this keeper.

        The driver passes only observations whose body the application accepts.
        """
        return self.step(Observed(observation), now)

    def tick(self, now: float) -> tuple[Effect, ...]:
        """Handle the timers that are due. This is unrelated to the ticks of observations."""
        return self.step(Ticked(), now)

    def retry(self, now: float) -> tuple[Effect, ...]:
        """Call the application again, because data that it waited for may have arrived."""
        return self.step(Retry(), now)

    def close(self, view: int, now: float) -> tuple[Effect, ...]:
        """End the epoch at a final view. Stop signing, but keep answering lagging members."""
        return self.step(Close(view), now)

    def jump(self, history: History, now: float) -> tuple[Effect, ...]:
        """Adopt a certified tail of the chain without the blocks before it, for state sync.

        A `Jumped` effect precedes the final blocks. The application has, or will fetch, the state
        after the first block's parent.
        """
        return self.step(Jump(history), now)

    def resume(self, now: float) -> tuple[Effect, ...]:
        """Help to end a halt, even if that abandons final blocks that no peer supplies."""
        return self.step(Resume(), now)

    def set_heads(self, heads: tuple[tuple[int, int], ...], now: float) -> tuple[Effect, ...]:
        """Set what heartbeats carry from now on: (chain, height) pairs."""
        return self.step(Shown(heads), now)

    def step(self, core_input: Input, now: float) -> tuple[Effect, ...]:
        """Record an input, apply the rules, and return the effects."""
        state = self.state
        state.skips.set_tick(state.timing.tick_at(now))
        _handle_clock_jump(state, now)
        match core_input:
            case Received(sender, message):
                messages.on_message(state, sender, message, now)
            case Observed(observation):
                messages.on_observation(state, observation.signer, observation, now)
            case Ticked():
                _on_time(state, now)
            case Retry():
                for ref in sorted(state.chain.adopted, key=lambda ref: ref.view):
                    state.adopt(ref, state.chain.bodies[ref])
                state.changed = True
            case Started():
                _on_start(state, now)
            case Close(view):
                _on_close(state, view)
            case Jump(history):
                if verify_history(state.committee, state.signer, history):
                    catch_up.skip_to(state, history)
                    catch_up.apply_history(state, history, now)
            case Shown(heads):  # from `set_heads`
                state.heads = heads
            case Resume():
                state.skips.on_consent()
        rules.apply_rules(state, now)
        if isinstance(core_input, Ticked) and state.timers.pop_if_due(TimerKind.HEARTBEAT, now):
            state.timers.set(TimerKind.HEARTBEAT, state.timing.beat_after(now))
            state.effects.append(Broadcast(state.heartbeat(now)))
            lost_votes.vote_to_skip(state)
            rules.apply_rules(state, now)
        writes, out = tuple(state.writes), tuple(state.effects)
        state.writes, state.effects = [], []
        return ((Persist(writes),) if writes else ()) + out


def _handle_clock_jump(state: CoreState, now: float) -> None:
    """If the clock moved backwards, shift the timers to keep their remaining durations."""
    rewind_s, state.now = state.now - now, now
    if rewind_s > 0:
        state.timers.shift(-rewind_s)
        state.sync_rotation.shift(-rewind_s)
        state.view_started_at -= rewind_s
        if state.lost_log is not None:
            state.lost_log.on_clock_rewind(state.skips.tick)


def _on_start(state: CoreState, now: float) -> None:
    restored = state.log.restore(state.committee.epoch, state.committee.config)
    if restored.final is not None:
        ref = BlockId(restored.final.view, restored.final.digest)
        state.chain.mark_final(ref, restored.final_tick)
    state.min_signing_view = max(1, state.chain.final.view)
    if not restored.opened:  # the log has no record that it holds all our votes of this epoch
        lost_votes.distrust_log(state)
    elif state.committee.size > 1:
        state.own_vote_check = OwnVoteCheck(
            log_is_empty=not restored.votes and restored.final is None
        )
    for vote in restored.votes:
        state.own_votes.setdefault(vote.view, {})[vote.kind] = vote
        state.tally.add(vote)
    for certificate in restored.certificates:
        state.chain.add_certificate(certificate)
        state.close_skipped_views(certificate)
    for body in restored.proposals:
        ref = BlockId(body.view, digest_of(body))
        state.chain.bodies[ref] = body
        state.logged_blocks.add(ref)
    state.first_view = max([1, *state.own_votes])
    state.presence.start(now)
    state.skips.start()
    state.timers.set(TimerKind.HEARTBEAT, now)
    state.changed = True


def _on_time(state: CoreState, now: float) -> None:
    timers = state.timers
    if timers.pop_if_due(TimerKind.DEADLINE, now):
        state.missed_deadlines += 1
        state.timeout.failed()
        state.note(state.view, ViewEvent.TIMEOUT, (state.leader(state.view),))
        state.must_nullify = state.changed = True
    if timers.pop_if_due(TimerKind.RESEND, now):
        catch_up.resend(state, now)
    if timers.pop_if_due(TimerKind.NEED, now):
        catch_up.send_need(state, now)
    if timers.pop_if_due(TimerKind.PROPOSE, now):
        state.changed = True
    if timers.pop_if_due(TimerKind.OWN_VOTE_WAIT, now):
        state.own_vote_check, state.changed = None, True


def _on_close(state: CoreState, view: int) -> None:
    state.closed_at = view
    state.timers.clear(TimerKind.DEADLINE, TimerKind.RESEND, TimerKind.PROPOSE)
    proof = state.log.certificate(state.committee.epoch, Kind.FINALIZE, state.chain.final.view)
    if proof is not None:
        state.effects.append(Broadcast(proof))
