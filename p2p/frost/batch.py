"""A pure state machine that signs a batch of digests under keys derived from the group key.

    coordinator                              signers
       │ ◀───── Offer(a nonce for each digest) ─┤ made now, in RAM, promised to this attempt
       │ ShareRequest(t signers' nonces) ──────▶ │ consumed before they are used
       │ ◀───────── Shares(one for each digest) ─┤
       ▼ Signed

Signers send an `Offer` to the first coordinator as soon as they allow a job, so the whole batch
takes one round trip. If too few did, or an attempt failed, the coordinator sends an `Ask`.

Each member derives a job's digests and tweaks itself; messages carry only the job's name. `want`
allows a job, and its caller must first have locked on disk the coins that it spends. If a signer is
silent or sends an invalid share, the next attempt excludes it.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from keeper.common.reasons import Reason
from keeper.common.units import Instant
from p2p.frost.aggregate import Signature, aggregate
from p2p.frost.batch_messages import Ask, BatchMessage, Offer, Points, ShareRequest, Shares
from p2p.frost.group import RandomBytes
from p2p.frost.keys import GroupKey, KeyShare
from p2p.frost.round1 import SigningCommitments, SigningNonces, generate_nonces
from p2p.frost.round2 import SignatureShare, SigningPackage, SigningSession, sign
from p2p.frost.suite import Identifier
from p2p.frost.tweak import tweaked_group, tweaked_share
from p2p.scoring import PeerRateLimiter

MAX_DIGESTS: Final = 32
"""Digests of one job: the coins that one payment spends."""
TIMEOUT_S, MAX_TIMEOUT_S = 1.0, 32.0
ASKED_PER_S, ASKED_BURST = 4.0, 32.0
"""Rate limit of a coordinator's attempts. An offer of 32 nonces costs a few milliseconds."""
MAX_EARLY: Final = 64
"""Jobs for which early offers are kept (a few megabytes). Other offers are requested again."""


@dataclass(frozen=True, slots=True)
class Item:
    """32 bytes to sign, and the tweaks of the key that signs them."""

    digest: bytes
    tweaks: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class SigningJob:
    """Digests that are signed together, and a name that identifies them."""

    name: bytes
    items: tuple[Item, ...]

    def __post_init__(self) -> None:
        if not 0 < len(self.items) <= MAX_DIGESTS:
            raise ValueError(f"a job of {len(self.items)} digests")


@dataclass(frozen=True, slots=True)
class Send:
    """Send to one member."""

    member: int
    message: BatchMessage


@dataclass(frozen=True, slots=True)
class Signed:
    """A job is done: a checked signature for each digest, in order."""

    name: bytes
    signatures: tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class Refused:
    """A member's message was rejected, or its share was invalid."""

    member: int
    reason: Reason
    detail: str = ""


Effect = Send | Signed | Refused


@dataclass(slots=True)
class _CoordinatedJob:
    """A job that this member coordinates."""

    attempt: int = 0
    deadline: Instant = Instant(0.0)  # noqa: RUF009 a NewType of a float is immutable
    timeout_s: float = TIMEOUT_S
    offers: dict[Identifier, Points] = field(default_factory=dict)
    sessions: tuple[SigningSession, ...] = ()
    shares: dict[Identifier, tuple[int, ...]] = field(default_factory=dict)
    excluded: set[Identifier] = field(default_factory=set)
    silent: set[Identifier] = field(default_factory=set)


