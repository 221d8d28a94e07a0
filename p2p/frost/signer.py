"""Seal final views: one member's signer and coordinator, as a pure state machine.

The coordinator is the member that collects their shares. Each share uses up a one-time nonce, whose
public commitment the signer publishes ahead. A member's FROST `Identifier` is its index + 1, and
`boot` numbers its process starts.

    start(now)                     → nonces published ahead to every member
    on_final_view(now, view, root) the block of this view is final here
    receive(member, message, now)  a `p2p.frost.messages` message, sender authenticated
    tick(now)                      at `deadline`, or later
                  ▼ effects, to be performed in order
    Send, Broadcast     messages           PersistLock   durable before any later effect
    RootSigned          the signature      ShareRefused  a rejected message

        leader(view)                     other members
          │ SignRequest(nonces of t) ─────▶ │ final here? same root? lock, sign
          │ ◀────────── Share + fresh nonce │            one round trip
          │ Seal ──────────────────────────▶│ every member checks the signature

`leaders(view)[0]` coordinates at once, and `leaders(view)[k]` takes over after k · fallback_s
without a seal. Each retries with other signers (`p2p.frost.roast`). A nonce is reserved for one
coordinator, so several can work concurrently. A coordinator's `waiting` lists its open attempts
with the signers that have not answered. It `is_blocked` if each of them includes a signer that
refused or sent an invalid share.

Every retry and takeover takes a token from one bucket, the retry budget. A seal refunds its view's
tokens, and otherwise the bucket refills slowly, so a backlog does not increase the traffic.

A member signs only a digest that it computed from its own final block, and only if the sign lock, a
durable table of one digest per view, allows it. Usage:

    lock = SqliteSignLock(store)
    signer = SealSigner(SealSignerSetup(share, network, epoch, leaders),
        boot=lock.next_boot(), locks=lock.load(epoch), random_bytes=os.urandom)
    perform(signer.start(now))
    perform(signer.on_final_view(now, finalized.view, finalized.root))
    perform(signer.receive(member, messages.decode(suite, raw), now)); perform(signer.tick(now))
    PersistLock(epoch, view, digest) → lock.acquire(epoch, view, digest)
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from keeper.common.hashing import abi_hash, type_hash
from keeper.common.reasons import Reason
from keeper.common.units import Instant
from p2p.frost.aggregate import Culprits, Signature, verify
from p2p.frost.group import RandomBytes
from p2p.frost.keys import KeyShare
from p2p.frost.messages import (
    Nonces,
    Seal,
    Share,
    SigningMessage,
    SigningRefusal,
    SignRequest,
    WantNonces,
)
from p2p.frost.nonces import CommitmentStore, NoncePool
from p2p.frost.roast import Coordinator, SigningAttempt
from p2p.frost.round2 import SignatureShare, SigningPackage, SigningSession, sign
from p2p.frost.signlock import Locks
from p2p.frost.suite import Identifier
from p2p.scoring import PeerRateLimiter

VIEW_WINDOW = 64
"""Views kept below the newest: more than the backlog of views that can await their seals."""
MAX_EARLY_REQUESTS = 4
"""Requests kept per member for views that are not final here yet."""
NONCE_REQUESTS_PER_S, NONCE_REQUEST_BURST = 4.0, 16.0
"""Batches of nonces a member may ask for: each costs us half a millisecond. An honest coordinator
asks after a restart or lost messages. It is never refused for long, because it cannot seal without
nonces."""
RETRIES_PER_S, RETRIES_BURST = 1.0, 8.0
"""Retries and takeovers of one coordinator that have not led to a seal. The burst equals the nonces
published ahead. At this rate, a busy peer reads the backlog of a 30 s stall in a few seconds."""
NONCE_RETRY_S, NONCE_RETRY_MAX_S = 1.0, 8.0
"""Longest backoff of a nonce request to a member that sends messages, and to a silent one."""
MIN_WAIT_S = 0.001
"""A shorter wait for the retry budget might end before the clock moves."""

_SEAL = type_hash("Seal(bytes32 network,uint32 epoch,uint64 view,bytes32 root)")
_TYPES = ("bytes32", "bytes32", "uint32", "uint64", "bytes32")


def seal_digest(network: bytes, epoch: int, view: int, root: bytes) -> bytes:
    """Return the 32 bytes that a seal signs, as `Committee.vy` computes them."""
    return abi_hash(_TYPES, (_SEAL, network, epoch, view, root))


@dataclass(frozen=True, slots=True)
class SigningTiming:
    """Durations in seconds, and how many nonces each coordinator holds ahead."""

    timeout_s: float = 0.3
    """How long an attempt may take before another is opened; about two message delays."""
    fallback_s: float = 1.0
    """How much longer each next leader waits before it coordinates too."""
    nonces_ahead: int = 8
    """Nonces published per coordinator: a leader seals this many views without an answer."""


@dataclass(frozen=True, slots=True)
class SealSignerSetup:
    """This member's key share, the signing domain, and the coordinators of each view."""

    share: KeyShare
    network: bytes
    epoch: int
    leaders: Callable[[int], Sequence[int]]
    """View → member indices in takeover order. Unlisted members take over last, all at once."""
    timing: SigningTiming = field(default_factory=SigningTiming)


