"""Hold one keeper's consensus state, with the steps that handlers and rules share."""

from keeper.common.reasons import Reason
from p2p.consensus.application import Application, Candidate, candidate_of
from p2p.consensus.chain import BlockId, ConsensusChain, Start
from p2p.consensus.effects import Broadcast, Effect, Equivocated, Noted, Refused, Timing, ViewEvent
from p2p.consensus.history import finalized_of
from p2p.consensus.liveness import OwnVoteCheck, Presence, ReplyRateLimit, SyncRotation, ViewTimeout
from p2p.consensus.observations import Observations
from p2p.consensus.recovery import LostLog, Skips, is_reserved, is_skip_view
from p2p.consensus.signing import VoteSigner, vote_hash
from p2p.consensus.timers import TimerKind, Timers
from p2p.consensus.voting import Evidence, VoteTally, certificate_of, leader_of, may_sign
from p2p.consensus.wal import Final, Record, VoteLog
from p2p.types import VERSION, Certificate, Committee, Heartbeat, Kind, Proposal, Vote

VIEWS_KEPT = 16
"""Past views whose votes are still counted, so that a late conflicting vote is detected."""
VIEW_BOUNDS = 3
"""A view's timeout in units of D: observations, proposal and votes each take one."""
RESEND_BOUNDS = 2
"""Messages are resent at this interval, in units of D, until the view ends."""
_CERTIFIED_EVENTS = {
    Kind.NOTARIZE: ViewEvent.NOTARIZED,
    Kind.NULLIFY: ViewEvent.NULLIFIED,
    Kind.FINALIZE: ViewEvent.FINALIZED,
}


