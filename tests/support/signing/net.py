"""A committee of signers on virtual time, with delayed, lost, duplicated or forged messages."""

import heapq
import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from keeper.common.units import Instant
from p2p.frost import messages, signer
from p2p.frost.messages import SigningMessage
from p2p.frost.signer import SealSigner, SealSignerSetup, SigningTiming
from p2p.frost.signlock import Locks
from p2p.frost.suite import Identifier
from p2p.scoring import PeerRateLimiter
from tests.support.signing.keys import deal, seeded

NETWORK = b"\x07" * 32
Filter = Callable[[int, int, SigningMessage], Sequence[SigningMessage]]
"""(from, to, message) → the messages delivered. Models a Byzantine member or a faulty link."""


def honest(sender: int, receiver: int, message: SigningMessage) -> Sequence[SigningMessage]:
    """Deliver as sent."""
    return (message,)


@dataclass(frozen=True)
class Recovery:
    """Seconds after a stall until every member has the newest seal, and until it has all."""

    current_s: float
    drained_s: float
    messages: int


class UnboundedSigner(SealSigner):
    """Control: every batch of nonces reopens every idle view, and each of them asks again."""

    def _on_nonces(self, member: int, nonces: messages.Nonces) -> list[signer.Effect]:
        effects = super()._on_nonces(member, nonces)
        for view, state in sorted(self._views.items()):
            if state.coordinator and not state.coordinator.waiting:
                effects += self._open_attempt(view, state)
        return effects

    def _request_nonces(self) -> list[signer.Effect]:
        self._nonce_requests.clear()
        return super()._request_nonces()

    def _retry_due(self) -> list[signer.Effect]:
        self._retries = PeerRateLimiter(1e9, 1e9)
        return super()._retry_due()