@dataclass(frozen=True, slots=True)
class Send:
    """Send to one member."""

    member: int
    message: SigningMessage


@dataclass(frozen=True, slots=True)
class Broadcast:
    """Send to every other member."""

    message: SigningMessage


@dataclass(frozen=True, slots=True)
class PersistLock:
    """Lock the view to the digest, durably, before any later effect; if that fails, stop."""

    epoch: int
    view: int
    digest: bytes


@dataclass(frozen=True, slots=True)
class RootSigned:
    """The group signed the root of a view; the signature was checked. Once per view."""

    epoch: int
    view: int
    root: bytes
    signature: Signature


@dataclass(frozen=True, slots=True)
class ShareRefused:
    """A member's message was rejected, or its share was invalid."""

    member: int
    reason: Reason
    detail: str = ""


Effect = Send | Broadcast | PersistLock | RootSigned | ShareRefused


@dataclass(slots=True)
class _View:
    """A view that is final here."""

    root: bytes
    digest: bytes
    deadline: Instant
    rank: int
    """This member's place among the view's leaders."""
    retries_spent: int = 0
    """Retries paid for this view; its seal refunds them."""
    coordinator: Coordinator | None = None
    timeout_s: float = 0.0
    served: dict[int, dict[int, tuple[SignRequest, Share | SigningRefusal]]] = field(
        default_factory=dict
    )
    """Request and response by coordinator and attempt, so that a repeat gets the same response."""


@dataclass(slots=True)
class _NonceRequest:
    """An unanswered request for nonces."""

    sent_at: Instant
    backoff_s: float


