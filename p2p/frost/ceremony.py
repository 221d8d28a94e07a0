"""A distributed key generation among n members, as a pure state machine (after ChillDKG).

The ceremony creates the committee's FROST key. A dealer sends every member a secret share,
encrypted in a box. The session is a hash of all hellos, and every later signature covers it. A
member's FROST `Identifier` is its index + 1.

    HELLO        every operator signs the hash of the terms      all n ──▶
                 a restarted member's new hello restarts the members that have not confirmed
    COMMIT       polynomial commitment, proof of knowledge       all n, checked ──▶
    DEAL         one encrypted share per member, broadcast       all n ──▶
                 bad share: a COMPLAINT names the dealer, which must REVEAL that box
    CONFIRM      signature over every dealer's messages          all n, equal ──▶ Completed
    EXPOSE       at any step, republishes a signed message; two different ones prove equivocation
    CERTIFICATE  all n confirms; completes a member that received a different confirm

A hello's nonce begins with `hello_number`, which grows with each start of its member.
The highest number counts, and two different hellos with one number prove equivocation. A member
that is stuck in a step also relays the hellos and the previous step's messages of the others. A
member that sends different messages to different peers, or withholds one, then cannot make an
honest member appear absent.

No key is used before all n members have signed the same transcript. Every failure names the members
at fault, and the caller starts again without them. Broadcasts are repeated every `resend_s`, so a
link may come up at any time. With `terms.old`, the old members reshare that key
(`p2p.frost.reshare`): the key stays, all shares change, and a member that lost its share gets a new
one. Usage:

    ceremony = Ceremony(terms, host_seed, random_bytes=os.urandom, hello_number=time.time_ns())
    perform(ceremony.start(now)); perform(ceremony.receive(member, CeremonyMessage.decode(raw)))
    perform(ceremony.tick(now))                      # at ceremony.deadline
    Broadcast(message) → send message.encode() to every other host
    Completed(share, recovery) → store the encrypted share and recovery.encode(); tick for linger_s
    Failed(faults) → alert the operator; until then, `ceremony.missing` lists the awaited members
"""

from collections.abc import Iterable
from dataclasses import dataclass

from keeper.common.units import Instant
from p2p import identity
from p2p.frost import boxes
from p2p.frost.dkg import Blame, CeremonyFault, Participant, share_fits
from p2p.frost.group import RandomBytes
from p2p.frost.keys import KeyShare
from p2p.frost.reshare import ReshareParticipant
from p2p.frost.secret import Secret
from p2p.frost.suite import Identifier
from p2p.frost.transcript import (
    NO_SESSION,
    CeremonyMessage,
    CeremonyTerms,
    MessageKind,
    Recovery,
    confirm_digests,
    pack,
    pack_messages,
    pack_package,
    parse_share,
    session_of,
    unpack,
    unpack_confirm,
    unpack_deal,
    unpack_hello,
    unpack_messages,
    unpack_package,
)

_STEPS = (MessageKind.HELLO, MessageKind.COMMIT, MessageKind.DEAL, MessageKind.CONFIRM)
MAX_RESTARTS = 8
"""Restarts allowed per member in one ceremony. A member that exceeds this is blamed."""
RELAY_AFTER = 3
"""A member that stays in one step relays the others' messages every this many resend intervals."""
_NUMBER_BYTES = 8


@dataclass(frozen=True, slots=True)
class CeremonyTiming:
    """Durations in seconds."""

    join_s: float = 600.0
    """How long operators wait for each other's Hello."""
    step_s: float = 30.0
    """Timeout of later steps. Each new message resets it, since they trickle in under load."""
    resend_s: float = 1.0
    linger_s: float = 15.0
    """How long a finished member keeps resending its messages for the others."""


@dataclass(frozen=True, slots=True)
class Broadcast:
    """Send to every other host."""

    message: CeremonyMessage


@dataclass(frozen=True, slots=True)
class Completed:
    """All n members confirmed. Save the share, and the public record that can restore it."""

    share: KeyShare
    recovery: Recovery