@dataclass
class Net:
    """All signers, the links between them, and their results."""

    min_signers: int
    max_signers: int
    seed: int = 0
    timing: SigningTiming = field(default_factory=SigningTiming)
    filter: Filter = honest
    delay: tuple[float, float] = (0.01, 0.05)
    down: set[int] = field(default_factory=set)
    slow: dict[int, float] = field(default_factory=dict)
    """Extra seconds on everything a member sends."""
    processing_s: float = 0.0
    """Time that a member needs for each message. Later messages queue behind it."""
    stalled_until: float = 0.0
    """Nothing is delivered before this time, and nothing is lost."""
    through_bytes: bool = False
    kind: type[SealSigner] = SealSigner

    def __post_init__(self) -> None:
        self.chance = random.Random(self.seed)
        self.group, self.shares = deal(self.min_signers, self.max_signers, seed=self.seed)
        self.now = 0.0
        self.queue: list[tuple[float, int, int, int, SigningMessage]] = []
        self.count = 0
        self.busy_until = [0.0] * self.max_signers
        self.effects: dict[int, list[signer.Effect]] = {}
        self.sent: list[tuple[int, int, SigningMessage]] = []
        self.locks: dict[tuple[int, int], bytes] = {}
        self.signers: dict[int, SealSigner] = {}
        for member in range(self.max_signers):
            self.boot(member, 1)

    def boot(self, member: int, life: int) -> None:
        """Start a member, with the locks it had."""
        setup = SealSignerSetup(
            self.shares[Identifier(member + 1)], NETWORK, 1, self.leaders, self.timing
        )
        locked = {view: d for (owner, view), d in self.locks.items() if owner == member}
        self.signers[member] = self.kind(
            setup,
            boot=life,
            random_bytes=seeded((self.seed, member, life)),
            locks=Locks(locked, 0),
        )
        self.effects.setdefault(member, [])
        if member not in self.down:
            self.perform(member, self.signers[member].start(Instant(self.now)))

    def leaders(self, view: int) -> Sequence[int]:
        """Rotate by view."""
        return [(view + k) % self.max_signers for k in range(self.max_signers)]

    def perform(self, member: int, effects: Sequence[signer.Effect]) -> None:
        """Carry out one member's effects, in order."""
        for effect in effects:
            self.effects[member].append(effect)
            match effect:
                case signer.Send():
                    self.send(member, effect.member, effect.message)
                case signer.Broadcast():
                    for other in range(self.max_signers):
                        if other != member:
                            self.send(member, other, effect.message)
                case signer.PersistLock():
                    locked_digest = self.locks.setdefault((member, effect.view), effect.digest)
                    assert locked_digest == effect.digest
                case signer.RootSigned() | signer.ShareRefused():
                    pass

    def send(self, sender: int, receiver: int, message: SigningMessage) -> None:
        """Pass a message through the filter and queue the result."""
        self.sent.append((sender, receiver, message))
        for altered in self.filter(sender, receiver, message):
            self.count += 1
            late = self.slow.get(sender, 0.0)
            arrival = self.now + late + self.chance.uniform(*self.delay)
            arrival = max(arrival, self.stalled_until)
            if self.processing_s:
                arrival = max(arrival, self.busy_until[receiver]) + self.processing_s
                self.busy_until[receiver] = arrival
            heapq.heappush(self.queue, (arrival, self.count, sender, receiver, altered))

    def final(self, view: int, root: bytes, members: Sequence[int] | None = None) -> None:
        for member in members if members is not None else range(self.max_signers):
            if member not in self.down:
                self.perform(
                    member, self.signers[member].on_final_view(Instant(self.now), view, root)
                )

    def run(self, until: float) -> None:
        """Deliver and tick until a virtual time."""
        while True:
            due = [
                (s.deadline, m)
                for m, s in self.signers.items()
                if s.deadline is not None and m not in self.down
            ]
            next_tick = min(due, default=(float("inf"), -1))
            next_mail = self.queue[0][0] if self.queue else float("inf")
            if min(next_tick[0], next_mail) > until:
                self.now = until
                return
            if next_mail <= next_tick[0]:
                self.now, _, sender, receiver, message = heapq.heappop(self.queue)
                if receiver not in self.down:
                    self.perform(receiver, self.deliver(sender, receiver, message))
            else:
                self.now = max(self.now, next_tick[0])
                ticked = self.signers[next_tick[1]]
                self.perform(next_tick[1], ticked.tick(Instant(self.now)))

    def stall(self, stall_s: float, after_s: float, view_s: float = 0.5) -> Recovery:
        """Finalize views at a steady rate, stall all delivery once, and measure the recovery."""
        self.run(self.now + view_s)
        sent, ends = len(self.sent), self.now + stall_s
        self.stalled_until = ends
        behind_at = incomplete_at = ends
        for view in range(1, int((stall_s + after_s) / view_s) + 1):
            self.final(view, view.to_bytes(32, "big"))
            self.run(self.now + view_s)
            for member in self.signers:
                sealed = self.sealed(member)
                if not any(recent in sealed for recent in (view, view - 1)):
                    behind_at = self.now
                if not all(old in sealed for old in range(max(1, view - signer.VIEW_WINDOW), view)):
                    incomplete_at = self.now
        return Recovery(behind_at - ends, incomplete_at - ends, len(self.sent) - sent)

    def deliver(
        self, sender: int, receiver: int, message: SigningMessage
    ) -> tuple[signer.Effect, ...]:
        """Hand a message over, through its bytes if asked to."""
        if self.through_bytes:
            raw = messages.encode(self.group.suite, message)
            message = messages.decode(self.group.suite, raw)
        return self.signers[receiver].receive(sender, message, Instant(self.now))

    def sealed(self, member: int) -> dict[int, signer.RootSigned]:
        """Return the seals a member learnt, by view."""
        return {e.view: e for e in self.effects[member] if isinstance(e, signer.RootSigned)}

    def refusals(self, member: int) -> list[signer.ShareRefused]:
        return [e for e in self.effects[member] if isinstance(e, signer.ShareRefused)]