class CoreState:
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
        epoch_start: Start,
    ) -> None:
        if committee.members[me].address != signer.address:
            raise ValueError(f"signer 0x{signer.address.hex()} is not member {me}")
        self.committee, self.me, self.timing = committee, me, timing
        self.chain = ConsensusChain(BlockId(epoch_start.view, committee.config), epoch_start.tick)
        self.view = 0
        self.closed_at: int | None = None
        self.heads: tuple[tuple[int, int], ...] = ()
        self.signer, self.application, self.log = signer, application, log
        self.now = 0.0
        self.timers = Timers()
        # messages from other members
        self.tally = VoteTally(committee)
        self.observations = Observations()
        self.proposals: dict[int, Proposal] = {}
        """Blocks of this view and later ones that await validation."""
        self.presence = Presence(committee, me, timing.skip_s)
        self.reply_limit = ReplyRateLimit(RESEND_BOUNDS * timing.bound_s)
        self.sync_rotation = SyncRotation(turns=committee.faults + 2)
        self.needs_sent = 0
        # this keeper's own votes
        self.own_votes: dict[int, dict[Kind, Vote]] = {}
        self.min_signing_view = 1
        """This keeper signs nothing below this view, because it no longer knows its votes there."""
        self.logged_blocks: set[BlockId] = set()
        self.lost_log: LostLog | None = None
        """Blocks signing while the log may lack votes of this key, until they cannot matter."""
        self.own_vote_check: OwnVoteCheck | None = None
        """Blocks signing after a start, while the others return this keeper's latest vote."""
        self.unlogged_vote_view = 0
        self.skips = Skips(committee)
        # state of the current view
        self.first_view = 1
        self.must_nullify = False
        """The view timed out, its block is invalid, or its leader is silent."""
        self.timeout = ViewTimeout(timing.bound_s, timing.max_steps)
        self.missed_deadlines = 0
        """Deadlines missed since the last finality."""
        self.pending_candidate: Candidate | None = None
        """The candidate that the application is computing for this keeper's proposal."""
        self.view_started_at = 0.0
        self.observed_tick = -1
        """The tick of this keeper's last observation."""
        self.to_finalize: dict[int, bytes] = {}
        """View → digest of notarized blocks for which this keeper has not voted F yet."""
        self.changed = False
        """The state changed, so the rules must be evaluated."""
        self.writes: list[Record] = []
        self.effects: list[Effect] = []

    @property
    def may_vote(self) -> bool:
        """Return whether this keeper signs at present."""
        is_waiting = self.lost_log is not None and self.lost_log.skipped_to is None
        return self.closed_at is None and self.own_vote_check is None and not is_waiting

    @property
    def has_lost_log(self) -> bool:
        """Return whether the log may lack votes of this key that still matter."""
        return self.lost_log is not None

    @property
    def is_stalled(self) -> bool:
        """Return whether no block became final here for ten ticks."""
        return self.timing.skips and self.skips.is_stalled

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

    @property
    def bound_s(self) -> float:
        """Return D, the message delay bound, as estimated from recent views."""
        return self.timeout.network_bound_s

    def start_deadline(self, at: float) -> None:
        """Begin the view's timeout. The grace is a leader's wait for the last observations."""
        self.view_started_at = at
        timeout = self.timing.longest_grace_s + VIEW_BOUNDS * self.timeout.bound_s
        self.timers.set(TimerKind.DEADLINE, at + timeout)

    def on_own_observation(self, tick: int, now: float) -> None:
        """Begin the timeout of a view that had waited for the end of a rest."""
        self.observed_tick = tick
        is_waiting = self.timers.is_set(TimerKind.DEADLINE) and self.view_started_at > now
        if not is_waiting or self.timing.rest_ticks == 1:
            return
        parent = self.chain.parent_for(self.view)
        parent_tick = self.chain.tick_of(parent) if parent else None
        if parent_tick is not None and tick > parent_tick:
            self.start_deadline(now)

    def is_reserved(self, view: int) -> bool:
        """Return whether a view may have no block, because a skip could use it."""
        return self.timing.skips and is_reserved(view)

    def count(self, vote: Vote) -> None:
        """Count a vote; a quorum of equal ones is a certificate."""
        counted = self.tally.add(vote)
        self.report_equivocation(vote, counted.contradicts)
        if not counted.is_new:
            return
        if counted.count >= self.committee.quorum:
            self.accept_certificate(
                certificate_of(self.tally.votes(vote.kind, vote.view, vote.digest))
            )
        elif vote.kind is Kind.NULLIFY and counted.count > self.committee.faults:
            self.changed = True
        elif self.has_lost_log and self.may_vote:
            self.changed = True  # it may be the last witness that this keeper waits for

    def report_equivocation(self, vote: Vote, contradicted: Vote | None) -> None:
        """Store and report the evidence if a vote contradicts an earlier one."""
        if contradicted is None:
            return
        evidence = Evidence(self.committee.config, contradicted, vote)
        self.writes.append(evidence)
        self.effects.append(Equivocated(evidence))
        self.note(vote.view, ViewEvent.EQUIVOCATION, (vote.signer,))

    def accept_certificate(self, certificate: Certificate) -> None:
        """Store a verified certificate and broadcast it if it is new."""
        if not self.chain.add_certificate(certificate):
            return
        self.changed = True
        self.writes.append(certificate)
        self.effects.append(Broadcast(certificate))
        self.note(certificate.view, _CERTIFIED_EVENTS[certificate.kind], certificate.signers)
        if certificate.kind is Kind.NOTARIZE:
            self.to_finalize[certificate.view] = certificate.digest
            if certificate.view == self.view:
                self.timeout.succeeded(VIEW_BOUNDS, self.now - self.view_started_at)
        elif certificate.kind is Kind.FINALIZE:
            self.missed_deadlines = 0
        elif self.timing.skips and self.skips.is_current(certificate.kind, certificate.view):
            self.skips.on_skip()
            self.chain.abandons = self.skips.has_consent
            if self.lost_log is not None:
                self.lost_log.on_skip(certificate.view)
        self.close_skipped_views(certificate)

    def close_skipped_views(self, certificate: Certificate) -> None:
        """Sign nothing below the view of a certified skip."""
        view = certificate.view
        if self.timing.skips and certificate.kind is Kind.NULLIFY and is_skip_view(view):
            self.chain.skipped_to = max(self.chain.skipped_to, view)
            self.min_signing_view = max(self.min_signing_view, view)

    def cast_vote(self, kind: Kind, view: int, digest: bytes, body: Proposal | None = None) -> None:
        """Sign, persist and send a vote, if the voting rules allow it."""
        signed = {other: vote.digest for other, vote in self.own_votes.get(view, {}).items()}
        if not self.may_vote or view < self.min_signing_view or not may_sign(signed, kind, digest):
            return
        if kind is not Kind.NULLIFY and self.is_reserved(view):
            return
        signature = body.signature if body is not None else self.sign(kind, view, digest)
        vote = Vote(self.committee.epoch, kind, view, digest, self.me, signature)
        self.own_votes.setdefault(view, {})[kind] = vote
        self.writes.append(vote)
        self.effects.append(Broadcast(vote if body is None else body))
        self.count(vote)

    def store_body(self, ref: BlockId, body: Proposal, *, adopt: bool = False) -> None:
        """Keep and log a block. With `adopt`, the application keeps the state after it."""
        self.chain.bodies[ref] = body
        if ref not in self.logged_blocks:
            self.logged_blocks.add(ref)
            self.writes.append(body)
        if adopt and ref not in self.chain.adopted:
            self.chain.adopted.add(ref)
            self.adopt(ref, body)

    def adopt(self, ref: BlockId, body: Proposal) -> None:
        """Have the application keep the state after a block."""
        self.application.adopt(ref.digest, candidate_of(body))

    def finalize_up_to(self, tip: Certificate) -> None:
        """Mark a certified block and its ancestors as final, if all of them are here."""
        for ref in self.chain.path(BlockId(tip.view, tip.digest)) or ():
            body = self.chain.bodies[ref]
            self.store_body(ref, body, adopt=True)
            self.writes.append(Final(body.epoch, ref.view, ref.digest))
            self.effects.append(finalized_of(body, ref.digest, tip))
            self.chain.mark_final(ref, body.tick)
            self.skips.on_final(body.tick)
            self.chain.abandons &= self.skips.has_consent
            if self.lost_log is not None:
                self.lost_log.on_final(ref.view, body.tick)

    def sign(self, kind: Kind, view: int, digest: bytes) -> bytes:
        """Return this keeper's signature of a vote."""
        return self.signer.sign(vote_hash(self.committee, kind, view, digest))

    def is_signed(self, vote: Vote) -> bool:
        """Return whether a vote has its signer's signature."""
        return self.signer.verify(
            vote_hash(self.committee, vote.kind, vote.view, vote.digest),
            vote.signature,
            self.committee.members[vote.signer].address,
        )

    def refuse(
        self, member: int, reason: Reason, detail: str = "", view: int | None = None
    ) -> None:
        """Report that a member's message was dropped."""
        self.effects.append(Refused(member, reason, detail, view))

    def note(self, view: int, event: str, members: tuple[int, ...] = (), detail: str = "") -> None:
        """Report an event for `keeper audit view`.

        Its words are fixed, because recordings of consensus for `keeper audit replay` hash them.
        """
        self.effects.append(Noted(view, event, members, detail))