class SealSigner:
    """One member's side of sealing.

    Invariants: a nonce pair gives at most one share; a share is returned only after a PersistLock
    of its view and digest, and never for a second digest of a view; all state is bounded by
    `VIEW_WINDOW`, MAX_EARLY_REQUESTS and the nonce pool; at most one nonce request per member and
    backoff is sent.
    """

    def __init__(
        self,
        setup: SealSignerSetup,
        *,
        boot: int,
        random_bytes: RandomBytes,
        locks: Locks | None = None,
    ) -> None:
        self._setup, self._group = setup, setup.share.group
        self.me = setup.share.identifier - 1
        self._pool = NoncePool(setup.share, boot, random_bytes)
        self._commitments = CommitmentStore()
        self._locks = dict(locks.digests) if locks else {}
        self._floor = locks.floor if locks else 0
        """The sign lock refuses all views below this one."""
        self._views: dict[int, _View] = {}
        self._seals: dict[int, Seal] = {}
        self._early_requests: dict[int, list[SignRequest]] = {}
        self._nonce_request_limits = {
            member: PeerRateLimiter(NONCE_REQUESTS_PER_S, NONCE_REQUEST_BURST)
            for member in self.members
        }
        self._retries = PeerRateLimiter(RETRIES_PER_S, RETRIES_BURST)
        self._nonce_requests: dict[int, _NonceRequest] = {}
        self._now = Instant(0.0)
        self.deadline: Instant | None = None

    @property
    def members(self) -> range:
        """All member indices."""
        return range(self._group.max_signers)

    # ---- inputs

    def start(self, now: Instant) -> tuple[Effect, ...]:
        """Publish nonces to every member once. A member without a link requests them later."""
        self._now = now
        effects: list[Effect] = []
        for member in self.members:
            fresh = self._publish_nonces(member, self._setup.timing.nonces_ahead)
            if member == self.me:
                self._commitments.add(Identifier(member + 1), fresh.batch(Identifier(member + 1)))
            else:
                effects.append(Send(member, fresh))
        return tuple(effects)

    def on_final_view(self, now: Instant, view: int, root: bytes) -> tuple[Effect, ...]:
        """Record that a view's block is final here, and start sealing it."""
        self._now = now
        if view in self._views or view in self._seals or self._is_old(view):
            return ()
        digest = seal_digest(self._setup.network, self._setup.epoch, view, root)
        leaders = list(self._setup.leaders(view))
        rank = leaders.index(self.me) if self.me in leaders else len(leaders)
        wait = rank * self._setup.timing.fallback_s
        self._views[view] = _View(root, digest, Instant(now + wait), rank)
        effects: list[Effect] = []
        for member, early in sorted(self._early_requests.items()):
            for request in [request for request in early if request.view == view]:
                early.remove(request)
                effects += self._answer_request(member, request)
        if rank == 0:
            effects += self._coordinate(view)
        return self._advance(effects)

    def receive(
        self, member: int, message: SigningMessage, now: Instant | None = None
    ) -> tuple[Effect, ...]:
        """Handle a member's message. Without `now`, the last known time is used."""
        if now is not None:
            self._now = now
        if member not in self.members or member == self.me:
            return (ShareRefused(member, Reason.NOT_A_MEMBER),)
        if message.epoch != self._setup.epoch:
            return (ShareRefused(member, Reason.OTHER_EPOCH, f"epoch {message.epoch}"),)
        if (pending := self._nonce_requests.get(member)) is not None:
            pending.backoff_s = min(pending.backoff_s, NONCE_RETRY_S)
        match message:
            case Nonces():
                return self._advance(self._on_nonces(member, message))
            case SignRequest():
                return self._advance(self._on_sign_request(member, message))
            case Share():
                return self._advance(self._on_share(member, message))
            case SigningRefusal():
                return self._advance(self._on_refusal(member, message))
            case WantNonces():
                return self._advance(self._on_nonce_request(member))
            case Seal():
                return self._advance(self._on_seal(member, message))

    def tick(self, now: Instant) -> tuple[Effect, ...]:
        """Open the attempts and take over the views that are due."""
        self._now = now
        return self._advance([])

    # ---- signer

    def _publish_nonces(self, member: int, count: int) -> Nonces:
        batch = self._pool.publish(Identifier(member + 1), count)
        return Nonces.of(self._setup.epoch, batch)

    def _on_nonce_request(self, member: int) -> list[Effect]:
        # Ignore how many it already has: they may have been lost in transit or by its restart.
        if not self._nonce_request_limits[member].take(self._now):
            return [ShareRefused(member, Reason.RATE_LIMITED, "asks for nonces too often")]
        return [Send(member, self._publish_nonces(member, self._setup.timing.nonces_ahead))]

    def _on_sign_request(self, member: int, request: SignRequest) -> list[Effect]:
        if request.view in self._seals:
            return [Send(member, self._seals[request.view])]
        if request.view in self._views:
            return self._answer_request(member, request)
        if self._is_old(request.view):
            return [ShareRefused(member, Reason.STALE, f"view {request.view}")]
        early = self._early_requests.setdefault(member, [])
        early.append(request)
        del early[:-MAX_EARLY_REQUESTS]
        return []

    def _answer_request(self, member: int, request: SignRequest) -> list[Effect]:
        """Answer a request for a view that is final here."""
        state = self._views[request.view]
        served = state.served.setdefault(member, {})
        if request.attempt in served:
            earlier, answer = served[request.attempt]
            if earlier != request:
                return [ShareRefused(member, Reason.DUPLICATE, f"attempt {request.attempt}")]
            return [Send(member, answer)]
        if request.root != state.root:
            return [ShareRefused(member, Reason.OTHER_ROOT, f"view {request.view}")]
        if len(served) > self._group.max_signers - self._group.min_signers:
            return [ShareRefused(member, Reason.TOO_MANY_ATTEMPTS, f"view {request.view}")]
        signed = self._make_share(member, request, state)
        if isinstance(signed, ShareRefused):
            return [signed]
        if signed is None:  # the coordinator drops all our commitments and needs new ones
            fresh = self._publish_nonces(member, self._setup.timing.nonces_ahead)
            refusal = SigningRefusal(self._setup.epoch, request.view, request.attempt, fresh)
            served[request.attempt] = request, refusal
            return [ShareRefused(member, Reason.SPENT_NONCE), Send(member, refusal)]
        fresh = self._publish_nonces(member, 1)
        share = Share(self._setup.epoch, request.view, request.attempt, signed.z, fresh)
        served[request.attempt] = request, share
        self._locks[request.view] = state.digest
        lock = PersistLock(self._setup.epoch, request.view, state.digest)
        return [lock, Send(member, share)]

    def _make_share(
        self, member: int, request: SignRequest, state: _View
    ) -> SignatureShare | ShareRefused | None:
        """Return the share, None if the nonce is gone, or the reason to refuse the request."""
        if self._locks.get(request.view, state.digest) != state.digest:
            return ShareRefused(self.me, Reason.EQUIVOCATION, f"view {request.view} is locked")
        own = [
            entry
            for entry in request.entries
            if entry.commitments.identifier == self._setup.share.identifier
        ]
        if len(own) != 1:
            return ShareRefused(member, Reason.MALFORMED, "asked without own nonce")
        try:
            commitments = tuple(entry.commitments for entry in request.entries)
            session = SigningSession(self._group, SigningPackage(state.digest, commitments))
        except ValueError as error:
            return ShareRefused(member, Reason.MALFORMED, str(error))
        nonces = self._pool.take(Identifier(member + 1), own[0].handle)  # handle: the nonce's id
        if nonces is None:
            return None
        if nonces.commitments != own[0].commitments:
            nonces.wipe()
            return ShareRefused(member, Reason.MALFORMED, "changed own commitments")
        return sign(session, self._setup.share, nonces)

    # ---- coordinator

    def _on_nonces(self, member: int, nonces: Nonces) -> list[Effect]:
        identifier = Identifier(member + 1)
        if nonces.points and not self._commitments.add(identifier, nonces.batch(identifier)):
            return [ShareRefused(member, Reason.STALE, f"nonces of earlier run {nonces.boot}")]
        if nonces.points and self._commitments.available(identifier) == len(nonces.points):
            self._nonce_requests.pop(member, None)
            for state in self._views.values():  # these waited for nonces
                if state.coordinator and not state.coordinator.waiting:
                    state.deadline = min(state.deadline, self._now)
        return []

    def _request_nonces(self) -> list[Effect]:
        """Ask the members whose nonces are used up, each with its own backoff."""
        effects: list[Effect] = []
        for member in self.members:
            if member == self.me or self._commitments.available(Identifier(member + 1)):
                continue
            pending = self._nonce_requests.get(member)
            if pending is None:
                backoff_s = self._setup.timing.timeout_s
            elif self._now >= pending.sent_at + pending.backoff_s:
                backoff_s = min(2 * pending.backoff_s, NONCE_RETRY_MAX_S)
            else:
                continue
            self._nonce_requests[member] = _NonceRequest(self._now, backoff_s)
            effects.append(Send(member, WantNonces(self._setup.epoch)))
        return effects

    def _retry_due(self) -> list[Effect]:
        """Coordinate the views that are due, as far as the retry budget allows.

        Views that this member leads come first, so members work on different parts of a backlog.
        Among them the newest comes first, so sealing is current before the backlog is gone.
        """
        due = [(s.rank, -view) for view, s in self._views.items() if s.deadline <= self._now]
        effects: list[Effect] = []
        for _, negated_view in sorted(due):
            if self._retries.seconds_until_available(self._now):
                break
            state, new_effects = self._views[-negated_view], self._coordinate(-negated_view)
            if any(isinstance(e, Send) and isinstance(e.message, SignRequest) for e in new_effects):
                self._retries.take(self._now)
                state.retries_spent += 1
            effects += new_effects
        return effects

    def _preferred_signers(self, view: int) -> list[int]:
        """Return the members in the order in which they are asked for a share.

        The order rotates with each round of leaders, so that this member checks everyone's shares.
        """
        others = [member for member in self._setup.leaders(view) if member != self.me]
        size = self._group.max_signers
        turn = view // size * (size - self._group.min_signers) % max(1, len(others))
        return [self.me, *others[turn:], *others[:turn]]

    def _coordinate(self, view: int) -> list[Effect]:
        """Start coordinating a view, or retry one that timed out."""
        state = self._views[view]
        if state.coordinator is None:
            first = [Identifier(member + 1) for member in self._preferred_signers(view)]
            state.coordinator = Coordinator(self._group, state.digest, self._commitments, first)
            state.timeout_s = self._setup.timing.timeout_s
            return self._open_attempt(view, state)
        opened = state.coordinator.attempts_opened
        effects = self._open_attempt(view, state)
        if state.coordinator.attempts_opened > opened or not state.coordinator.waiting:
            return effects
        state.timeout_s = min(state.timeout_s * 2, 32 * self._setup.timing.timeout_s)
        state.deadline = Instant(self._now + state.timeout_s)
        for attempt, missing in state.coordinator.waiting:
            request = self._request(view, state, attempt)
            effects += [Send(i - 1, request) for i in missing if i - 1 != self.me]
        return effects

    def _request(self, view: int, state: _View, attempt: SigningAttempt) -> SignRequest:
        return SignRequest(self._setup.epoch, view, state.root, attempt.number, attempt.nonces)

    def _open_attempt(self, view: int, state: _View) -> list[Effect]:
        """Open an attempt if t signers are ready; ask those without nonces for more."""
        assert state.coordinator is not None
        attempt = state.coordinator.open_attempt()
        state.deadline = Instant(self._now + state.timeout_s)
        effects = self._request_nonces()
        if attempt is None:
            return effects
        request = self._request(view, state, attempt)
        effects += [Send(i - 1, request) for i in attempt.signers if i - 1 != self.me]
        if self.me + 1 in attempt.signers:
            effects += self._sign_own(view, state, request)
        return effects

    def _sign_own(self, view: int, state: _View, request: SignRequest) -> list[Effect]:
        """Answer this member's own request locally."""
        result: list[Effect] = []
        for effect in self._answer_request(self.me, request):
            if not isinstance(effect, Send):
                result.append(effect)
            elif isinstance(effect.message, Share):
                result += self._on_share(self.me, effect.message)
            elif isinstance(effect.message, SigningRefusal):
                result += self._on_refusal(self.me, effect.message)
        return result

    def _on_share(self, member: int, share: Share) -> list[Effect]:
        effects = self._on_nonces(member, share.fresh)
        state = self._views.get(share.view)
        if state is None or state.coordinator is None:
            return effects
        signed = SignatureShare(Identifier(member + 1), share.z)
        result = state.coordinator.add_share(share.attempt, signed)
        if isinstance(result, Signature):
            seal = Seal(self._setup.epoch, share.view, state.root, result)
            return [*effects, Broadcast(seal), *self._finish(seal)]
        if isinstance(result, Culprits):
            effects += [ShareRefused(i - 1, Reason.BAD_SHARE) for i in result.identifiers]
            if state.coordinator.is_blocked:
                effects += self._open_attempt(share.view, state)
        return effects

    def _on_refusal(self, member: int, refusal: SigningRefusal) -> list[Effect]:
        identifier, state = Identifier(member + 1), self._views.get(refusal.view)
        was_asked = (
            state is not None
            and state.coordinator is not None
            and state.coordinator.on_refusal(refusal.attempt, identifier)
        )
        if not was_asked or state is None or state.coordinator is None:
            return [ShareRefused(member, Reason.STALE, "refusal of nothing asked")]
        self._commitments.drop(identifier)
        effects = self._on_nonces(member, refusal.fresh)
        if state.coordinator.is_blocked:
            effects += self._open_attempt(refusal.view, state)
        return effects

    def _on_seal(self, member: int, seal: Seal) -> list[Effect]:
        if seal.view in self._seals or self._is_old(seal.view):
            return []
        digest = seal_digest(self._setup.network, self._setup.epoch, seal.view, seal.root)
        if not verify(self._group, digest, seal.signature):
            return [ShareRefused(member, Reason.BAD_SIGNATURE, f"seal of view {seal.view}")]
        return self._finish(seal)

    # ---- both

    def _oldest(self) -> int:
        """Return the lowest view that this member still signs or seals."""
        newest = max(max(self._seals, default=0), max(self._views, default=0))
        return max(self._floor, newest - VIEW_WINDOW)

    def _is_old(self, view: int) -> bool:
        return view < self._oldest()

    def _finish(self, seal: Seal) -> list[Effect]:
        self._seals[seal.view] = seal
        if (state := self._views.pop(seal.view, None)) is not None:
            self._retries.tokens = min(
                self._retries.burst, self._retries.tokens + state.retries_spent
            )
        return [RootSigned(seal.epoch, seal.view, seal.root, seal.signature)]

    def _advance(self, effects: list[Effect]) -> tuple[Effect, ...]:
        """Prune old views, retry those that are due, and set the deadline."""
        if len(self._views) + len(self._seals) > VIEW_WINDOW:
            oldest = self._oldest()
            for by_view in (self._views, self._seals, self._locks):
                for view in [view for view in by_view if view < oldest]:
                    del by_view[view]
        for early in self._early_requests.values():
            early[:] = [r for r in early if not self._is_old(r.view) and r.view not in self._seals]
        effects += self._retry_due()
        self.deadline = min((state.deadline for state in self._views.values()), default=None)
        if self.deadline is not None and (wait := self._retries.seconds_until_available(self._now)):
            self.deadline = max(self.deadline, Instant(self._now + max(wait, MIN_WAIT_S)))
        return tuple(effects)
