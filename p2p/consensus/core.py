"""Tick-simplex seen by one keeper: a pure state machine, every transition in this file.

                 proposal valid          q × N                     q × F
    enter v ───────────────────▶ N(v,d) ───────▶ F(v,d), enter v+1 ───────▶ final, with ancestors
       │  deadline, wrong, silent leader
       └────────────▶ Z(v) ── q × Z ──▶ enter v+1          (f+1 × Z: join; any certificate: follow)

Two rules for whoever changes it. What comes in only records facts: a vote, a certificate, a block,
that time is over. What follows from facts stands in `RULES`, and only there; after each input the
first rule that has something to do acts, until none has. docs/explanation/consensus.md shows the
rules as `drawn` says them.

After Simplex (Chan, Pass, eprint 2023/463) and Commonware's specification of it. A service drives
it like this:

    core = Agreement(committee, me, signer, application, log, timing)
    perform(core.start(now))
    with trio.move_on_after(core.deadline - now): sender, message = await inbox.receive()
    perform(core.receive(sender, message, now))        or, if nothing came: perform(core.tick(now))

`now` is unix time in seconds; safety depends on no clock, and one that is set costs views. Effects
are performed in order; `Persist` comes first and must be durable before the rest is performed.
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
    judge,
)
from p2p.consensus.chain import AgreedChain, BlockPlace, Start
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
    Retry,
    Shown,
    Started,
    Ticked,
)
from p2p.consensus.liveness import (
    HISTORY_COST,
    Doppelganger,
    HistoryTurns,
    Presence,
    Recollection,
    ReplyRateLimit,
    ViewTimeout,
)
from p2p.consensus.observations import Observations
from p2p.consensus.signing import VoteSigner, verify_observation, vote_hash
from p2p.consensus.timers import Due, Timers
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
"""Votes and proposals further ahead are not held: a keeper that far behind asks instead."""
VIEWS_KEPT = 16
"""Views behind the current one whose votes are counted: late evidence still finds its pair."""
VIEW_BOUNDS = 3
"""A view's deadline in message bounds D: observations, proposal and votes each take one."""
OWN_VOTE = 2**63 - 1
"""A `Need` of this view, which never comes, asks for the newest vote of whoever asks. A release
that does not know this finds nothing to answer."""
RECALL_BOUNDS = 12
"""A keeper that starts gives others so many D to send it votes of its own that it forgot: to vote
two seconds later is cheaper than a bond."""
RESEND_BOUNDS = 2
"""Messages are said again every so many D while a view does not end."""
RELAYED_SIZE = 4
"""Largest committee whose members pass on what a signer said, so that two quick links beat a slow
one: 16 messages more a view at n = 4, where one slow link of three is felt most; 185 at n = 7."""
SYNC_LAG = 2
"""A member whose final view is further ahead than this is asked for history."""
_DONE = {
    Kind.NOTARIZE: "notarized",
    Kind.NULLIFY: "nullified",
    Kind.FINALIZE: "finalized",
}