@dataclass(frozen=True, slots=True)
class Failed:
    """The ceremony failed; `faults` lists the members at fault, sorted by index."""

    faults: tuple[tuple[int, CeremonyFault], ...]


Effect = Broadcast | Completed | Failed


def _number_of(hello: CeremonyMessage) -> bytes:
    return unpack_hello(hello.body)[1][:_NUMBER_BYTES]


class Ceremony:
    """One member's side; members are indices into `terms.hosts`.

    Invariants: one message per member and kind is kept, and a second, different one fails the
    ceremony and blames its author. Exactly one of `Completed` and `Failed` is returned, once.
    """

    def __init__(
        self,
        terms: CeremonyTerms,
        host_seed: Secret,
        *,
        random_bytes: RandomBytes,
        hello_number: int,
        timing: CeremonyTiming | None = None,
        share: KeyShare | None = None,
    ) -> None:
        """Prepare one member; `share` is a dealer's share of the old key in a reshare.

        `hello_number` must grow with every start of this member: the time in nanoseconds does.
        """
        self._hello_number = hello_number
        self._ticks_in_step = 0
        self._restarted_at: dict[int, Instant] = {}
        self._late_hellos: dict[int, CeremonyMessage] = {}
        """Newer hellos that arrived after this member had confirmed."""
        self.terms, self._old_share = terms, share
        self._seed, self._random_bytes = host_seed, random_bytes
        self._timing = timing or CeremonyTiming()
        self.me = terms.hosts.index(identity.peer_id_of(host_seed.reveal()))
        self._participant: Participant | ReshareParticipant | None = None
        self._session = NO_SESSION
        self._old_hellos: dict[int, list[bytes]] = {}
        """The superseded hellos of members that restarted."""
        self._early: dict[tuple[MessageKind, int], CeremonyMessage] = {}
        """Messages that arrived before the session was known, and so are not verified yet."""
        self._messages: dict[tuple[MessageKind, int], CeremonyMessage] = {}
        self._disputes: list[CeremonyMessage] = []
        self._box_secrets: dict[int, Secret] = {}
        self._revealed_shares: dict[tuple[int, int], Secret | None] = {}
        self._accusers: dict[int, set[int]] = {}
        """Dealer → the members that complained about its share."""
        self._disagreeing: set[int] = set()
        self._step = MessageKind.HELLO
        self._share: KeyShare | None = None
        self._now, self._step_deadline = Instant(0.0), Instant(0.0)
        self.outcome: Completed | Failed | None = None
        self.deadline: Instant | None = None

    @property
    def step(self) -> MessageKind:
        """The current step."""
        return self._step

    @property
    def missing(self) -> tuple[int, ...]:
        """The members whose message for this step has not arrived."""
        return tuple(i for i in self._senders(self._step) if (self._step, i) not in self._messages)

    def _senders(self, kind: MessageKind) -> tuple[int, ...]:
        """Return the members that must send a message of this kind."""
        if kind in (MessageKind.COMMIT, MessageKind.DEAL):
            return self.terms.dealer_indices
        return tuple(range(len(self.terms.hosts)))

    # ---- inputs

    def start(self, now: Instant) -> tuple[Effect, ...]:
        """Broadcast this member's hello. Call it once."""
        self._now, self._step_deadline = now, Instant(now + self._timing.join_s)
        number = self._hello_number.to_bytes(_NUMBER_BYTES, "big")
        hello = pack([self.terms.digest(), number + self._random_bytes(32 - len(number))])
        return self._advance([self._broadcast(MessageKind.HELLO, hello)])

    def receive(self, member: int, message: CeremonyMessage) -> tuple[Effect, ...]:
        """Handle a message from a member that is either its author or a relay."""
        is_member = 0 <= member < len(self.terms.hosts) and member != self.me
        if not is_member or self.outcome is not None:
            return ()
        if any(
            self._messages.get((message.kind, i)) == message for i in range(len(self.terms.hosts))
        ):
            return ()  # a resend of a message that was already verified
        if self._step is MessageKind.HELLO and message.kind is not MessageKind.HELLO:
            self._early[message.kind, member] = message
            return ()
        return self._advance(self._handle(member, message))

    def _handle(self, member: int, message: CeremonyMessage) -> list[Effect]:
        session = NO_SESSION if message.kind is MessageKind.HELLO else self._session
        if not message.is_signed_by(self.terms.hosts[member], session):
            author = self._relayed_author(message, session)
            if author is None:
                return []
            member = author
        try:
            if message.kind is MessageKind.HELLO:
                return self._on_hello(member, message)
            if message.kind in _STEPS:
                return self._store(member, message)
            return self._on_dispute(member, message)
        except ValueError, TypeError:
            return self._fail([(member, CeremonyFault.BAD_MESSAGE)])

    def _relayed_author(self, message: CeremonyMessage, session: bytes) -> int | None:
        """Return the author of a relayed message of this ceremony, or None."""
        if message.kind not in _STEPS:
            return None
        if message.kind is MessageKind.HELLO and self.terms.digest() not in message.body:
            return None  # an honest member may have signed it for another ceremony
        others = (i for i in range(len(self.terms.hosts)) if i != self.me)
        return next((i for i in others if message.is_signed_by(self.terms.hosts[i], session)), None)

    def _to_relay(self) -> list[CeremonyMessage]:
        """Return the other members' messages that a member who is behind may lack."""
        self._ticks_in_step += 1
        stuck = self.outcome is None and self._ticks_in_step % RELAY_AFTER == 0
        if self._step is MessageKind.HELLO or not stuck:
            return []
        kinds = (MessageKind.HELLO, _STEPS[_STEPS.index(self._step) - 1])
        stored = sorted(self._messages.items())
        return [
            signed_message
            for (kind, member), signed_message in stored
            if kind in kinds and member != self.me
        ]

    def tick(self, now: Instant) -> tuple[Effect, ...]:
        """Resend this member's messages, or fail if the step has timed out."""
        overdue_s = now - (self.deadline or now)
        if overdue_s > self._timing.resend_s:  # we stalled, so messages may still be unread
            self._step_deadline = Instant(self._step_deadline + overdue_s)
        self._now = now
        if self.outcome is None and now >= self._step_deadline:
            return self._advance(self._expire())
        own = [
            signed_message
            for (_, member), signed_message in sorted(self._messages.items())
            if member == self.me
        ]
        return self._advance(
            [
                Broadcast(signed_message)
                for signed_message in (*own[-2:], *self._disputes, *self._to_relay())
            ]
        )

    # ---- steps

    def _broadcast(self, kind: MessageKind, body: bytes) -> Effect:
        session = NO_SESSION if kind is MessageKind.HELLO else self._session
        signed = CeremonyMessage.make(session, kind, body, self._seed)
        if kind in _STEPS:
            self._messages[kind, self.me] = signed
        else:
            self._disputes.append(signed)
        return Broadcast(signed)

    def _on_hello(self, member: int, message: CeremonyMessage) -> list[Effect]:
        """Handle a hello. A restarted member sends a new one, which starts a new session."""
        if unpack_hello(message.body)[0] != self.terms.digest():
            return self._fail([(member, CeremonyFault.WRONG_CONFIG)])
        stored = self._messages.get((MessageKind.HELLO, member), message)
        if stored is not message:
            if stored.body == message.body or _number_of(message) < _number_of(stored):
                return []
            if _number_of(message) == _number_of(stored):
                self._disputes += [stored, message]
                proof: list[Effect] = [Broadcast(stored), Broadcast(message)]
                return proof + self._fail([(member, CeremonyFault.EQUIVOCATION)])
            if self._step is MessageKind.CONFIRM:
                self._late_hellos[member] = message
        superseded = self._old_hellos.setdefault(member, [])
        if self._step is MessageKind.CONFIRM or message.body in superseded:
            return []  # others may have completed with our confirm
        self._messages[MessageKind.HELLO, member] = message
        if self._step is MessageKind.HELLO:
            return []
        # a relay may replay old hellos in a burst, so they count once per tick
        if self._restarted_at.get(member) != self._now:
            superseded.append(stored.body)
        self._restarted_at[member] = self._now
        if len(superseded) > MAX_RESTARTS:
            return self._fail([(member, CeremonyFault.RESTARTED)])
        self._reset_session()
        return []

    def _reset_session(self) -> None:
        """Return to the hello step, so that a new session is derived from the current hellos.

        Waiting for this session to fail would not work: each member would restart at a different
        time, receive the others' old hellos, and time out repeatedly.
        """
        self._wipe()
        self._step = MessageKind.HELLO
        hellos = [key for key in self._messages if key[0] is MessageKind.HELLO]
        self._messages = {key: self._messages[key] for key in hellos}
        for stored in (
            self._early,
            self._disputes,
            self._box_secrets,
            self._revealed_shares,
            self._accusers,
        ):
            stored.clear()
        self._disagreeing = set()

    def _store(self, author: int, signed_message: CeremonyMessage) -> list[Effect]:
        """Store a signed message. A second, different one fails the ceremony.

        Of two confirms, the one that matches ours counts, since others may have completed with it.
        """
        if author not in self._senders(signed_message.kind):
            return []
        if (signed_message.kind, author) not in self._messages:
            self._step_deadline = max(self._step_deadline, Instant(self._now + self._timing.step_s))
        stored = self._messages.setdefault((signed_message.kind, author), signed_message)
        if stored.body == signed_message.body:
            return []
        if signed_message.kind is MessageKind.CONFIRM:
            own = self._messages.get((MessageKind.CONFIRM, self.me))
            if own is not None and own.body == signed_message.body:
                self._messages[MessageKind.CONFIRM, author] = signed_message
            return []
        exposed = self._broadcast(MessageKind.EXPOSE, pack([author, *self._fields_of(stored)]))
        return [exposed, *self._fail([(author, CeremonyFault.EQUIVOCATION)])]

    def _advance(self, effects: list[Effect]) -> tuple[Effect, ...]:
        """Advance through every completed step, then set the deadline."""
        while self.outcome is None and not self.missing and not self._accusers:
            step = self._step
            effects += self._complete(step)
            if self._step is step:
                break
        if self._is_over:
            self.deadline = None
        else:
            resend = Instant(self._now + self._timing.resend_s)
            self.deadline = min(resend, self._step_deadline) if self.outcome is None else resend
        return tuple(effects)

    @property
    def _is_over(self) -> bool:
        return self.outcome is not None and self._now >= self._step_deadline

    def _enter_step(self, step: MessageKind, body: bytes | None) -> list[Effect]:
        self._step, self._ticks_in_step = step, 0
        self._step_deadline = Instant(self._now + self._timing.step_s)
        return [] if body is None else [self._broadcast(step, body)]

    def _complete(self, step: MessageKind) -> list[Effect]:
        if step is MessageKind.HELLO:
            return self._commit()
        if step is MessageKind.COMMIT:
            return self._deal()
        if step is MessageKind.DEAL:
            return self._check_deals()
        return self._compare_confirms()

    def _message(self, kind: MessageKind, member: int) -> CeremonyMessage:
        return self._messages[kind, member]

    def _messages_of(self, kind: MessageKind) -> tuple[CeremonyMessage, ...]:
        return tuple(self._message(kind, member) for member in self._senders(kind))

    def _commit(self) -> list[Effect]:
        self._session = session_of(self.terms, self._messages_of(MessageKind.HELLO))
        self._participant = self._new_participant()
        is_dealer = self.me in self.terms.dealer_indices
        body = pack_package(self._participant.round1()) if is_dealer else None
        effects = self._enter_step(MessageKind.COMMIT, body)
        for (_, member), message in sorted(self._early.items()):
            effects += self._handle(member, message)
        self._early.clear()
        return effects

    def _new_participant(self) -> Participant | ReshareParticipant:
        terms, me = self.terms, Identifier(self.me + 1)
        if terms.old is None:
            return Participant(
                terms.suite,
                me,
                terms.identifiers,
                terms.min_signers,
                self._random_bytes,
                context=self._session,
            )
        return ReshareParticipant(
            terms.old,
            self._old_share,
            me,
            [Identifier(dealer + 1) for dealer in terms.dealers],
            terms.identifiers,
            terms.min_signers,
            self._random_bytes,
            self._session,
        )

    def _deal(self) -> list[Effect]:
        assert self._participant is not None
        suite, packages, bad = self.terms.suite, {}, []
        for dealer in self.terms.dealer_indices:
            i = Identifier(dealer + 1)
            try:
                packages[i] = unpack_package(
                    suite, i, self._message(MessageKind.COMMIT, i - 1).body
                )
            except ValueError:
                bad.append((i - 1, CeremonyFault.BAD_MESSAGE))
        if bad:
            return self._expose_and_fail(MessageKind.COMMIT, bad)
        shares = self._participant.round2(packages)
        if isinstance(shares, Blame):
            faults = [(i - 1, fault) for i, fault in shares.faults]
            return self._expose_and_fail(MessageKind.COMMIT, faults)
        if self.me not in self.terms.dealer_indices:
            return self._enter_step(MessageKind.DEAL, None)
        encrypted = []
        for i in self.terms.identifiers:
            share = shares[i] if i - 1 != self.me else self._participant.own_share()
            host = identity.public_key_of(self.terms.hosts[i - 1])
            box, ephemeral = boxes.encrypt(share, host, self._random_bytes)
            encrypted.append(box)
            self._box_secrets[i - 1] = ephemeral
            share.wipe()
        return self._enter_step(MessageKind.DEAL, pack(encrypted))

    def _check_deals(self) -> list[Effect]:
        assert self._participant is not None
        host, shares = identity.public_key_of(self.terms.hosts[self.me]), {}
        bad: list[tuple[int, CeremonyFault]] = []
        bad_dealers: list[int] = []
        for dealer in self.terms.dealer_indices:
            i = Identifier(dealer + 1)
            try:
                box = unpack_deal(self.terms, self._message(MessageKind.DEAL, i - 1).body)[self.me]
            except ValueError:
                bad.append((i - 1, CeremonyFault.BAD_MESSAGE))
                continue
            share = parse_share(self.terms.suite, boxes.decrypt(box, host, self._seed))
            if share is None:
                bad_dealers.append(i - 1)
            else:
                shares[i] = share
        if bad:
            return self._expose_and_fail(MessageKind.DEAL, bad)
        if not bad_dealers:
            result = self._participant.finalize(shares)
            if isinstance(result, KeyShare):
                self._share = result
                digests = confirm_digests(
                    self.terms,
                    self._messages_of(MessageKind.COMMIT),
                    self._messages_of(MessageKind.DEAL),
                )
                return self._enter_step(MessageKind.CONFIRM, pack(digests))
            bad_dealers = [i - 1 for i, _ in result.faults]
        return [self._accuse(dealer) for dealer in bad_dealers]

    def _compare_confirms(self) -> list[Effect]:
        """Compare the digests that all members confirmed for each dealer's messages."""
        own = unpack_confirm(self.terms, self._message(MessageKind.CONFIRM, self.me).body)
        differing, disagreeing = set(), set()
        for member in range(len(self.terms.hosts)):
            try:
                confirmed = unpack_confirm(
                    self.terms, self._message(MessageKind.CONFIRM, member).body
                )
            except ValueError:
                disagreeing.add(member)
                continue
            mismatched = {
                i
                for i, (own_digest, member_digest) in enumerate(zip(own, confirmed, strict=True))
                if own_digest != member_digest
            }
            differing |= mismatched
            disagreeing |= {member} if mismatched else set()
        if not disagreeing:
            return self._finish()
        if disagreeing != self._disagreeing:
            self._disagreeing = disagreeing
            dealers = sorted(differing.intersection(self.terms.dealer_indices))
            return [
                self._broadcast(MessageKind.EXPOSE, self._dealer_messages(dealer))
                for dealer in dealers
            ]
        return []

    def _finish(self) -> list[Effect]:
        assert self._share is not None
        recovery = Recovery(
            self.terms,
            self._messages_of(MessageKind.HELLO),
            self._messages_of(MessageKind.COMMIT),
            self._messages_of(MessageKind.DEAL),
            self._messages_of(MessageKind.CONFIRM),
        )
        self.outcome = Completed(self._share, recovery)
        self._step_deadline = Instant(self._now + self._timing.linger_s)
        self._wipe()
        certificate = self._broadcast(
            MessageKind.CERTIFICATE, pack(pack_messages(recovery.confirms))
        )
        return [certificate, self.outcome]

    def _on_certificate(self, body: bytes) -> list[Effect]:
        """Accept all n confirms from a member that has completed."""
        own = self._messages.get((MessageKind.CONFIRM, self.me))
        signed_messages = unpack_messages(MessageKind.CONFIRM, unpack(body))
        if own is None or len(signed_messages) != len(self.terms.hosts):
            raise ValueError("certificate without this member")
        for host, signed_message in zip(self.terms.hosts, signed_messages, strict=True):
            if signed_message.body != own.body or not signed_message.is_signed_by(
                host, self._session
            ):
                raise ValueError("certificate of another transcript")
        for member, signed_message in enumerate(signed_messages):
            self._messages[MessageKind.CONFIRM, member] = signed_message
        return []

    # ---- disputes

    @staticmethod
    def _fields_of(signed_message: CeremonyMessage) -> list[object]:
        return [int(signed_message.kind), signed_message.body, signed_message.signature]

    def _dealer_messages(self, dealer: int) -> bytes:
        """Return a dealer's two messages as this member holds them."""
        stored = self._message(MessageKind.COMMIT, dealer), self._message(MessageKind.DEAL, dealer)
        return pack([dealer, *self._fields_of(stored[0]), *self._fields_of(stored[1])])

    def _expose_and_fail(
        self, kind: MessageKind, faults: list[tuple[int, CeremonyFault]]
    ) -> list[Effect]:
        """Fail over invalid broadcasts, and republish them in case others got different ones."""
        exposed = [
            self._broadcast(
                MessageKind.EXPOSE, pack([member, *self._fields_of(self._message(kind, member))])
            )
            for member, _ in faults
        ]
        return [*exposed, *self._fail(faults)]

    def _accuse(self, dealer: int) -> Effect:
        self._accusers.setdefault(dealer, set()).add(self.me)
        self._step_deadline = Instant(self._now + self._timing.step_s)
        return self._broadcast(MessageKind.COMPLAINT, self._dealer_messages(dealer))

    def _on_dispute(self, member: int, message: CeremonyMessage) -> list[Effect]:
        if message.kind is MessageKind.REVEAL:
            return self._on_reveal(member, message.body)
        if message.kind is MessageKind.CERTIFICATE:
            return self._on_certificate(message.body)
        dealer, *fields = unpack(message.body)
        if type(dealer) is not int or not 0 <= dealer < len(self.terms.hosts):
            raise ValueError("the dispute names an unknown member")
        if message.kind is MessageKind.COMPLAINT and dealer not in self.terms.dealer_indices:
            raise ValueError("complains about a member that does not deal")
        signed_messages = [
            CeremonyMessage(MessageKind(fields[k]), *fields[k + 1 : k + 3])
            for k in range(0, len(fields), 3)
        ]
        for signed_message in signed_messages:
            if signed_message.kind not in _STEPS[1:] or not signed_message.is_signed_by(
                self.terms.hosts[dealer], self._session
            ):
                raise ValueError("the dispute quotes a message that the dealer did not sign")
            if effects := self._store(dealer, signed_message):
                return effects
        if message.kind is MessageKind.EXPOSE or member in self._accusers.get(dealer, ()):
            return []
        if [signed_message.kind for signed_message in signed_messages] != [
            MessageKind.COMMIT,
            MessageKind.DEAL,
        ]:
            raise ValueError("the complaint lacks the dealer's commit and deal")
        self._accusers.setdefault(dealer, set()).add(member)
        self._step_deadline = Instant(self._now + self._timing.step_s)
        if dealer != self.me:
            return self._settle_complaint(dealer, member)
        body = pack([member, self._box_secrets[member].reveal()])
        return [self._broadcast(MessageKind.REVEAL, body), *self._on_reveal(self.me, body)]

    def _on_reveal(self, dealer: int, body: bytes) -> list[Effect]:
        """Decrypt the disputed box with the secret that the dealer revealed."""
        accuser, ephemeral = unpack(body)
        if type(accuser) is not int or not 0 <= accuser < len(self.terms.hosts):
            raise ValueError("the reveal names an unknown member")
        deal = self._messages.get((MessageKind.DEAL, dealer))
        if deal is None or type(ephemeral) is not bytes:
            raise ValueError("reveals a box it did not deal")
        box = unpack_deal(self.terms, deal.body)[accuser]
        host = identity.public_key_of(self.terms.hosts[accuser])
        plaintext = boxes.decrypt_revealed(box, host, ephemeral)
        self._revealed_shares[dealer, accuser] = parse_share(self.terms.suite, plaintext)
        return self._settle_complaint(dealer, accuser)

    def _settle_complaint(self, dealer: int, accuser: int) -> list[Effect]:
        """Blame the dealer or its accuser, once both the complaint and the reveal have arrived."""
        if (
            accuser not in self._accusers.get(dealer, ())
            or (dealer, accuser) not in self._revealed_shares
        ):
            return []
        share = self._revealed_shares[dealer, accuser]
        commit, suite = self._message(MessageKind.COMMIT, dealer), self.terms.suite
        try:
            package = unpack_package(suite, Identifier(dealer + 1), commit.body)
        except ValueError:
            return self._fail([(dealer, CeremonyFault.BAD_MESSAGE)])
        if share is not None and share_fits(suite, package.commitment, accuser + 1, share):
            return self._fail([(accuser, CeremonyFault.FALSE_COMPLAINT)])
        return self._fail([(dealer, CeremonyFault.BAD_SHARE)])

    def _expire(self) -> list[Effect]:
        """Fail a step that timed out, and blame the members responsible."""
        if self._accusers:
            return self._fail((dealer, CeremonyFault.BAD_SHARE) for dealer in self._accusers)
        if self.missing and self._late_hellos:  # the missing members followed these hellos
            return self._fail((member, CeremonyFault.RESTARTED) for member in self._late_hellos)
        if self.missing:
            return self._fail((member, CeremonyFault.MISSING) for member in self.missing)
        # They confirmed another transcript, and there is no proof that a dealer equivocated.
        return self._fail((member, CeremonyFault.FALSE_CONFIRM) for member in self._disagreeing)

    def _fail(self, faults: Iterable[tuple[int, CeremonyFault]]) -> list[Effect]:
        if self.outcome is not None:
            return []
        self.outcome = Failed(tuple(sorted(set(faults))))
        self._step_deadline = Instant(self._now + self._timing.linger_s)
        self._wipe()
        return [self.outcome]

    def _wipe(self) -> None:
        if self._participant is not None:
            self._participant.wipe()
        for secret in self._box_secrets.values():
            secret.wipe()

    def __repr__(self) -> str:
        return f"Ceremony(member {self.me}, {self._step.name}, hidden)"

    def __reduce_ex__(self, protocol: object) -> str:
        raise TypeError("a ceremony is never pickled or copied")
