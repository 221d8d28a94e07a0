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

Keep two things apart when changing it. Input handlers only record facts: a vote, a certificate, a
block or a timeout. All reactions to facts are in `RULES`. After each input, the first applicable
rule runs, until none applies. docs/explanation/consensus.md lists `RULES` as a table.

It follows Simplex (Chan, Pass, eprint 2023/463) and Commonware's specification of it. Usage:

    core = Consensus(committee, me, signer, application, log, timing)
    perform(core.start(now))
    with trio.move_on_after(core.deadline - now): sender, message = await inbox.receive()
    perform(core.receive(sender, message, now))        or, if nothing came: perform(core.tick(now))

`now` is unix time in seconds. Safety needs clocks only after a lost log (`recovery.py`).
Effects must be performed in order: `Persist` comes first and must be durable before the rest.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace

from keeper.common.reasons import Reason
from p2p.consensus.application import (
    Application,
    Candidate,
    NotYet,
    Proposed,
    Valid,
    Wrong,
    candidate_of,
    safe_validate,
)
from p2p.consensus.chain import BlockId, ConsensusChain, Start
from p2p.consensus.effects import (
    Broadcast,
    Effect,
    Equivocated,
    Jumped,
    Noted,
    Persist,
    Refused,
    Send,
    Timing,
    ViewEvent,
)
from p2p.consensus.history import (
    answer_need,
    answer_sync,
    finalized_of,
    verify_history,
    without_certificates,
)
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
from p2p.consensus.liveness import (
    HISTORY_COST,
    OwnVoteCheck,
    Presence,
    ReplyRateLimit,
    SyncRotation,
    ViewTimeout,
)
from p2p.consensus.observations import Observations
from p2p.consensus.recovery import LostLog, Skips, is_reserved, is_skip_view, witnesses_needed
from p2p.consensus.signing import VoteSigner, verify_observation, vote_hash
from p2p.consensus.timers import TimerKind, Timers
from p2p.consensus.voting import (
    Evidence,
    VoteTally,
    certificate_of,
    leader_of,
    may_sign,
    verify_certificate,
)
from p2p.consensus.wal import Final, OpenedLog, Record, VoteLog
from p2p.types import (
    NO_DIGEST,
    VERSION,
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
from p2p.wire import MAX_CERTIFICATES, digest_of, fits

VIEWS_AHEAD = 8
"""Votes and proposals further ahead are dropped. A keeper that is so far behind syncs instead."""
VIEWS_KEPT = 16
"""Past views whose votes are still counted, so that a late conflicting vote is detected."""
VIEW_BOUNDS = 3
"""A view's timeout in units of D: observations, proposal and votes each take one."""
OWN_VOTE_VIEW = 2**63 - 1
"""A `Need` for this unreachable view requests the sender's own latest vote. Older releases find no
such view and send no reply.
"""
OWN_VOTE_WAIT_BOUNDS = 12
"""After a start, a keeper waits this many D for others to return votes that its log has lost.
Voting two seconds later is cheaper than being slashed.
"""
RESEND_BOUNDS = 2
"""Messages are resent at this interval, in units of D, until the view ends."""
MAX_RELAYING_COMMITTEE = 4
"""Largest committee whose members relay each other's votes, so that two fast links can bypass a
slow one. It costs 16 more messages per view at n = 4, where a slow link matters most, and 185 at
n = 7.
"""
SYNC_LAG = 2
"""A member whose final view is further ahead than this is asked for history."""
MAX_SYNC_VIEWS = 64
"""A keeper that is further behind than one `History` adopts the newest certified block."""
_CERTIFIED_EVENTS = {
    Kind.NOTARIZE: ViewEvent.NOTARIZED,
    Kind.NULLIFY: ViewEvent.NULLIFIED,
    Kind.FINALIZE: ViewEvent.FINALIZED,
}


class Consensus:
    """One keeper's consensus state in one epoch.

    Invariants: in each view this keeper signs at most one digest over {N, F}, and never both Z and
    F. Each vote, except one to skip views, is in a `Persist` that precedes its message. `view` and
    the final view never decrease.
    """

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
        if committee.members[me].address != signer.address:
            raise ValueError(f"signer 0x{signer.address.hex()} is not member {me}")
        self.committee, self.me, self.timing = committee, me, timing
        self.chain = ConsensusChain(BlockId(epoch_start.view, committee.config), epoch_start.tick)
        self.view = 0
        self.closed_at: int | None = None
        self.heads: tuple[tuple[int, int], ...] = ()
        self._signer, self._application, self._log = signer, application, log
        self._now = 0.0
        self._timers = Timers()
        # messages from other members
        self._tally = VoteTally(committee)
        self._observations = Observations()
        self._proposals: dict[int, Proposal] = {}
        """Blocks of this view and later ones that await validation."""
        self._presence = Presence(committee, me, timing.skip_s)
        self._reply_limit = ReplyRateLimit(RESEND_BOUNDS * timing.bound_s)
        self._sync_rotation = SyncRotation(turns=committee.faults + 2)
        self._needs_sent = 0
        # this keeper's own votes
        self._own_votes: dict[int, dict[Kind, Vote]] = {}
        self._min_signing_view = 1
        """This keeper signs nothing below this view, because it no longer knows its votes there."""
        self._logged_blocks: set[BlockId] = set()
        self._lost_log: LostLog | None = None
        """Blocks signing while the log may lack votes of this key, until they cannot matter."""
        self._own_vote_check: OwnVoteCheck | None = None
        """Blocks signing after a start, while the others return this keeper's latest vote."""
        self._unlogged_vote_view = 0
        self._skips = Skips(committee)
        # state of the current view
        self._first_view = 1
        self._must_nullify = False
        """The view timed out, its block is invalid, or its leader is silent."""
        self._timeout = ViewTimeout(timing.bound_s, timing.max_steps)
        self._missed_deadlines = 0
        """Deadlines missed since the last finality."""
        self._pending_candidate: Candidate | None = None
        """The candidate that the application is computing for this keeper's proposal."""
        self._view_started_at = 0.0
        self._to_finalize: dict[int, bytes] = {}
        """View → digest of notarized blocks for which this keeper has not voted F yet."""
        self._changed = False
        """The state changed, so the rules must be evaluated."""
        self._writes: list[Record] = []
        self._effects: list[Effect] = []

    # driver interface

    @property
    def deadline(self) -> float | None:
        """Return when `tick` must be called at the latest; None before the start."""
        return self._timers.next()

    @property
    def final(self) -> BlockId:
        """Return the last final block."""
        return self.chain.final

    @property
    def may_vote(self) -> bool:
        """Return whether this keeper signs at present."""
        is_waiting = self._lost_log is not None and self._lost_log.skipped_to is None
        return self.closed_at is None and self._own_vote_check is None and not is_waiting

    @property
    def has_lost_log(self) -> bool:
        """Return whether the log may lack votes of this key that still matter."""
        return self._lost_log is not None

    @property
    def is_stalled(self) -> bool:
        """Return whether no block became final here for ten ticks."""
        return self.timing.skips and self._skips.is_stalled

    @property
    def unlogged_vote_view(self) -> int:
        """Return the view of an own vote that the log lacks while it blocks signing, or 0.

        Such a vote means that another keeper uses this key, or that the log is outdated.
        """
        return self._unlogged_vote_view if self._lost_log else 0

    def leader(self, view: int) -> int:
        """Return the index of a view's leader."""
        return leader_of(self.committee.config, view, self.committee.size)

    def heartbeat(self, now: float) -> Heartbeat:
        """Return a heartbeat with this keeper's progress."""
        final = self.chain.final
        return Heartbeat(
            self.committee.epoch, self.committee.config, self.view, final.view, final.digest,
            self.heads, VERSION, max(0, int(now * 1000)),
        )  # fmt: skip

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
        self._skips.set_tick(self.timing.tick_at(now))
        self._handle_clock_jump(now)
        match core_input:
            case Received(sender, message):
                self._on_message(sender, message, now)
            case Observed(observation):
                self._on_observation(observation.signer, observation, now)
            case Ticked():
                self._on_time(now)
            case Retry():
                for ref in sorted(self.chain.adopted, key=lambda ref: ref.view):
                    self._adopt(ref, self.chain.bodies[ref])
                self._changed = True
            case Started():
                self._on_start(now)
            case Close(view):
                self._on_close(view)
            case Jump(history):
                if verify_history(self.committee, self._signer, history):
                    self._skip_to(history)
                    self._apply_history(history, now)
            case Shown(heads):  # from `set_heads`
                self.heads = heads
            case Resume():
                self._skips.on_consent()
        self._apply_rules(now)
        if isinstance(core_input, Ticked) and self._timers.pop_if_due(TimerKind.HEARTBEAT, now):
            self._timers.set(TimerKind.HEARTBEAT, self.timing.beat_after(now))
            self._effects.append(Broadcast(self.heartbeat(now)))
            self._vote_to_skip()
            self._apply_rules(now)
        writes, out = tuple(self._writes), tuple(self._effects)
        self._writes, self._effects = [], []
        return ((Persist(writes),) if writes else ()) + out

    def _apply_rules(self, now: float) -> None:
        """Run the first applicable rule repeatedly until none applies."""
        changed = self._changed
        while self._changed:
            self._changed = False
            for rule in RULES:
                rule.act(self, now)
                if self._changed:
                    break
        if changed:
            self._request_missing(now)

    def _handle_clock_jump(self, now: float) -> None:
        """If the clock moved backwards, shift the timers to keep their remaining durations."""
        rewind_s, self._now = self._now - now, now
        if rewind_s > 0:
            self._timers.shift(-rewind_s)
            self._sync_rotation.shift(-rewind_s)
            self._view_started_at -= rewind_s
            if self._lost_log is not None:
                self._lost_log.on_clock_rewind(self._skips.tick)

    @property
    def _bound_s(self) -> float:
        """Return D, the message delay bound, as estimated from recent views."""
        return self._timeout.network_bound_s

    # input handlers: timers and the driver

    def _on_start(self, now: float) -> None:
        restored = self._log.restore(self.committee.epoch, self.committee.config)
        if restored.final is not None:
            ref = BlockId(restored.final.view, restored.final.digest)
            self.chain.mark_final(ref, restored.final_tick)
        self._min_signing_view = max(1, self.chain.final.view)
        if not restored.opened:  # the log has no record that it holds all our votes of this epoch
            self._distrust_log()
        elif self.committee.size > 1:
            self._own_vote_check = OwnVoteCheck(
                log_is_empty=not restored.votes and restored.final is None
            )
        for vote in restored.votes:
            self._own_votes.setdefault(vote.view, {})[vote.kind] = vote
            self._tally.add(vote)
        for certificate in restored.certificates:
            self.chain.add_certificate(certificate)
            self._close_skipped_views(certificate)
        for body in restored.proposals:
            ref = BlockId(body.view, digest_of(body))
            self.chain.bodies[ref] = body
            self._logged_blocks.add(ref)
        self._first_view = max([1, *self._own_votes])
        self._presence.start(now)
        self._skips.start()
        self._timers.set(TimerKind.HEARTBEAT, now)
        self._changed = True

    def _on_time(self, now: float) -> None:
        timers = self._timers
        if timers.pop_if_due(TimerKind.DEADLINE, now):
            self._missed_deadlines += 1
            self._timeout.failed()
            self._note(self.view, ViewEvent.TIMEOUT, (self.leader(self.view),))
            self._must_nullify = self._changed = True
        if timers.pop_if_due(TimerKind.RESEND, now):
            self._resend(now)
        if timers.pop_if_due(TimerKind.NEED, now):
            self._send_need(now)
        if timers.pop_if_due(TimerKind.PROPOSE, now):
            self._changed = True
        if timers.pop_if_due(TimerKind.OWN_VOTE_WAIT, now):
            self._own_vote_check, self._changed = None, True

    def _on_close(self, view: int) -> None:
        self.closed_at = view
        self._timers.clear(TimerKind.DEADLINE, TimerKind.RESEND, TimerKind.PROPOSE)
        proof = self._log.certificate(self.committee.epoch, Kind.FINALIZE, self.chain.final.view)
        if proof is not None:
            self._effects.append(Broadcast(proof))

    # input handlers: messages

    def _on_message(self, sender: int, message: Message, now: float) -> None:
        self._presence.on_message(sender, now)
        self._request_own_votes(sender, now)
        match message:
            case Vote():
                self._on_vote(sender, message)
            case Certificate():
                self._on_certificate(sender, message)
            case Proposal():
                self._on_proposal(sender, message)
            case SignedObservation():
                self._on_observation(sender, message, now)
            case Need():
                self._on_need(sender, message, now)
            case Sync():
                self._on_sync(sender, message, now)
            case History():
                self._on_history(sender, message, now)
            case Heartbeat():
                self._on_heartbeat(sender, message, now)

    def _on_vote(self, sender: int, vote: Vote) -> None:
        if vote.epoch != self.committee.epoch:
            self._refuse(sender, Reason.OTHER_EPOCH)
        elif vote.signer >= self.committee.size:
            self._refuse(sender, Reason.NOT_A_MEMBER, f"vote in view {vote.view}", vote.view)
        elif vote.signer not in (sender, self.me) and not self._is_relaying:
            self._refuse(sender, Reason.BAD_SIGNATURE, "a vote is sent by its signer")
        elif vote.view > self.view + VIEWS_AHEAD:
            self._on_distant_vote(sender, vote)
        elif vote.view < self.view - VIEWS_KEPT:
            self._refuse(sender, Reason.STALE, f"view {vote.view}", vote.view)
        elif not self._tally.is_relevant(vote) or self._is_redundant(vote):
            pass  # a duplicate, or already covered by a certificate
        elif not self._is_signed(vote):
            self._refuse(sender, Reason.BAD_SIGNATURE, f"vote in view {vote.view}", vote.view)
        elif vote.signer == self.me:
            self._check_own_vote(vote)
        else:
            self._count(vote)
            if not self._is_redundant(vote):
                self._relay(sender, vote)

    def _on_distant_vote(self, sender: int, vote: Vote) -> None:
        """Refuse a vote that is far ahead, unless it is one to skip views, or this keeper's own."""
        is_skip = self._skips.is_current(vote.kind, vote.view)
        if not self.timing.skips or not (is_skip or vote.signer == self.me):
            self._refuse(sender, Reason.TOO_FAR_AHEAD, f"view {vote.view}", vote.view)
        elif self._skips.votes.contains(vote):
            pass  # a duplicate
        elif not self._is_signed(vote):
            self._refuse(sender, Reason.BAD_SIGNATURE, f"vote in view {vote.view}", vote.view)
        elif is_skip:
            self._count_skip(vote)
        else:
            self._check_own_vote(vote)

    @property
    def _is_relaying(self) -> bool:
        return self.committee.size <= MAX_RELAYING_COMMITTEE

    def _relay(self, sender: int, message: Vote | Proposal) -> None:
        """In a small committee, relay a message that came directly from its signer."""
        if self._is_relaying and sender == message.signer:
            others = set(range(self.committee.size)) - {self.me, sender}
            self._effects.extend(Send(other, message) for other in sorted(others))

    def _is_redundant(self, vote: Vote) -> bool:
        return self.chain.is_redundant(vote.kind, vote.view) and not self._tally.contradicts(vote)

    def _count(self, vote: Vote) -> None:
        """Count a vote; a quorum of equal ones is a certificate."""
        counted = self._tally.add(vote)
        self._report_equivocation(vote, counted.contradicts)
        if not counted.is_new:
            return
        if counted.count >= self.committee.quorum:
            self._accept_certificate(
                certificate_of(self._tally.votes(vote.kind, vote.view, vote.digest))
            )
        elif vote.kind is Kind.NULLIFY and counted.count > self.committee.faults:
            self._changed = True
        elif self.has_lost_log and self.may_vote:
            self._changed = True  # it may be the last witness that this keeper waits for

    def _report_equivocation(self, vote: Vote, contradicted: Vote | None) -> None:
        if contradicted is None:
            return
        evidence = Evidence(self.committee.config, contradicted, vote)
        self._writes.append(evidence)
        self._effects.append(Equivocated(evidence))
        self._note(vote.view, ViewEvent.EQUIVOCATION, (vote.signer,))

    def _on_certificate(self, sender: int, certificate: Certificate) -> None:
        if certificate.epoch != self.committee.epoch:
            self._refuse(sender, Reason.OTHER_EPOCH)
            return
        if self.chain.is_redundant(certificate.kind, certificate.view):
            return
        known = self._tally.votes(certificate.kind, certificate.view, certificate.digest)
        if len(certificate.signatures) < self.committee.quorum:
            self._refuse(sender, Reason.BELOW_QUORUM, f"view {certificate.view}", certificate.view)
        elif not verify_certificate(self.committee, self._signer, certificate, known):
            self._refuse(
                sender,
                Reason.BAD_SIGNATURE,
                f"certificate of view {certificate.view}",
                certificate.view,
            )
        else:
            self._tally_signers(certificate)
            self._accept_certificate(certificate)

    def _tally_signers(self, certificate: Certificate) -> None:
        """Add a certificate's votes to the tally, which detects signers that equivocated."""
        if not self.view - VIEWS_KEPT <= certificate.view <= self.view + VIEWS_AHEAD:
            return
        for signer, signature in zip(certificate.signers, certificate.signatures, strict=True):
            vote = Vote(
                certificate.epoch, certificate.kind, certificate.view, certificate.digest, signer,
                signature,
            )  # fmt: skip
            if signer == self.me:
                self._check_own_vote(vote)
            elif self._tally.is_relevant(vote):
                self._report_equivocation(vote, self._tally.add(vote).contradicts)

    def _accept_certificate(self, certificate: Certificate) -> None:
        """Store a verified certificate and broadcast it if it is new."""
        if not self.chain.add_certificate(certificate):
            return
        self._changed = True
        self._writes.append(certificate)
        self._effects.append(Broadcast(certificate))
        self._note(certificate.view, _CERTIFIED_EVENTS[certificate.kind], certificate.signers)
        if certificate.kind is Kind.NOTARIZE:
            self._to_finalize[certificate.view] = certificate.digest
            if certificate.view == self.view:
                self._timeout.succeeded(VIEW_BOUNDS, self._now - self._view_started_at)
        elif certificate.kind is Kind.FINALIZE:
            self._missed_deadlines = 0
        elif self.timing.skips and self._skips.is_current(certificate.kind, certificate.view):
            self._skips.on_skip()
            self.chain.abandons = self._skips.has_consent
            if self._lost_log is not None:
                self._lost_log.on_skip(certificate.view)
        self._close_skipped_views(certificate)

    def _on_proposal(self, sender: int, body: Proposal) -> None:
        if body.epoch != self.committee.epoch:
            self._refuse(sender, Reason.OTHER_EPOCH)
        elif body.signer != self.leader(body.view):
            self._refuse(sender, Reason.WRONG_LEADER, f"view {body.view}", body.view)
        elif body.view <= self.chain.final.view:
            pass  # a late reply
        elif body.view > self.view + VIEWS_AHEAD and not self._needs_body(body):
            self._refuse(sender, Reason.TOO_FAR_AHEAD, f"view {body.view}", body.view)
        else:
            self._accept_proposal(sender, body)

    def _needs_body(self, body: Proposal) -> bool:
        return self.chain.missing_body() == BlockId(body.view, digest_of(body))

    def _accept_proposal(self, sender: int, body: Proposal) -> None:
        ref = BlockId(body.view, digest_of(body))
        vote = Vote(
            body.epoch, Kind.NOTARIZE, body.view, ref.digest, body.signer, body.signature
        )  # fmt: skip
        known = self._tally.contains(vote)
        if not known and not self._is_signed(vote):
            self._refuse(sender, Reason.BAD_SIGNATURE, f"proposal of view {body.view}", body.view)
            return
        for certificate in body.certificates:
            self._on_certificate(sender, certificate)
        same_view = [block_id for block_id in self.chain.bodies if block_id.view == ref.view]
        if ref not in self.chain.bodies and (
            not same_view
            or self.chain.certified(ref.view) == ref
            or self.chain.missing_body() == ref
        ):
            self._note(body.view, ViewEvent.PROPOSAL, (body.signer,))
            self.chain.bodies[ref] = body
            # Without its certificates: they may be unchecked, and peers hold the sender of an
            # invalid one responsible for it.
            self._relay(sender, without_certificates(body))
        if body.signer == self.me:
            self._check_own_vote(vote)
        elif not known:
            self._count(vote)
        if body.view >= self.view and ref in self.chain.bodies:
            self._proposals.setdefault(body.view, body)
        self._changed = True

    def _on_observation(self, sender: int, observation: SignedObservation, now: float) -> None:
        current = self.timing.tick_at(now)
        if observation.epoch != self.committee.epoch:
            self._refuse(sender, Reason.OTHER_EPOCH, f"epoch {observation.epoch}")
        elif observation.config != self.committee.config:
            self._refuse(sender, Reason.WRONG_CONFIG, f"epoch {observation.epoch}")
        elif not self._observations.needs(observation, current):
            pass  # a duplicate, or outside the tick window
        elif not verify_observation(self.committee, self._signer, observation):
            self._refuse(sender, Reason.BAD_SIGNATURE, f"observation of tick {observation.tick}")
        else:
            self._observations.prune(current)
            self._observations.add(observation, now, self.committee.quorum)
            self._changed |= self.leader(self.view) == self.me

    def _on_heartbeat(self, sender: int, received: Heartbeat, now: float) -> None:
        if received.epoch != self.committee.epoch:
            self._refuse(sender, Reason.OTHER_EPOCH, f"epoch {received.epoch}")
            return
        if received.config != self.committee.config:
            self._refuse(sender, Reason.WRONG_CONFIG, f"epoch {received.epoch}")
            return
        if self._lost_log is not None:
            stated_tick = self.timing.tick_at(received.clock_ms / 1000)
            self._lost_log.claim(sender, received.view, stated_tick)
            self._changed = True
        if (
            self._own_vote_check is not None
            and received.final_digest == self.committee.config
            and self._own_vote_check.is_over(sender, self.committee.quorum)
        ):
            self._timers.clear(TimerKind.OWN_VOTE_WAIT)
            self._own_vote_check, self._changed = None, True
        lag = received.final_view - self.chain.final.view
        is_behind = lag > SYNC_LAG or (lag > 0 and (self._missed_deadlines > 0 or self.is_stalled))
        if is_behind and self._sync_rotation.try_request(
            sender, now, RESEND_BOUNDS * self._bound_s
        ):
            is_far = self._is_far_behind(received.final_view)
            after = min(received.final_view, OWN_VOTE_VIEW) - 1 if is_far else self.chain.final.view
            self._effects.append(Send(sender, Sync(self.committee.epoch, after)))

    def _is_far_behind(self, view: int) -> bool:
        return self.timing.skips and view > self.chain.final.view + MAX_SYNC_VIEWS

    # input handlers: history for a lagging keeper

    def _on_history(self, sender: int, history: History, now: float) -> None:
        if history.certificate.epoch != self.committee.epoch:
            self._refuse(sender, Reason.OTHER_EPOCH, "history")
        elif history.certificate.view <= self.chain.final.view:
            pass  # a late reply
        elif not verify_history(self.committee, self._signer, history):
            self._refuse(sender, Reason.BAD_SIGNATURE, "history")
        else:
            first, far = history.blocks[0], self.chain.final.view + VIEWS_KEPT
            if first.parent_view > far or first.parent == self.committee.config or self.is_stalled:
                self._skip_to(history)
            self._apply_history(history, now)
            if len(history.blocks) > 1 and not self._is_far_behind(self.view):
                # Only a member that sends several blocks may be asked again at once: one that
                # sends them singly could keep us behind for ever.
                self._sync_rotation.allow(sender)

    def _skip_to(self, history: History) -> None:
        """Treat the parent of a certified tail as final, skipping the unavailable blocks."""
        first, before = history.blocks[0], self.chain.final.view
        if first.parent_view > before:
            self.chain.mark_final(BlockId(first.parent_view, first.parent), tick=0)
            self._effects.append(Jumped(before, first.parent_view, first.parent))

    def _apply_history(self, history: History, now: float) -> None:
        for body in history.blocks:
            if body.view > self.chain.final.view:
                self.chain.bodies.setdefault(BlockId(body.view, digest_of(body)), body)
        self._accept_certificate(history.certificate)
        if self.timing.skips and self.chain.finalizing != history.certificate:
            # A newer certificate waits for its blocks. These blocks are final without them.
            self._writes.append(history.certificate)
            self._finalize_up_to(history.certificate)
        self._changed = True
        self._sync_rotation.next_at = now

    # input handlers: own votes that the log has lost

    def _request_own_votes(self, member: int, now: float) -> None:
        """After a start, ask each member once for our latest vote, when it is first heard."""
        if self._own_vote_check is None or not self._own_vote_check.should_ask(member):
            return
        self._effects.append(Send(member, Need(OWN_VOTE_VIEW)))
        if self._own_vote_check.asked == self.committee.quorum - 1:
            self._timers.set(TimerKind.OWN_VOTE_WAIT, now + OWN_VOTE_WAIT_BOUNDS * self._bound_s)

    def _check_own_vote(self, vote: Vote) -> None:
        """Stop signing if a vote has our signature but is not in the log.

        Either another keeper uses this key, or an old copy of the log was restored. Each newer such
        vote restarts the wait, so of two keepers with one key, the later one never votes.
        """
        known = vote.kind in self._own_votes.get(vote.view, {})
        if known or vote.view < self._min_signing_view or vote.view <= self._unlogged_vote_view:
            return
        if self.timing.skips and is_skip_view(vote.view):
            return  # votes to skip are not logged
        self._unlogged_vote_view = vote.view
        self._distrust_log()
        self._note(vote.view, ViewEvent.OWN_VOTE_UNKNOWN, (self.me,))

    def _distrust_log(self) -> None:
        tick, self._own_vote_check = self._skips.tick, None
        self._lost_log = LostLog(self.committee, tick, needs_new_block=self.timing.skips)

    # skipping to unused views; see `recovery.py`

    def _vote_to_skip(self) -> None:
        """With each heartbeat of a stalled keeper, request a skip or support a peer's request."""
        if not self.is_stalled or self.closed_at is not None:
            return
        skips = self._skips
        if notarized := self.chain.before_skip():  # the next leader must extend the highest
            self._effects.append(Broadcast(self.chain.notarized[max(notarized)]))
        lacks_quorum = skips.is_view_stuck and self._timers.is_set(TimerKind.RESEND)
        if not (lacks_quorum or skips.has_consent):
            return
        # If this keeper sees no way to resume, an honest member must be among those that ask.
        requested = skips.requested(by=1 if self._can_resume() else self.committee.faults + 1)
        for view in sorted(requested | ({skips.view} if self._needs_skip() else set())):
            if view > self.view:
                signature = self._sign(Kind.NULLIFY, view, NO_DIGEST)
                vote = Vote(self.committee.epoch, Kind.NULLIFY, view, NO_DIGEST, self.me, signature)
                self._effects.append(Broadcast(vote))
                self._count_skip(vote)

    def _needs_skip(self) -> bool:
        skips, lost = self._skips, self._lost_log
        if lost is None or lost.skipped_to is not None:
            return skips.awaits_skip
        return self._can_resume() and lost.is_unused(skips.view)

    def _can_resume(self) -> bool:
        """Return whether members without their logs could vote for a block after a skip."""
        voters = self._tally.count(Kind.NULLIFY, self.view)
        return self._skips.has_consent or voters >= witnesses_needed(self.committee)

    def _count_skip(self, vote: Vote) -> None:
        if self._skips.votes.add(vote).count >= self.committee.quorum:
            self._accept_certificate(certificate_of(self._skips.votes.votes(vote.kind, vote.view)))

    def _close_skipped_views(self, certificate: Certificate) -> None:
        view = certificate.view
        if self.timing.skips and certificate.kind is Kind.NULLIFY and is_skip_view(view):
            self.chain.skipped_to = max(self.chain.skipped_to, view)
            self._min_signing_view = max(self._min_signing_view, view)

    def _is_reserved(self, view: int) -> bool:
        return self.timing.skips and is_reserved(view)

    def _may_extend(self, parent: BlockId, witnesses: int) -> bool:
        """Return whether a child of `parent` cannot omit a block that lost votes made final."""
        lost = self._lost_log
        if lost is None or self._skips.has_consent:
            return True
        is_after_skip = lost.skipped_to is not None and parent.view > lost.skipped_to
        return is_after_skip or witnesses >= witnesses_needed(self.committee)

    # rules; `RULES` lists their conditions

    def _vote_to_finalize(self, now: float) -> None:
        if self.may_vote and self._to_finalize:
            certified, self._to_finalize = self._to_finalize, {}
            for view, digest in sorted(certified.items()):
                self._cast_vote(Kind.FINALIZE, view, digest)

    def _finalize(self, now: float) -> None:
        if self.chain.finalizing is not None:
            self._finalize_up_to(self.chain.finalizing)

    def _finalize_up_to(self, tip: Certificate) -> None:
        for ref in self.chain.path(BlockId(tip.view, tip.digest)) or ():
            body = self.chain.bodies[ref]
            self._store_body(ref, body, adopt=True)
            self._writes.append(Final(body.epoch, ref.view, ref.digest))
            self._effects.append(finalized_of(body, ref.digest, tip))
            self.chain.mark_final(ref, body.tick)
            self._skips.on_final(body.tick)
            self.chain.abandons &= self._skips.has_consent
            if self._lost_log is not None:
                self._lost_log.on_final(ref.view, body.tick)

    def _adopt_certified(self, now: float) -> None:
        while ready := self.chain.adoptable():
            for ref in ready:
                self._store_body(ref, self.chain.bodies[ref], adopt=True)

    def _resume_signing(self, now: float) -> None:
        final = self.chain.final.view
        if self._lost_log and self._lost_log.is_over(self.chain.highest_certified(), final):
            self._lost_log = None
            self._min_signing_view = max(self._min_signing_view, final + 1)
            self._writes.append(OpenedLog(self.committee.config))
            self._note(self.view, ViewEvent.VOTING_RESUMED, (self.me,))

    def _advance(self, now: float) -> None:
        view = max(self.chain.highest_certified() + 1, self._first_view)
        if view <= self.view:
            return
        self.view, self._must_nullify, self._changed = view, False, True
        self._timers.clear(TimerKind.DEADLINE, TimerKind.RESEND, TimerKind.PROPOSE)
        self._prune(view)
        self._skips.on_view()
        if self.closed_at is not None:
            return
        leader = self.leader(view)
        self._note(view, ViewEvent.ENTERED, (leader,))
        if self._is_reserved(view):
            self._must_nullify = True
            return
        if self._presence.is_silent(leader, now):
            self._note(view, ViewEvent.LEADER_INACTIVE, (leader,))
            self._must_nullify = True
            return
        parent = self.chain.parent_for(view)
        tick = self.chain.tick_of(parent) if parent else None
        starts_at = now if tick is None else max(now, self.timing.start_of(tick + 1))
        self._view_started_at = starts_at
        # The grace is how long a leader with a quorum of observations waits for the rest.
        timeout = self.timing.longest_grace_s + VIEW_BOUNDS * self._timeout.bound_s
        self._timers.set(TimerKind.DEADLINE, starts_at + timeout)

    def _prune(self, view: int) -> None:
        low = view - VIEWS_KEPT
        self._min_signing_view = max(self._min_signing_view, low)
        self._tally.prune(low)
        self._own_votes = {old: votes for old, votes in self._own_votes.items() if old >= low}
        self._to_finalize = {old: digest for old, digest in self._to_finalize.items() if old >= low}
        self._proposals = {old: body for old, body in self._proposals.items() if old >= view}
        self.chain.drop_rejected(low, self._logged_blocks)
        self._logged_blocks = {
            ref for ref in self._logged_blocks if ref.view >= self.chain.final.view
        }

    def _vote_to_nullify(self, now: float) -> None:
        follows_others = self._tally.count(Kind.NULLIFY, self.view) > self.committee.faults
        if self.closed_at is None and (self._must_nullify or follows_others):
            self._timers.clear(TimerKind.DEADLINE)
            if not self._timers.is_set(TimerKind.RESEND):
                self._timers.set(TimerKind.RESEND, now + RESEND_BOUNDS * self._bound_s)
            self._cast_vote(Kind.NULLIFY, self.view, NO_DIGEST)

    def _vote_to_notarize(self, now: float) -> None:
        body = self._proposals.get(self.view)
        if body is None or Kind.NOTARIZE in self._own_votes.get(self.view, {}) or not self.may_vote:
            return
        parent = BlockId(body.parent_view, body.parent)
        # A parent is justified if it is certified and every view in between was nullified.
        if not self.chain.justifies(parent, body.view) or not self.chain.is_adopted(parent):
            return
        witnesses = self._tally.count(Kind.NOTARIZE, body.view, digest_of(body))
        if not self._may_extend(parent, witnesses):
            return
        verdict = self._validate(body, parent)
        match verdict:
            case Valid():
                ref = BlockId(body.view, digest_of(body))
                self._store_body(ref, body, adopt=True)
                self._cast_vote(Kind.NOTARIZE, ref.view, ref.digest)
            case Wrong():
                self._note(
                    body.view,
                    f"{ViewEvent.INVALID_BLOCK}: {verdict.reason}",
                    (body.signer,),
                    verdict.detail,
                )
                del self._proposals[body.view]
                self._must_nullify = self._changed = True
            case NotYet():
                if verdict.missing:
                    self._note(body.view, ViewEvent.DATA_MISSING, (self.me,), verdict.missing)

    def _validate(self, body: Proposal, parent: BlockId) -> Valid | Wrong | NotYet:
        """Validate a block before voting for it."""
        observations = body.observations
        signers = {observation.signer for observation in observations}
        if len(signers) != len(observations) or len(observations) < self.committee.quorum:
            return Wrong(Reason.WRONG_OBSERVATIONS, "too few or repeated")
        if any(observation.tick != body.tick for observation in observations):
            return Wrong(Reason.WRONG_OBSERVATIONS, "of another tick")
        parent_tick = self.chain.tick_of(parent)
        if parent_tick is None or body.tick <= parent_tick:
            return Wrong(Reason.WRONG_OBSERVATIONS, f"tick {body.tick} after {parent_tick}")
        for observation in observations:
            if not self._observations.is_verified(observation) and not verify_observation(
                self.committee, self._signer, observation
            ):
                return Wrong(Reason.WRONG_OBSERVATIONS, f"signature of member {observation.signer}")
        verdict = safe_validate(self._application, candidate_of(body))
        if isinstance(verdict, Valid) and verdict.root != body.root:
            return Wrong(Reason.WRONG_DECISIONS, "root")
        return verdict

    def _propose(self, now: float) -> None:
        self._timers.clear(TimerKind.PROPOSE)
        if self.leader(self.view) != self.me or self.view in self._own_votes or not self.may_vote:
            return
        parent = self.chain.parent_for(self.view)
        if parent is None or not self.chain.is_adopted(parent) or not self._may_extend(parent, 0):
            return
        parent_tick = self.chain.tick_of(parent)
        tick = None if parent_tick is None else self._tick_to_propose(parent_tick, now)
        draft = None if tick is None else self._draft(parent, tick)
        if draft is not None:
            digest = digest_of(draft)
            body = replace(draft, signature=self._sign(Kind.NOTARIZE, self.view, digest))
            self._store_body(BlockId(self.view, digest), body, adopt=True)
            self._cast_vote(Kind.NOTARIZE, self.view, digest, body)

    def _draft(self, parent: BlockId, tick: int) -> Proposal | None:
        """Return an unsigned child block of `parent`, or None if it cannot be built now."""
        proofs = self.chain.proofs(parent, self.view, MAX_CERTIFICATES)
        for block in self._candidates(parent, tick):
            proposed = self._application.propose(block)
            self._pending_candidate = block if isinstance(proposed, NotYet) else None
            if not isinstance(proposed, Proposed):
                return None
            draft = Proposal(
                self.committee.epoch, self.view, parent.view, parent.digest, block.tick,
                proposed.payload, proposed.root, block.observations, proofs, self.me, bytes(64),
            )  # fmt: skip
            if fits(draft):
                return draft
        self._note(self.view, ViewEvent.PROPOSAL_TOO_LARGE, (self.me,))
        return None

    def _candidates(self, parent: BlockId, tick: int) -> Iterator[Candidate]:
        """Yield candidates for a child of `parent`, best first.

        A candidate that the application has started precedes newer ones. Otherwise a computation
        that takes longer than a tick would never finish.
        """
        draft = self._pending_candidate
        if draft is not None and (draft.view, draft.parent) == (self.view, parent.digest):
            yield draft
        for observations in self._observations.choices(tick, self.committee.quorum):
            yield Candidate(parent.digest, self.view, tick, observations)

    def _tick_to_propose(self, after: int, now: float) -> int | None:
        """Return the newest tick that can be proposed. If there is none, set a timer."""
        current = self.timing.tick_at(now)
        if current <= after:
            self._timers.set(TimerKind.PROPOSE, self.timing.start_of(after + 1))
            return None
        waits = []
        for tick in self._observations.ticks(after, current):
            ready = self._observations.ready_at(tick, self.committee.size, self._grace_s(tick, now))
            if ready is not None and ready <= now:
                return tick
            if ready is not None:
                waits.append(ready)
        if waits:
            self._timers.set(TimerKind.PROPOSE, min(waits))
        return None

    def _grace_s(self, tick: int, now: float) -> float:
        """Return how long to wait for a tick's missing observations after those of a quorum."""
        missing = self._observations.missing(tick, self.committee.size)
        are_silent = all(self._presence.is_silent(member, now) for member in missing)
        return self.timing.grace_s if are_silent else self.timing.longest_grace_s

    # helpers of the rules

    def _cast_vote(
        self, kind: Kind, view: int, digest: bytes, body: Proposal | None = None
    ) -> None:
        """Sign, persist and send a vote, if the voting rules allow it."""
        signed = {other: vote.digest for other, vote in self._own_votes.get(view, {}).items()}
        if not self.may_vote or view < self._min_signing_view or not may_sign(signed, kind, digest):
            return
        if kind is not Kind.NULLIFY and self._is_reserved(view):
            return
        signature = body.signature if body is not None else self._sign(kind, view, digest)
        vote = Vote(self.committee.epoch, kind, view, digest, self.me, signature)
        self._own_votes.setdefault(view, {})[kind] = vote
        self._writes.append(vote)
        self._effects.append(Broadcast(vote if body is None else body))
        self._count(vote)

    def _store_body(self, ref: BlockId, body: Proposal, *, adopt: bool = False) -> None:
        self.chain.bodies[ref] = body
        if ref not in self._logged_blocks:
            self._logged_blocks.add(ref)
            self._writes.append(body)
        if adopt and ref not in self.chain.adopted:
            self.chain.adopted.add(ref)
            self._adopt(ref, body)

    def _adopt(self, ref: BlockId, body: Proposal) -> None:
        self._application.adopt(ref.digest, candidate_of(body))

    # resending, and requests for missing messages

    def _resend(self, now: float) -> None:
        """Resend the messages that others may need in order to leave this view."""
        for view in (self.view - 1, self.view):
            for kind, vote in sorted(self._own_votes.get(view, {}).items()):
                body = self.chain.bodies.get(BlockId(view, vote.digest))
                is_leader = kind is Kind.NOTARIZE and body is not None and body.signer == self.me
                self._effects.append(Broadcast(body if is_leader and body else vote))
        before = self.view - 1
        certificates = [self.chain.notarized.get(before), self.chain.nullified.get(before)]
        proof = self.chain.finalizing or self._log.certificate(
            self.committee.epoch, Kind.FINALIZE, self.chain.final.view
        )
        self._effects.extend(
            Broadcast(certificate)
            for certificate in (*certificates, proof)
            if certificate is not None
        )
        self._timers.set(TimerKind.RESEND, now + RESEND_BOUNDS * self._bound_s)

    def _missing_view(self) -> tuple[int, tuple[int, ...]] | None:
        """Return the view to request and the members that must have it, or None."""
        ref = self.chain.missing_body()
        if ref is not None:
            proof = self.chain.notarized.get(ref.view)
            return ref.view, proof.signers if proof else ()
        gap = self.chain.first_gap(self.view)
        return (gap, ()) if gap is not None else None

    def _request_missing(self, now: float) -> None:
        if self._missing_view() is None:
            self._timers.clear(TimerKind.NEED)
        elif not self._timers.is_set(TimerKind.NEED):
            self._timers.set(TimerKind.NEED, now + self._bound_s)

    def _send_need(self, now: float) -> None:
        """Send a `Need` to the next member in rotation, preferring the view's signers."""
        missing = self._missing_view()
        if missing is None or self.committee.size == 1:
            return
        view, signers = missing
        others = [i for i in range(self.committee.size) if i != self.me]
        candidates = [i for i in signers if i != self.me and not self.is_stalled] or others
        self._needs_sent += 1
        self._effects.append(
            Send(candidates[(self._needs_sent + self.me) % len(candidates)], Need(view))
        )
        self._request_missing(now)

    def _on_need(self, sender: int, need: Need, now: float) -> None:
        if not self._reply_limit.try_acquire(sender, cost=1, now=now):
            self._refuse(sender, Reason.RATE_LIMITED, f"view {need.view}", need.view)
            return
        answers = answer_need(self._log, self.committee.epoch, need.view)
        if need.view == OWN_VOTE_VIEW:
            answers = (self._tally.newest_of(sender) or self.heartbeat(now),)
        self._effects.extend(Send(sender, answer) for answer in answers)

    def _on_sync(self, sender: int, sync: Sync, now: float) -> None:
        if not self._reply_limit.try_acquire(sender, HISTORY_COST, now):
            self._refuse(sender, Reason.RATE_LIMITED, "history")
            return
        answer = answer_sync(self._log, sync.epoch, sync.from_view)
        if answer is not None:
            self._effects.append(Send(sender, answer))

    # signing and output

    def _sign(self, kind: Kind, view: int, digest: bytes) -> bytes:
        return self._signer.sign(vote_hash(self.committee, kind, view, digest))

    def _is_signed(self, vote: Vote) -> bool:
        return self._signer.verify(
            vote_hash(self.committee, vote.kind, vote.view, vote.digest),
            vote.signature,
            self.committee.members[vote.signer].address,
        )

    def _refuse(
        self, member: int, reason: Reason, detail: str = "", view: int | None = None
    ) -> None:
        self._effects.append(Refused(member, reason, detail, view))

    def _note(self, view: int, event: str, members: tuple[int, ...] = (), detail: str = "") -> None:
        """Report an event for `keeper audit view`.

        Its words are fixed, because recordings of consensus for `keeper audit replay` hash them.
        """
        self._effects.append(Noted(view, event, members, detail))


@dataclass(frozen=True, slots=True)
class Rule:
    """A condition and the action that a keeper takes when it holds."""

    name: str
    when: str
    then: str
    act: Callable[[Consensus, float], None]


RULES = (
    Rule(
        "R3",
        "a quorum voted N for a block",
        "vote F for it, unless Z or another block was voted for",
        Consensus._vote_to_finalize,
    ),
    Rule(
        "R6",
        "a quorum voted F for a block, and every block below it is here",
        "it is final, with its ancestors",
        Consensus._finalize,
    ),
    Rule(
        "R6",
        "a certified block's parent is known to the application",
        "the application adopts the block, so that others can extend it",
        Consensus._adopt_certified,
    ),
    Rule(
        "R8",
        "after a lost log, a view is final above any in which this keeper may have voted",
        "resume voting",
        Consensus._resume_signing,
    ),
    Rule(
        "R7",
        "this view or a later one has a certificate",
        "enter the view after it",
        Consensus._advance,
    ),
    Rule(
        "R4, R5",
        "the deadline passed, the block is wrong, the leader is silent, or f + 1 members voted Z",
        "vote Z, unless F was voted; from now on resend every 2D",
        Consensus._vote_to_nullify,
    ),
    Rule(
        "R2",
        "the leader's block may follow its parent, and is valid for the application",
        "persist the block, then vote N for it",
        Consensus._vote_to_notarize,
    ),
    Rule(
        "R1",
        "this keeper leads, and a tick after the parent's has a quorum of observations",
        "propose a block, which is a vote N",
        Consensus._propose,
    ),
)
"""In priority order. After every input the first applicable rule runs, until none applies."""