class BatchSigner:
    """One member's side of signing under derived keys.

    Invariants: a nonce gives at most one share; a share is given only for a job that is wanted
    here; a coordinator holds the nonces of one attempt per job.
    """

    def __init__(self, share: KeyShare, epoch: int, random_bytes: RandomBytes) -> None:
        self._share, self._group, self.epoch = share, share.group, epoch
        self.me = share.identifier - 1
        self._random_bytes = random_bytes
        self._jobs: dict[bytes, SigningJob] = {}
        self._keys: dict[tuple[int, ...], GroupKey] = {}
        self._led: dict[bytes, _CoordinatedJob] = {}
        self._early: dict[bytes, dict[Identifier, Points]] = {}
        self._offered: dict[tuple[int, bytes], tuple[int, list[SigningNonces]]] = {}
        self._asked = {
            member: PeerRateLimiter(ASKED_PER_S, ASKED_BURST)
            for member in range(self._group.max_signers)
        }

    @property
    def key(self) -> bytes:
        """The group's own key, x-only."""
        return self._group.x_only

    @property
    def deadline(self) -> Instant | None:
        """Call `tick` no later than this."""
        return min((led.deadline for led in self._led.values()), default=None)

    # ---- inputs

    def want(self, job: SigningJob) -> None:
        """Allow a job to be signed. The coins that it spends must already be locked."""
        self._jobs[job.name] = job

    def keep(self, names: Sequence[bytes]) -> None:
        """Forget every job but these."""
        kept = set(names)
        self._jobs = {name: job for name, job in self._jobs.items() if name in kept}
        self._led = {name: led for name, led in self._led.items() if name in kept}
        self._early = {name: found for name, found in self._early.items() if name in kept}
        for key in [key for key in self._offered if key[1] not in kept]:
            self._wipe(key)
        used = {item.tweaks for job in self._jobs.values() for item in job.items}
        self._keys = {tweaks: key for tweaks, key in self._keys.items() if tweaks in used}

    def offer(self, member: int, name: bytes) -> tuple[Effect, ...]:
        """Offer nonces to the member that will coordinate a job first."""
        if name not in self._jobs or member == self.me:
            return ()
        return (Send(member, Offer(self.epoch, name, 1, self._nonces(member, name, 1))),)

    def lead(self, now: Instant, name: bytes) -> tuple[Effect, ...]:
        """Start coordinating an allowed job, unless this member already does."""
        if name not in self._jobs or name in self._led:
            return ()
        self._led[name] = _CoordinatedJob()
        return tuple(self._begin(now, name))

    def receive(self, member: int, message: BatchMessage, now: Instant) -> tuple[Effect, ...]:
        """Handle a message from a member's authenticated link."""
        if member not in self._asked or member == self.me:
            return (Refused(member, Reason.NOT_A_MEMBER),)
        if message.name not in self._jobs:
            return ()  # finished, or not final here yet; the coordinator will ask again
        match message:
            case Ask():
                return self._offer(member, message, now)
            case Offer():
                return tuple(self._take_offer(now, Identifier(member + 1), message))
            case ShareRequest():
                return self._answer(member, message)
            case Shares():
                return tuple(self._take_shares(now, Identifier(member + 1), message))

    def tick(self, now: Instant) -> tuple[Effect, ...]:
        """Start a new attempt for each job that timed out."""
        effects: list[Effect] = []
        for name, led in list(self._led.items()):
            if led.deadline <= now:
                if led.sessions:
                    led.silent |= set(led.sessions[0].identifiers) - led.shares.keys()
                led.timeout_s = min(2 * led.timeout_s, MAX_TIMEOUT_S)
                effects += self._begin(now, name)
        return tuple(effects)

    # ---- signer

    def _wipe(self, key: tuple[int, bytes]) -> None:
        _, nonces = self._offered.pop(key, (0, []))
        for nonce in nonces:
            nonce.wipe()

    def _nonces(self, member: int, name: bytes, attempt: int) -> Points:
        """Return the nonce commitments of an attempt, and wipe those of any other attempt."""
        promised, made = self._offered.get((member, name), (0, []))
        if promised != attempt:
            self._wipe((member, name))
            count = len(self._jobs[name].items)
            made = [generate_nonces(self._share, self._random_bytes) for _ in range(count)]
            self._offered[member, name] = attempt, made
        return tuple([(nonces.commitments.hiding, nonces.commitments.binding) for nonces in made])

    def _offer(self, member: int, ask: Ask, now: Instant) -> tuple[Effect, ...]:
        if not self._asked[member].take(now):
            return (Refused(member, Reason.RATE_LIMITED, "asks for nonces too often"),)
        points = self._nonces(member, ask.name, ask.attempt)
        return (Send(member, Offer(self.epoch, ask.name, ask.attempt, points)),)

    def _answer(self, member: int, call: ShareRequest) -> tuple[Effect, ...]:
        try:
            sessions = self._sessions(call.name, dict(call.entries))
        except ValueError as error:
            return (Refused(member, Reason.MALFORMED, str(error)),)
        made = self._sign(member, call.name, call.attempt, sessions)
        if made is None:
            return (Refused(member, Reason.SPENT_NONCE, f"attempt {call.attempt}"),)
        return (Send(member, Shares(self.epoch, call.name, call.attempt, made)),)

    def _sign(
        self, member: int, name: bytes, attempt: int, sessions: Sequence[SigningSession]
    ) -> tuple[int, ...] | None:
        """Return a share for every digest, or None if the nonces are not those of the attempt."""
        promised, nonces = self._offered.get((member, name), (0, []))
        own = [nonce.commitments for nonce in nonces]
        if promised != attempt or not own:
            return None
        if any(
            mine not in session.package.commitments
            for mine, session in zip(own, sessions, strict=True)
        ):
            return None
        del self._offered[member, name]
        shares = []
        for item, session, nonce in zip(self._jobs[name].items, sessions, nonces, strict=True):
            derived = tweaked_share(self._share, session.group, item.tweaks)
            shares.append(sign(session, derived, nonce).z)
            derived.signing_share.wipe()
        return tuple(shares)

    def _sessions(
        self, name: bytes, entries: Mapping[Identifier, Points]
    ) -> tuple[SigningSession, ...]:
        """Return the signing session of each digest of a job.

        Raises:
            ValueError: nonces are missing, or there are not exactly t signers.
        """
        items = self._jobs[name].items
        if any(len(points) != len(items) for points in entries.values()):
            raise ValueError("not a nonce for each digest")
        if len(entries) != self._group.min_signers:
            raise ValueError(f"{len(entries)} signers")
        sessions = []
        for at, item in enumerate(items):
            commitments = [
                SigningCommitments(i, *points[at]) for i, points in sorted(entries.items())
            ]
            package = SigningPackage(item.digest, tuple(commitments))
            sessions.append(SigningSession(self._derived(item.tweaks), package))
        return tuple(sessions)

    def _derived(self, tweaks: tuple[int, ...]) -> GroupKey:
        if tweaks not in self._keys:
            self._keys[tweaks] = tweaked_group(self._group, tweaks)
        return self._keys[tweaks]

    # ---- coordinator

    def _begin(self, now: Instant, name: bytes) -> list[Effect]:
        led = self._led[name]
        led.attempt, led.sessions = led.attempt + 1, ()
        led.deadline = Instant(now + led.timeout_s)
        led.shares.clear()
        led.offers = self._early.pop(name, {})
        led.offers[self._share.identifier] = self._nonces(self.me, name, led.attempt)
        effects = self._call(now, name)
        if led.sessions:
            return effects
        ask = Ask(self.epoch, name, led.attempt)
        return effects + [
            Send(i - 1, ask)
            for i in self._group.identifiers
            if i != self._share.identifier and i not in led.excluded
        ]

    def _take_offer(self, now: Instant, sender: Identifier, offer: Offer) -> list[Effect]:
        led = self._led.get(offer.name)
        has_capacity = offer.name in self._early or len(self._early) < MAX_EARLY
        if led is None and offer.attempt == 1 and has_capacity:
            self._early.setdefault(offer.name, {})[sender] = offer.points
        if led is None or led.sessions or led.attempt != offer.attempt or sender in led.excluded:
            return []
        led.offers[sender] = offer.points
        return self._call(now, offer.name)

    def _call(self, now: Instant, name: bytes) -> list[Effect]:
        """Request shares once t signers have offered, using silent signers only if necessary."""
        led, threshold = self._led[name], self._group.min_signers
        others = self._group.max_signers - len(led.excluded) - len(led.silent)
        sure = [i for i in sorted(led.offers) if i not in led.silent]
        chosen = sure if others >= threshold else sorted(led.offers)
        if len(chosen) < threshold:
            return []
        entries = {i: led.offers[i] for i in sorted(chosen[:threshold])}
        try:
            led.sessions = self._sessions(name, entries)
        except ValueError:  # malicious commitments: too few, or they cancel out
            odd = {i for i, p in entries.items() if len(p) != len(self._jobs[name].items)}
            led.excluded |= odd
            led.offers = {i: p for i, p in led.offers.items() if i not in odd}
            return [Refused(i - 1, Reason.MALFORMED, "nonces") for i in sorted(odd)]
        call = ShareRequest(self.epoch, name, led.attempt, tuple(entries.items()))
        effects: list[Effect] = [Send(i - 1, call) for i in entries if i - 1 != self.me]
        if self._share.identifier in entries:
            made = self._sign(self.me, name, led.attempt, led.sessions)
            assert made is not None, "our own nonces are at hand"
            own = Shares(self.epoch, name, led.attempt, made)
            effects += self._take_shares(now, self._share.identifier, own)
        return effects

    def _take_shares(self, now: Instant, sender: Identifier, shares: Shares) -> list[Effect]:
        led = self._led.get(shares.name)
        if led is None or not led.sessions or led.attempt != shares.attempt:
            return []
        if sender not in led.sessions[0].identifiers or len(shares.z) != len(led.sessions):
            return [Refused(sender - 1, Reason.BAD_SHARE, "not what was asked for")]
        led.shares[sender] = shares.z
        if len(led.shares) < self._group.min_signers:
            return []
        signatures, excluded = [], set[Identifier]()
        for at, session in enumerate(led.sessions):
            found = aggregate(session, {i: SignatureShare(i, z[at]) for i, z in led.shares.items()})
            if isinstance(found, Signature):
                signatures.append(found.bip340())
            else:
                excluded |= set(found.identifiers)
        if excluded:
            led.excluded |= excluded
            blame: list[Effect] = [Refused(i - 1, Reason.BAD_SHARE) for i in sorted(excluded)]
            return blame + self._begin(now, shares.name)
        del self._led[shares.name]
        return [Signed(shares.name, tuple(signatures))]