class Consensus:
    """One keeper's part in one epoch.

    Invariants: per view this keeper signs at most one digest over {N, F} and never Z with F; what
    it signed is in the `Persist` that precedes the message; `view` and the final view never fall.
    """

    def __init__(
        self,
        committee: Committee,
        me: int,
        signer: VoteSigner,
        application: Application,
        log: VoteLog,
        timing: Timing,
        begins: Start = Start(),  # noqa: B008 - frozen
    ) -> None:
        """Make a machine that has not started; nothing is read or sent yet.

        `begins` is the zero start too where it is not known: history tells it later.

        Raises:
            ValueError: the signer is not member `me`.
        """
        if committee.members[me].address != signer.address:
            raise ValueError(f"signer 0x{signer.address.hex()} is not member {me}")
        self.committee, self.me, self.timing = committee, me, timing
        self.chain = AgreedChain(BlockPlace(begins.view, committee.config), begins.tick)
        self.view = 0
        self.closed_at: int | None = None
        self.heads: tuple[tuple[int, int], ...] = ()
        self._signer, self._application, self._log = signer, application, log
        self._now = 0.0
        self._timers = Timers()
        # what others said
        self._tally = VoteTally(committee)
        self._observations = Observations()
        self._proposals: dict[int, Proposal] = {}
        """Blocks of this view and later ones that wait for judgement."""
        self._presence = Presence(committee, me, timing.skip_s)
        self._courtesy = ReplyRateLimit(RESEND_BOUNDS * timing.bound_s)
        self._turns = HistoryTurns(committee.faults + 2)
        self._needs_sent = 0
        # what this keeper said
        self._mine: dict[int, dict[Kind, Vote]] = {}
        self._floor = 1
        """Below this view it signs nothing: it no longer knows what it said there."""
        self._stored: set[BlockPlace] = set()
        self._doppelganger: Doppelganger | None = None
        self._recollection: Recollection | None = None
        self._forgotten = 0
        # where this view stands
        self._first_view = 1
        self._gave_up = False
        """Its deadline passed, its block is wrong, or its leader is silent."""
        self._patience = ViewTimeout(timing.bound_s)
        self._failures = 0
        """Deadlines missed since the last finality."""
        self._drafted: Candidate | None = None
        """What the application is at work on, for this keeper to propose."""
        self._began = 0.0
        self._notarized: dict[int, bytes] = {}
        """View → digest of certified blocks that this keeper has not answered with F yet."""
        self._changed = False
        """A fact came: the rules must be looked at."""
        self._writes: list[Record] = []
        self._out: list[Effect] = []

    # what a driver sees

    @property
    def deadline(self) -> float | None:
        """Return when `tick` must be called at the latest; None before the start."""
        return self._timers.next()

    @property
    def final(self) -> BlockPlace:
        """Return the last final block."""
        return self.chain.final

    @property
    def may_vote(self) -> bool:
        """Return whether this keeper signs at present."""
        waits = self._doppelganger or self._recollection
        return self.closed_at is None and waits is None

    @property
    def forgotten(self) -> int:
        """Return the view of a vote by this key that the log does not know, while it matters, or 0.

        Another keeper runs with this key, or the log is an old one.
        """
        return self._forgotten if self._doppelganger else 0

    def leader(self, view: int) -> int:
        """Return who leads a view."""
        return leader_of(self.committee.config, view, self.committee.size)

    def heartbeat(self, now: float) -> Heartbeat:
        """Return where this keeper stands."""
        final = self.chain.final
        return Heartbeat(
            self.committee.epoch, self.committee.config, self.view, final.view, final.digest,
            self.heads, VERSION, max(0, int(now * 1000)),
        )  # fmt: skip

    def start(self, now: float) -> tuple[Effect, ...]:
        """Take up where the log ends; a log that was not opened for this config only watches."""
        return self.step(Started(), now)

    def receive(self, sender: int, message: Message, now: float) -> tuple[Effect, ...]:
        """Take one message of a member whose link is authenticated."""
        return self.step(Received(sender, message), now)

    def observe(self, observation: SignedObservation, now: float) -> tuple[Effect, ...]:
        """Take an observation from gossip, or this keeper's own.

        The driver hands over only observations whose body its application accepts.
        """
        return self.step(Observed(observation), now)

    def tick(self, now: float) -> tuple[Effect, ...]:
        """Do what is due."""
        return self.step(Ticked(), now)

    def retry(self, now: float) -> tuple[Effect, ...]:
        """Ask the application again: what it waited for may have come."""
        return self.step(Retry(), now)

    def close(self, view: int, now: float) -> tuple[Effect, ...]:
        """End the epoch at a final view: sign nothing more, keep answering those who are late."""
        return self.step(Close(view), now)

    def jump(self, history: History, now: float) -> tuple[Effect, ...]:
        """Adopt a certified tail of the chain without what is before it: state sync of a late node.

        A `Jumped` goes before the final blocks; the application has, or will fetch, the state
        after the first block's parent.
        """
        return self.step(Jump(history), now)

    def show(self, heads: tuple[tuple[int, int], ...], now: float) -> tuple[Effect, ...]:
        """Set what heartbeats carry from now on: (chain, height) pairs."""
        return self.step(Shown(heads), now)

    def step(self, happened: Input, now: float) -> tuple[Effect, ...]:
        """Record what happened, draw the consequences, and return what is to be done."""
        self._read_clock(now)
        match happened:
            case Received(sender, message):
                self._on_message(sender, message, now)
            case Observed(observation):
                self._on_observation(observation.signer, observation, now)
            case Ticked():
                self._on_time(now)
            case Retry():
                for place in sorted(self.chain.adopted, key=lambda place: place.view):
                    self._adopt(place, self.chain.bodies[place])
                self._changed = True
            case Started():
                self._on_start(now)
            case Close(view):
                self._on_close(view)
            case Jump(history):
                if verify_history(self.committee, self._signer, history):
                    self._skip_to(history)
                    self._take_history(history, now)
            case Shown(heads):
                self.heads = heads
        self._progress(now)
        if isinstance(happened, Ticked) and self._timers.take(Due.HEARTBEAT, now):
            self._timers.set(Due.HEARTBEAT, self.timing.beat_after(now))
            self._out.append(Broadcast(self.heartbeat(now)))
        writes, out = tuple(self._writes), tuple(self._out)
        self._writes, self._out = [], []
        return ((Persist(writes),) if writes else ()) + out

    def _progress(self, now: float) -> None:
        """Let the first rule act that has something to do, until none has."""
        changed = self._changed
        while self._changed:
            self._changed = False
            for rule in RULES:
                rule.act(self, now)
                if self._changed:
                    break
        if changed:
            self._look_for_gaps(now)

    def _read_clock(self, now: float) -> None:
        """Keep what is due as far away as it was when the machine's clock is set back."""
        back, self._now = self._now - now, now
        if back > 0:
            self._timers.shift(-back)
            self._turns.shift(-back)
            self._began -= back

    @property
    def _bound_s(self) -> float:
        """D: what a message takes, as far as recent views tell."""
        return self._patience.bound_s

    # facts: time and the driver

    def _on_start(self, now: float) -> None:
        restored = self._log.restore(self.committee.epoch, self.committee.config)
        if restored.final is not None:
            place = BlockPlace(restored.final.view, restored.final.digest)
            self.chain.finish(place, restored.final_tick)
        self._floor = max(1, self.chain.final.view)
        if not restored.opened:
            self._doppelganger = Doppelganger(self.committee)
        elif self.committee.size > 1:
            self._recollection = Recollection(not restored.votes and restored.final is None)
        for vote in restored.votes:
            self._mine.setdefault(vote.view, {})[vote.kind] = vote
            self._tally.add(vote)
        for certificate in restored.certificates:
            self.chain.add_certificate(certificate)
        for body in restored.proposals:
            place = BlockPlace(body.view, digest_of(body))
            self.chain.bodies[place] = body
            self._stored.add(place)
        self._first_view = max(*self._mine, 1, 1)
        self._presence.start(now)
        self._timers.set(Due.HEARTBEAT, now)
        self._changed = True

    def _on_time(self, now: float) -> None:
        timers = self._timers
        if timers.take(Due.DEADLINE, now):
            self._failures += 1
            self._patience.failed()
            self._note(self.view, "deadline", (self.leader(self.view),))
            self._gave_up = self._changed = True
        if timers.take(Due.RESEND, now):
            self._resend(now)
        if timers.take(Due.NEED, now):
            self._ask(now)
        if timers.take(Due.PROPOSE, now):
            self._changed = True
        if timers.take(Due.RECALL, now):
            self._recollection, self._changed = None, True

    def _on_close(self, view: int) -> None:
        self.closed_at = view
        self._timers.clear(Due.DEADLINE, Due.RESEND, Due.PROPOSE)
        proof = self._log.certificate(self.committee.epoch, Kind.FINALIZE, self.chain.final.view)
        if proof is not None:
            self._out.append(Broadcast(proof))

    # facts: messages

    def _on_message(self, sender: int, message: Message, now: float) -> None:
        self._presence.heard(sender, now)
        self._recall(sender, now)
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
            self._refuse(sender, Reason.NOT_A_MEMBER, f"vote in view {vote.view}")
        elif vote.signer not in (sender, self.me) and not self._relays:
            self._refuse(sender, Reason.BAD_SIGNATURE, "a vote is sent by its signer")
        elif vote.view > self.view + VIEWS_AHEAD:
            self._refuse(sender, Reason.TOO_FAR_AHEAD, f"view {vote.view}")
        elif vote.view < self.view - VIEWS_KEPT:
            self._refuse(sender, Reason.STALE, f"view {vote.view}")
        elif not self._tally.is_news(vote) or self._is_settled(vote):
            pass  # said before, or a certificate says it already
        elif not self._is_signed(vote):
            self._refuse(sender, Reason.BAD_SIGNATURE, f"vote in view {vote.view}")
        elif vote.signer == self.me:
            self._recognize(vote)
        else:
            self._count(vote)
            if not self._is_settled(vote):
                self._pass_on(sender, vote)

    @property
    def _relays(self) -> bool:
        return self.committee.size <= RELAYED_SIZE

    def _pass_on(self, sender: int, message: Vote | Proposal) -> None:
        """Give what its signer told us to the others, once, in a committee small enough."""
        if self._relays and sender == message.signer:
            others = set(range(self.committee.size)) - {self.me, sender}
            self._out.extend(Send(other, message) for other in sorted(others))

    def _is_settled(self, vote: Vote) -> bool:
        return self.chain.adds_nothing(vote.kind, vote.view) and not self._tally.contradicts(vote)

    def _count(self, vote: Vote) -> None:
        """Count a vote; a quorum of equal ones is a certificate."""
        counted = self._tally.add(vote)
        self._expose(vote, counted.contradicts)
        if not counted.fresh:
            return
        if counted.count >= self.committee.quorum:
            self._accept(certificate_of(self._tally.votes(vote.kind, vote.view, vote.digest)))
        elif vote.kind is Kind.NULLIFY and counted.count > self.committee.faults:
            self._changed = True

    def _expose(self, vote: Vote, contradicted: Vote | None) -> None:
        if contradicted is None:
            return
        evidence = Evidence(self.committee.config, contradicted, vote)
        self._writes.append(evidence)
        self._out.append(Equivocated(evidence))
        self._note(vote.view, "equivocation", (vote.signer,))

    def _on_certificate(self, sender: int, certificate: Certificate) -> None:
        if certificate.epoch != self.committee.epoch:
            self._refuse(sender, Reason.OTHER_EPOCH)
            return
        if self.chain.adds_nothing(certificate.kind, certificate.view):
            return
        known = self._tally.votes(certificate.kind, certificate.view, certificate.digest)
        if len(certificate.signatures) < self.committee.quorum:
            self._refuse(sender, Reason.BELOW_QUORUM, f"view {certificate.view}")
        elif not verify_certificate(self.committee, self._signer, certificate, known):
            self._refuse(sender, Reason.BAD_SIGNATURE, f"certificate of view {certificate.view}")
        else:
            self._hear_signers(certificate)
            self._accept(certificate)

    def _hear_signers(self, certificate: Certificate) -> None:
        """Count a certificate's votes as said: whoever signed something else is exposed."""
        if not self.view - VIEWS_KEPT <= certificate.view <= self.view + VIEWS_AHEAD:
            return
        for signer, signature in zip(certificate.signers, certificate.signatures, strict=True):
            vote = Vote(
                certificate.epoch, certificate.kind, certificate.view, certificate.digest, signer,
                signature,
            )  # fmt: skip
            if signer == self.me:
                self._recognize(vote)
            elif self._tally.is_news(vote):
                self._expose(vote, self._tally.add(vote).contradicts)

    def _accept(self, certificate: Certificate) -> None:
        """Hold a certificate that was checked, and pass it on once."""
        if not self.chain.add_certificate(certificate):
            return
        self._changed = True
        self._writes.append(certificate)
        self._out.append(Broadcast(certificate))
        self._note(certificate.view, _DONE[certificate.kind], certificate.signers)
        if certificate.kind is Kind.NOTARIZE:
            self._notarized[certificate.view] = certificate.digest
            if certificate.view == self.view:
                self._patience.worked(VIEW_BOUNDS, self._now - self._began)
        elif certificate.kind is Kind.FINALIZE:
            self._failures = 0

    def _on_proposal(self, sender: int, body: Proposal) -> None:
        if body.epoch != self.committee.epoch:
            self._refuse(sender, Reason.OTHER_EPOCH)
        elif body.signer != self.leader(body.view):
            self._refuse(sender, Reason.WRONG_LEADER, f"view {body.view}")
        elif body.view <= self.chain.final.view:
            pass  # an answer that came late
        elif body.view > self.view + VIEWS_AHEAD and not self._wants(body):
            self._refuse(sender, Reason.TOO_FAR_AHEAD, f"view {body.view}")
        else:
            self._take_proposal(sender, body)

    def _wants(self, body: Proposal) -> bool:
        return self.chain.missing_body() == BlockPlace(body.view, digest_of(body))

    def _take_proposal(self, sender: int, body: Proposal) -> None:
        place = BlockPlace(body.view, digest_of(body))
        vote = Vote(
            body.epoch, Kind.NOTARIZE, body.view, place.digest, body.signer, body.signature
        )  # fmt: skip
        known = self._tally.holds(vote)
        if not known and not self._is_signed(vote):
            self._refuse(sender, Reason.BAD_SIGNATURE, f"proposal of view {body.view}")
            return
        for certificate in body.certificates:
            self._on_certificate(sender, certificate)
        rivals = [held for held in self.chain.bodies if held.view == place.view]
        if place not in self.chain.bodies and (
            not rivals
            or self.chain.certified(place.view) == place
            or self.chain.missing_body() == place
        ):
            self._note(body.view, "proposal", (body.signer,))
            self.chain.bodies[place] = body
            # Without its certificates: they may be unchecked, and peers hold whoever sends an
            # invalid one responsible for it.
            self._pass_on(sender, without_certificates(body))
        if body.signer == self.me:
            self._recognize(vote)
        elif not known:
            self._count(vote)
        if body.view >= self.view and place in self.chain.bodies:
            self._proposals.setdefault(body.view, body)
        self._changed = True

    def _on_observation(self, sender: int, observation: SignedObservation, now: float) -> None:
        current = self.timing.tick_at(now)
        if observation.epoch != self.committee.epoch:
            self._refuse(sender, Reason.OTHER_EPOCH, f"epoch {observation.epoch}")
        elif observation.config != self.committee.config:
            self._refuse(sender, Reason.WRONG_CONFIG, f"epoch {observation.epoch}")
        elif not self._observations.takes(observation, current):
            pass  # held already, or of no use any more
        elif not verify_observation(self.committee, self._signer, observation):
            self._refuse(sender, Reason.BAD_SIGNATURE, f"observation of tick {observation.tick}")
        else:
            self._observations.prune(current)
            self._observations.add(observation, now, self.committee.quorum)
            self._changed |= self.leader(self.view) == self.me

    def _on_heartbeat(self, sender: int, beat: Heartbeat, now: float) -> None:
        if beat.epoch != self.committee.epoch:
            self._refuse(sender, Reason.OTHER_EPOCH, f"epoch {beat.epoch}")
            return
        if beat.config != self.committee.config:
            self._refuse(sender, Reason.WRONG_CONFIG, f"epoch {beat.epoch}")
            return
        if self._doppelganger is not None:
            self._doppelganger.claim(sender, beat.view)
            self._changed = True
        if (
            self._recollection is not None
            and beat.final_digest == self.committee.config
            and self._recollection.is_over(sender, self.committee.quorum)
        ):
            self._timers.clear(Due.RECALL)
            self._recollection, self._changed = None, True
        lag = beat.final_view - self.chain.final.view
        is_behind = lag > SYNC_LAG or (lag > 0 and self._failures > 0)
        if is_behind and self._turns.take(sender, now, RESEND_BOUNDS * self._bound_s):
            self._out.append(Send(sender, Sync(self.committee.epoch, self.chain.final.view)))

    # facts: history, for who is late

    def _on_history(self, sender: int, history: History, now: float) -> None:
        if history.certificate.epoch != self.committee.epoch:
            self._refuse(sender, Reason.OTHER_EPOCH, "history")
        elif history.certificate.view <= self.chain.final.view:
            pass  # an answer that came late
        elif not verify_history(self.committee, self._signer, history):
            self._refuse(sender, Reason.BAD_SIGNATURE, "history")
        else:
            first, far = history.blocks[0], self.chain.final.view + VIEWS_KEPT
            if first.parent_view > far or first.parent == self.committee.config:
                self._skip_to(history)
            self._take_history(history, now)
            if len(history.blocks) > 1:
                # Only a member that sends several blocks may be asked again at once: one that
                # sends them singly could keep us behind for ever.
                self._turns.allow(sender)

    def _skip_to(self, history: History) -> None:
        """Take the parent of a certified tail for final: what is before it, nobody told."""
        first, before = history.blocks[0], self.chain.final.view
        if first.parent_view > before:
            self.chain.finish(BlockPlace(first.parent_view, first.parent), 0)
            self._out.append(Jumped(before, first.parent_view, first.parent))

    def _take_history(self, history: History, now: float) -> None:
        for body in history.blocks:
            if body.view > self.chain.final.view:
                self.chain.bodies.setdefault(BlockPlace(body.view, digest_of(body)), body)
        self._accept(history.certificate)
        self._changed = True
        self._turns.next_at = now

    # facts: what this keeper forgot

    def _recall(self, member: int, now: float) -> None:
        """Ask a member that was just heard for unknown votes of our own, once after a start."""
        if self._recollection is None or not self._recollection.asks(member):
            return
        self._out.append(Send(member, Need(OWN_VOTE)))
        if self._recollection.asked == self.committee.quorum - 1:
            self._timers.set(Due.RECALL, now + RECALL_BOUNDS * self._bound_s)

    def _recognize(self, vote: Vote) -> None:
        """Stop signing if a vote is ours and the log does not know it.

        Another keeper runs with this key, or an old copy of the log was put back. Each newer such
        vote makes the wait begin again, so of two keepers with one key the later one only watches.
        """
        known = vote.kind in self._mine.get(vote.view, {})
        if known or vote.view < self._floor or vote.view <= self._forgotten:
            return
        self._forgotten = vote.view
        self._recollection, self._doppelganger = None, Doppelganger(self.committee)
        self._note(vote.view, "own vote unknown", (self.me,))

    # rules; see RULES for when each acts

    def _vote_to_finalize(self, now: float) -> None:
        if self.may_vote and self._notarized:
            certified, self._notarized = self._notarized, {}
            for view, digest in sorted(certified.items()):
                self._cast(Kind.FINALIZE, view, digest)

    def _finalize(self, now: float) -> None:
        tip = self.chain.finalizing
        path = self.chain.path(BlockPlace(tip.view, tip.digest)) if tip else None
        for place in path or ():
            assert tip is not None
            body = self.chain.bodies[place]
            self._hold(place, body, adopt=True)
            self._writes.append(Final(body.epoch, place.view, place.digest))
            self._out.append(finalized_of(body, place.digest, tip))
            self.chain.finish(place, body.tick)

    def _adopt_certified(self, now: float) -> None:
        while ready := self.chain.adoptable():
            for place in ready:
                self._hold(place, self.chain.bodies[place], adopt=True)

    def _sign_again(self, now: float) -> None:
        final = self.chain.final.view
        if self._doppelganger and self._doppelganger.is_over(self.chain.top(), final):
            self._doppelganger = None
            self._floor = max(self._floor, final + 1)
            self._writes.append(OpenedLog(self.committee.config))
            self._note(self.view, "signing again", (self.me,))

    def _advance(self, now: float) -> None:
        view = max(self.chain.top() + 1, self._first_view)
        if view <= self.view:
            return
        self.view, self._gave_up, self._changed = view, False, True
        self._timers.clear(Due.DEADLINE, Due.RESEND, Due.PROPOSE)
        self._forget(view)
        if self.closed_at is not None:
            return
        leader = self.leader(view)
        self._note(view, "entered", (leader,))
        if self._presence.is_silent(leader, now):
            self._note(view, "leader silent", (leader,))
            self._gave_up = True
            return
        parent = self.chain.parent_for(view)
        tick = self.chain.tick_of(parent) if parent else None
        begins = now if tick is None else max(now, self.timing.start_of(tick + 1))
        self._began = begins
        patience = self.timing.grace_s + VIEW_BOUNDS * self._bound_s
        self._timers.set(Due.DEADLINE, begins + patience)

    def _forget(self, view: int) -> None:
        low = view - VIEWS_KEPT
        self._floor = max(self._floor, low)
        self._tally.prune(low)
        self._mine = {old: votes for old, votes in self._mine.items() if old >= low}
        self._notarized = {old: digest for old, digest in self._notarized.items() if old >= low}
        self._proposals = {old: body for old, body in self._proposals.items() if old >= view}
        self.chain.drop_rejected(low, self._stored)
        self._stored = {place for place in self._stored if place.view >= self.chain.final.view}

    def _vote_to_nullify(self, now: float) -> None:
        joins = self._tally.count(Kind.NULLIFY, self.view) > self.committee.faults
        if self.closed_at is None and (self._gave_up or joins):
            self._timers.clear(Due.DEADLINE)
            if not self._timers.is_set(Due.RESEND):
                self._timers.set(Due.RESEND, now + RESEND_BOUNDS * self._bound_s)
            self._cast(Kind.NULLIFY, self.view, NO_DIGEST)

    def _vote_to_notarize(self, now: float) -> None:
        body = self._proposals.get(self.view)
        if body is None or Kind.NOTARIZE in self._mine.get(self.view, {}) or not self.may_vote:
            return
        parent = BlockPlace(body.parent_view, body.parent)
        if not self.chain.justifies(parent, body.view) or not self.chain.is_adopted(parent):
            return
        verdict = self._judge(body, parent)
        match verdict:
            case Valid():
                place = BlockPlace(body.view, digest_of(body))
                self._hold(place, body, adopt=True)
                self._cast(Kind.NOTARIZE, place.view, place.digest)
            case Wrong():
                self._note(body.view, f"wrong: {verdict.reason}", (body.signer,), verdict.detail)
                del self._proposals[body.view]
                self._gave_up = self._changed = True
            case NotYet():
                if verdict.missing:
                    self._note(body.view, "not yet", (self.me,), verdict.missing)

    def _judge(self, body: Proposal, parent: BlockPlace) -> Valid | Wrong | NotYet:
        """Return what a keeper finds before it votes for a block."""
        seen = body.observations
        signers = {observation.signer for observation in seen}
        if len(signers) != len(seen) or len(seen) < self.committee.quorum:
            return Wrong(Reason.WRONG_OBSERVATIONS, "too few or repeated")
        if any(observation.tick != body.tick for observation in seen):
            return Wrong(Reason.WRONG_OBSERVATIONS, "of another tick")
        before = self.chain.tick_of(parent)
        if before is None or body.tick <= before:
            return Wrong(Reason.WRONG_OBSERVATIONS, f"tick {body.tick} after {before}")
        for observation in seen:
            if not self._observations.known(observation) and not verify_observation(
                self.committee, self._signer, observation
            ):
                return Wrong(Reason.WRONG_OBSERVATIONS, f"signature of member {observation.signer}")
        verdict = judge(self._application, candidate_of(body))
        if isinstance(verdict, Valid) and verdict.root != body.root:
            return Wrong(Reason.WRONG_DECISIONS, "root")
        return verdict

    def _propose(self, now: float) -> None:
        self._timers.clear(Due.PROPOSE)
        if self.leader(self.view) != self.me or self.view in self._mine or not self.may_vote:
            return
        parent = self.chain.parent_for(self.view)
        if parent is None or not self.chain.is_adopted(parent):
            return
        after = self.chain.tick_of(parent)
        tick = None if after is None else self._tick_to_propose(after, now)
        draft = None if tick is None else self._draft(parent, tick)
        if draft is not None:
            digest = digest_of(draft)
            body = replace(draft, signature=self._sign(Kind.NOTARIZE, self.view, digest))
            self._hold(BlockPlace(self.view, digest), body, adopt=True)
            self._cast(Kind.NOTARIZE, self.view, digest, body)

    def _draft(self, parent: BlockPlace, tick: int) -> Proposal | None:
        """Return the unsigned block that follows a parent, or None when it cannot be made here."""
        proofs = self.chain.proofs(parent, self.view, MAX_CERTIFICATES)
        for block in self._candidates(parent, tick):
            made = self._application.propose(block)
            self._drafted = block if isinstance(made, NotYet) else None
            if not isinstance(made, Proposed):
                return None
            draft = Proposal(
                self.committee.epoch, self.view, parent.view, parent.digest, block.tick,
                made.payload, made.root, block.observations, proofs, self.me, bytes(64),
            )  # fmt: skip
            if fits(draft):
                return draft
        self._note(self.view, "proposal too large", (self.me,))
        return None

    def _candidates(self, parent: BlockPlace, tick: int) -> Iterator[Candidate]:
        """Yield what may follow a parent, best first.

        What the application has begun comes before what is newer: it would never end otherwise
        where its work takes longer than a tick.
        """
        begun = self._drafted
        if begun is not None and (begun.view, begun.parent) == (self.view, parent.digest):
            yield begun
        for observations in self._observations.choices(tick, self.committee.quorum):
            yield Candidate(parent.digest, self.view, tick, observations)

    def _tick_to_propose(self, after: int, now: float) -> int | None:
        """Return the newest tick that may be proposed; if there is none yet, be called again."""
        current = self.timing.tick_at(now)
        if current <= after:
            self._timers.set(Due.PROPOSE, self.timing.start_of(after + 1))
            return None
        waits = []
        for tick in self._observations.ticks(after, current):
            ready = self._observations.ready_at(tick, self.committee.size, self.timing.grace_s)
            if ready is not None and ready <= now:
                return tick
            if ready is not None:
                waits.append(ready)
        if waits:
            self._timers.set(Due.PROPOSE, min(waits))
        return None

    # what rules do

    def _cast(self, kind: Kind, view: int, digest: bytes, body: Proposal | None = None) -> None:
        """Sign, write down and send a vote, if this keeper may."""
        signed = {other: vote.digest for other, vote in self._mine.get(view, {}).items()}
        if not self.may_vote or view < self._floor or not may_sign(signed, kind, digest):
            return
        signature = body.signature if body is not None else self._sign(kind, view, digest)
        vote = Vote(self.committee.epoch, kind, view, digest, self.me, signature)
        self._mine.setdefault(view, {})[kind] = vote
        self._writes.append(vote)
        self._out.append(Broadcast(vote if body is None else body))
        self._count(vote)

    def _hold(self, place: BlockPlace, body: Proposal, *, adopt: bool = False) -> None:
        self.chain.bodies[place] = body
        if place not in self._stored:
            self._stored.add(place)
            self._writes.append(body)
        if adopt and place not in self.chain.adopted:
            self.chain.adopted.add(place)
            self._adopt(place, body)

    def _adopt(self, place: BlockPlace, body: Proposal) -> None:
        self._application.adopt(place.digest, candidate_of(body))

    # repair

    def _resend(self, now: float) -> None:
        """Say again what others may lack to leave this view."""
        for view in (self.view - 1, self.view):
            for kind, vote in sorted(self._mine.get(view, {}).items()):
                own = self.chain.bodies.get(BlockPlace(view, vote.digest))
                leads = kind is Kind.NOTARIZE and own is not None and own.signer == self.me
                self._out.append(Broadcast(own if leads and own else vote))
        before = self.view - 1
        tops = [self.chain.notarized.get(before), self.chain.nullified.get(before)]
        proof = self.chain.finalizing or self._log.certificate(
            self.committee.epoch, Kind.FINALIZE, self.chain.final.view
        )
        self._out.extend(Broadcast(held) for held in (*tops, proof) if held is not None)
        self._timers.set(Due.RESEND, now + RESEND_BOUNDS * self._bound_s)

    def _lacking(self) -> tuple[int, tuple[int, ...]] | None:
        """Return the view to ask about and who must know, or None."""
        place = self.chain.missing_body()
        if place is not None:
            proof = self.chain.notarized.get(place.view)
            return place.view, proof.signers if proof else ()
        gap = self.chain.first_gap(self.view)
        return (gap, ()) if gap is not None else None

    def _look_for_gaps(self, now: float) -> None:
        if self._lacking() is None:
            self._timers.clear(Due.NEED)
        elif not self._timers.is_set(Due.NEED):
            self._timers.set(Due.NEED, now + self._bound_s)

    def _ask(self, now: float) -> None:
        """Ask one member after the other, those first who signed for it."""
        lacking = self._lacking()
        if lacking is None or self.committee.size == 1:
            return
        view, signers = lacking
        everyone = [i for i in range(self.committee.size) if i != self.me]
        asked = [i for i in signers if i != self.me] or everyone
        self._needs_sent += 1
        self._out.append(Send(asked[(self._needs_sent + self.me) % len(asked)], Need(view)))
        self._look_for_gaps(now)

    def _on_need(self, sender: int, need: Need, now: float) -> None:
        if not self._courtesy.grants(sender, 1, now):
            self._refuse(sender, Reason.RATE_LIMITED, f"view {need.view}")
            return
        answers = answer_need(self._log, self.committee.epoch, need.view)
        if need.view == OWN_VOTE:
            answers = (self._tally.newest_of(sender) or self.heartbeat(now),)
        self._out.extend(Send(sender, answer) for answer in answers)

    def _on_sync(self, sender: int, sync: Sync, now: float) -> None:
        if not self._courtesy.grants(sender, HISTORY_COST, now):
            self._refuse(sender, Reason.RATE_LIMITED, "history")
            return
        answer = answer_sync(self._log, sync.epoch, sync.from_view)
        if answer is not None:
            self._out.append(Send(sender, answer))

    # signing and leaving

    def _sign(self, kind: Kind, view: int, digest: bytes) -> bytes:
        return self._signer.sign(vote_hash(self.committee, kind, view, digest))

    def _is_signed(self, vote: Vote) -> bool:
        return self._signer.verify(
            vote_hash(self.committee, vote.kind, vote.view, vote.digest),
            vote.signature,
            self.committee.members[vote.signer].address,
        )

    def _refuse(self, member: int, reason: Reason, detail: str = "") -> None:
        self._out.append(Refused(member, reason, detail))

    def _note(self, view: int, event: str, members: tuple[int, ...] = (), detail: str = "") -> None:
        self._out.append(Noted(view, event, members, detail))


@dataclass(frozen=True, slots=True)
class Rule:
    """What a keeper does once something is true."""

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
        "the application learns the block too: others may follow it",
        Consensus._adopt_certified,
    ),
    Rule(
        "R8",
        "a view is final beyond everything this keeper may have signed and forgotten",
        "sign again",
        Consensus._sign_again,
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
        "vote Z, unless F was voted; from now on say everything again every 2D",
        Consensus._vote_to_nullify,
    ),
    Rule(
        "R2",
        "the leader's block may follow its parent, and is valid for the application",
        "write the block down, then vote N for it",
        Consensus._vote_to_notarize,
    ),
    Rule(
        "R1",
        "this keeper leads, and a tick after the parent's has a quorum of observations",
        "propose a block, which is a vote N",
        Consensus._propose,
    ),
)
"""In this order, after every input: the first that has something to do acts, then again."""


def drawn() -> str:
    """Return the rules as a table for people."""
    rows = ["| | when | then |", "|---|---|---|"]
    rows += [f"| {rule.name} | {rule.when} | {rule.then} |" for rule in RULES]
    return "\n".join(rows) + "\n"
