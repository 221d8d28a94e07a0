"""A whole committee in one process on virtual time: seeded delay, loss, partition, crash.

The consensus core is the production one. Only signatures are simplified (`CheapSigner` binds the
signer and the message, and verifies with one comparison). A Byzantine keeper is a `Keeper` with one
method overridden; see tests/simulation/byzantine. The same seed gives the same trace.

Failures are realistic. A restart loses an application's memory and resets its chain index
(`ToyApplication.restart`). `NetworkFaults` adds links that drop everything for a while, processes
that pause and then work through their backlog, and lagging endpoints.
"""

import heapq
import random
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import ClassVar

from keeper.common.hashing import keccak
from keeper.common.reasons import Reason
from p2p.consensus.application import Candidate, NotYet, Proposed, Valid, Verdict, Wrong
from p2p.consensus.core import Consensus
from p2p.consensus.effects import (
    Broadcast,
    Effect,
    Equivocated,
    Finalized,
    Jumped,
    Noted,
    Persist,
    Refused,
    Send,
    Timing,
)
from p2p.consensus.history import finalized_since
from p2p.consensus.signing import SignatureVerifier, VoteSigner, sign_observation, vote_hash
from p2p.consensus.voting import Evidence, VoteTally, verify_evidence
from p2p.consensus.wal import OpenedLog
from p2p.types import Certificate, Committee, Kind, Member, Message, Proposal, Vote
from p2p.wire import digest_of
from tests.support.consensus.memory_log import MemoryLog

NETWORK = keccak(b"simulated network")


class CheapSigner:
    """Signs by writing its name below the digest: as binding as a simulation needs."""

    def __init__(self, address: bytes) -> None:
        self._address = address

    @property
    def address(self) -> bytes:
        return self._address

    def sign(self, digest: bytes) -> bytes:
        return digest + self._address.rjust(32, b"\0")

    def verify(self, digest: bytes, signature: bytes, address: bytes) -> bool:
        return signature[:32] == digest and signature[44:] == address


def make_committee(size: int, epoch: int = 1) -> Committee:
    members = tuple(Member(keccak(b"member %d" % i)[-20:], b"peer %d" % i) for i in range(size))
    return Committee(NETWORK, epoch, members, keccak(b"parameters"))


class ToyApplication:
    """A payload is a digest of its parent and observations, and a mark of its author's.

    Like the real one it derives a state from the parent's and from what its index holds of the
    chains, and keeps the derived states on disk.
    """

    def __init__(self, genesis: bytes) -> None:
        self.genesis = genesis
        self.states = {genesis}
        self.kept: set[bytes] = set()
        self.missing: set[bytes] = set()
        """Blocks whose state could not be derived: to be had from a peer."""
        self.lagging = False
        self.indexed_from = 0

    def restart(self, final: bytes | None, tick: int) -> None:
        """Discard the in-memory state; the index restarts at `tick`."""
        self.states = {self.genesis if final is None else final} | self.kept
        self.missing.clear()
        self.indexed_from = tick

    def restore(self, digest: bytes) -> None:
        """Take a state from a peer."""
        self.missing.discard(digest)
        self.states.add(digest)
        self.kept.add(digest)

    def propose(self, candidate: Candidate) -> Proposed | None:
        if candidate.parent not in self.states:
            return None
        payload = self._payload(candidate)
        return Proposed(payload, root_of(payload))

    def _payload(self, candidate: Candidate) -> bytes:
        return keccak(
            candidate.parent
            + candidate.tick.to_bytes(8, "big")
            + b"".join(o.signature for o in candidate.observations)
        )

    def validate(self, candidate: Candidate) -> Verdict:
        behind = self.lagging or candidate.tick < self.indexed_from
        if candidate.parent not in self.states or behind:
            return NotYet("the state of the parent")
        if candidate.payload[:32] != self._payload(candidate):
            return Wrong(Reason.WRONG_HEADER, "payload")
        return Valid(root_of(candidate.payload))

    def adopt(self, digest: bytes, candidate: Candidate) -> None:
        if digest in self.states:
            return
        if candidate.parent in self.states and candidate.tick >= self.indexed_from:
            self.restore(digest)
        else:
            self.missing.add(digest)


def root_of(payload: bytes) -> bytes:
    return keccak(b"root" + payload)


class Auditor:
    """Collects all signed messages and finds provable misbehaviour with the production tally."""

    def __init__(self, committee: Committee, scheme: SignatureVerifier) -> None:
        self._committee, self._scheme = committee, scheme
        self._tally = VoteTally(committee)
        self.evidence: list[Evidence] = []

    def hear(self, message: Message) -> None:
        match message:
            case Vote():
                self._vote(message)
            case Proposal():
                self._vote(
                    Vote(
                        message.epoch,
                        Kind.NOTARIZE,
                        message.view,
                        digest_of(message),
                        message.signer,
                        message.signature,
                    )
                )
            case Certificate() if len(message.signers) == len(message.signatures):
                for signer, signature in zip(message.signers, message.signatures, strict=True):
                    self._vote(
                        Vote(
                            message.epoch,
                            message.kind,
                            message.view,
                            message.digest,
                            signer,
                            signature,
                        )
                    )
            case _:
                pass

    def _vote(self, vote: Vote) -> None:
        if vote.signer >= self._committee.size or not self._tally.is_relevant(vote):
            return
        digest = vote_hash(self._committee, vote.kind, vote.view, vote.digest)
        address = self._committee.members[vote.signer].address
        if not self._scheme.verify(digest, vote.signature, address):
            return
        counted = self._tally.add(vote)
        if counted.contradicts is not None:
            self.evidence.append(Evidence(self._committee.config, counted.contradicts, vote))

    @property
    def guilty(self) -> set[int]:
        """Return the members that evidence, checked by the production verifier, names."""
        assert all(
            verify_evidence(self._committee, self._scheme, evidence) for evidence in self.evidence
        )
        return {evidence.culprit for evidence in self.evidence}


@dataclass(frozen=True)
class NetworkFaults:
    """The network and machine faults until `calm_at`; afterwards only delays remain."""

    calm_at: float = 2.5
    loss: float = 0.25
    delay: tuple[float, float] = (0.02, 0.08)
    jitter_s: float = 0.4
    crash: float = 0.0
    partition: bool = False
    lag: float = 0.0
    """Share of ticks in which an endpoint is behind, so that its keeper cannot judge."""
    stall: float = 0.0
    """Share of ticks after which a process stands still for up to `stall_s`."""
    stall_s: float = 3.0
    outage: float = 0.0
    """Share of ticks after which a link loses everything for up to a second."""


class UncheckedCore(Consensus):
    """A Byzantine core that keeps running when it sees its own votes that its log lacks."""

    def start(self, now: float) -> tuple[Effect, ...]:
        self.state.unlogged_vote_view = 2**64  # only a newer vote would stop it
        return super().start(now)


@dataclass
class Keeper:
    """One honest keeper: drives the core exactly as a service does."""

    kind: ClassVar[type[Consensus]] = Consensus
    cluster: Cluster
    index: int
    log: MemoryLog = field(default_factory=MemoryLog)
    up: bool = True
    finals: dict[int, Finalized] = field(default_factory=dict)
    evidence: list[Evidence] = field(default_factory=list)
    refused: list[Refused] = field(default_factory=list)
    core: Consensus = field(init=False)
    wake_at: float | None = None
    still_until: float = 0.0

    def __post_init__(self) -> None:
        self.log.write((OpenedLog(self.cluster.committee.config),))
        self.boot()

    @property
    def signer(self) -> VoteSigner:
        return CheapSigner(self.cluster.committee.members[self.index].address)

    def boot(self) -> None:
        """Create a new core from the log."""
        committee = self.cluster.committee
        if not hasattr(self, "application"):
            self.application = self.make_application(committee.config)
        self.core = self.kind(
            committee, self.index, self.signer, self.application, self.log, self.cluster.timing
        )

    def make_application(self, genesis: bytes) -> ToyApplication:
        return ToyApplication(genesis)

    def start(self) -> None:
        self.perform(self.core.start(self.cluster.now))

    def deliver(self, sender: int, message: Message) -> None:
        if self.still_until > self.cluster.now:
            self.cluster.at(self.still_until, lambda: self.deliver(sender, message))
        elif self.up:
            self.perform(self.core.receive(sender, message, self.cluster.now))

    def wake(self) -> None:
        self.perform(self.core.tick(self.cluster.now))

    def retry(self) -> None:
        self.perform(self.core.retry(self.cluster.now))

    def observe(self, tick: int) -> None:
        roots = (keccak(b"h%d" % tick), keccak(b"p%d" % tick), keccak(b"r%d" % tick))
        observation = sign_observation(self.cluster.committee, self.signer, tick, roots, b"")
        self.perform(self.core.observe(observation, self.cluster.now))
        self.send(None, observation)

    def send(self, to: int | None, message: Message) -> None:
        """Give a message to the network; `None` means every other member."""
        self.cluster.transmit(self, to, message)

    def crash(self) -> None:
        self.up = False
        self.wake_at = None

    def restart(self) -> None:
        self.up = True
        committee, epoch = self.cluster.committee, self.cluster.committee.epoch
        last = self.log.restore(epoch, committee.config).final
        now = self.cluster.timing.tick_at(self.cluster.now)
        self.application.restart(None if last is None else last.digest, now)
        for final in finalized_since(self.log, epoch, max(self.finals, default=0)):
            self.finalize(final)
        self.boot()
        self.start()

    def fetch(self) -> None:
        """Fetch the states that could not be derived from any member that has them."""
        for digest in sorted(self.application.missing):
            if any(
                digest in member.application.states for member in self.cluster.keepers if member.up
            ):
                self.application.restore(digest)

    def perform(self, effects: Sequence[Effect]) -> None:
        for effect in effects:
            match effect:
                case Persist(records):
                    self.log.write(records)
                    if self.cluster.crashes_now(self):
                        self.crash()
                        return
                case Broadcast(message):
                    self.send(None, message)
                case Send(member, message):
                    self.send(member, message)
                case Finalized():
                    self.finalize(effect)
                case Equivocated(evidence):
                    self.evidence.append(evidence)
                case Refused():
                    self.refused.append(effect)
                case Jumped() | Noted():
                    pass
        self.cluster.schedule_wake(self)

    def finalize(self, effect: Finalized) -> None:
        known = self.finals.setdefault(effect.view, effect)
        if known.digest != effect.digest:
            self.cluster.violations.append(
                f"member {self.index} finalised view {effect.view} twice"
            )


class Cluster:
    """Keepers, their network and the virtual clock."""

    def __init__(
        self,
        size: int,
        seed: int,
        *,
        byzantine_members: Mapping[int, Callable[[Cluster, int], Keeper]] | None = None,
        faults: NetworkFaults | None = None,
        timing: Timing | None = None,
        keeper: Callable[[Cluster, int], Keeper] = Keeper,
        committee: Committee | None = None,
        scheme: SignatureVerifier | None = None,
    ) -> None:
        self.random = random.Random(seed)
        self.committee = committee or make_committee(size)
        self.faults = faults or NetworkFaults()
        self.timing = timing or Timing(
            genesis=0.0, tick_s=0.2, bound_s=0.1, grace_s=0.02, skip_s=1.5, heartbeat_s=0.5
        )
        self.now = 0.0
        self.violations: list[str] = []
        self.sent = 0
        self.trace: list[tuple[float, int, int | None, str]] | None = None
        self._events: list[tuple[float, int, Callable[[], None]]] = []
        self._count = 0
        self._silent_until: dict[tuple[int, int], float] = {}
        self.byzantine_members = dict(byzantine_members or {})
        self.sides = [self.random.randrange(2) for _ in range(size)]
        self.auditor = Auditor(self.committee, scheme or CheapSigner(b""))
        self.frozen = False
        self.keepers = [self.byzantine_members.get(i, keeper)(self, i) for i in range(size)]
        for member in self.keepers:
            self.at(self.random.uniform(0, 0.01), member.start)
        self.at(0.0, lambda: self._tick(1))
        if self.faults.crash:
            self.at(self.faults.calm_at, self._revive)

    @property
    def honest(self) -> list[Keeper]:
        return [member for member in self.keepers if member.index not in self.byzantine_members]

    def at(self, when: float, callback: Callable[[], None]) -> None:
        self._count += 1
        heapq.heappush(self._events, (when, self._count, callback))

    def is_calm(self) -> bool:
        return self.now >= self.faults.calm_at

    def transmit(self, source: Keeper, to: int | None, message: Message) -> None:
        self.auditor.hear(message)
        if self.trace is not None:
            self.trace.append((self.now, source.index, to, repr(message)))
        for member in range(self.committee.size) if to is None else (to,):
            if member != source.index:
                self.carry(source.index, member, message)

    def carry(self, source: int, member: int, message: Message) -> None:
        self.sent += 1
        delay = self.random.uniform(*self.faults.delay)
        if self._silent_until.get((source, member), 0.0) > self.now:
            return
        if not self.is_calm():
            if self.random.random() < self.faults.loss:
                return
            if self.faults.partition and not self._connected(source, member):
                return
            if self.faults.jitter_s:
                delay += self.random.expovariate(1 / self.faults.jitter_s)
        self.at(self.now + delay, lambda: self.keepers[member].deliver(source, message))

    def _connected(self, source: int, member: int) -> bool:
        byzantine = source in self.byzantine_members or member in self.byzantine_members
        return byzantine or self.sides[source] == self.sides[member]

    def crashes_now(self, keeper: Keeper) -> bool:
        """Return whether a machine stops between writing its log and sending."""
        if not self.faults.crash or self.is_calm() or keeper.index in self.byzantine_members:
            return False
        if self.random.random() >= self.faults.crash:
            return False
        self.at(self.now + self.random.uniform(0.05, 0.8), lambda: self._restart(keeper))
        return True

    def _restart(self, keeper: Keeper) -> None:
        if not keeper.up:
            keeper.restart()

    def _revive(self) -> None:
        for keeper in self.keepers:
            self._restart(keeper)

    def schedule_wake(self, keeper: Keeper) -> None:
        deadline = keeper.core.deadline
        if deadline is None or (keeper.wake_at is not None and keeper.wake_at <= deadline):
            return
        keeper.wake_at = max(deadline, self.now)
        self.at(keeper.wake_at, lambda: self._wake(keeper))

    def _wake(self, keeper: Keeper) -> None:
        if not keeper.up or keeper.wake_at is None or keeper.wake_at > self.now:
            return
        if keeper.still_until > self.now:
            keeper.wake_at = keeper.still_until
            self.at(keeper.wake_at, lambda: self._wake(keeper))
            return
        keeper.wake_at = None
        deadline = keeper.core.deadline
        if deadline is not None and deadline <= self.now:
            keeper.wake()
        else:
            self.schedule_wake(keeper)

    def _tick(self, tick: int) -> None:
        if self.frozen:
            return
        for keeper in self.keepers:
            if self.faults.lag:
                lags = not self.is_calm() and self.random.random() < self.faults.lag
                keeper.application.lagging = lags
            self._disturb(keeper)
            if keeper.up and keeper.still_until <= self.now:
                keeper.fetch()
                keeper.retry()
            if keeper.up and keeper.still_until <= self.now:  # it may have crashed just now
                keeper.observe(tick)
        self.at(self.timing.start_of(tick + 1), lambda: self._tick(tick + 1))

    def _disturb(self, keeper: Keeper) -> None:
        faults = self.faults
        if self.is_calm():
            return
        if faults.stall and self.random.random() < faults.stall:
            keeper.still_until = self.now + self.random.uniform(0.1, faults.stall_s)
        if faults.outage and self.random.random() < faults.outage:
            other = self.random.randrange(self.committee.size)
            self._silent_until[keeper.index, other] = self.now + self.random.uniform(0.1, 1.0)

    def step(self) -> None:
        """Run the next scheduled event."""
        self.now, _, callback = heapq.heappop(self._events)
        callback()

    def run(self, until: float, stop: Callable[[], bool] | None = None) -> Cluster:
        """Run to a virtual time, or until `stop` holds after the faults have ended."""
        checks = 0
        while self._events and self._events[0][0] <= until:
            self.step()
            checks += 1
            if stop is not None and checks % 256 == 0 and self.is_calm() and stop():
                break
        return self

    def settle(self, blocks: int, until: float) -> bool:
        """Run until every honest keeper has finalised `blocks` after the storm, then let all agree.

        Returns whether that happened and all honest chains are the same.
        """
        base: dict[int, int] = {}

        def done() -> bool:
            for member in self.honest:
                base.setdefault(member.index, len(member.finals))
            return all(len(member.finals) >= base[member.index] + blocks for member in self.honest)

        self.run(until, done)
        reached = done()
        self.frozen = True
        limit = self.now + 6.0
        self.run(limit, self.are_equal)
        return reached and self.are_equal()

    def are_equal(self) -> bool:
        """Return whether all honest keepers end with the same chain."""
        first, *others = (self.chain(member) for member in self.honest)
        return all(other == first for other in others)

    def chain(self, keeper: Keeper) -> list[tuple[int, bytes]]:
        return [(view, keeper.finals[view].digest) for view in sorted(keeper.finals)]

    def is_safe(self) -> bool:
        """Return whether all honest chains are prefixes of one."""
        longest = max((self.chain(member) for member in self.honest), key=len)
        return not self.violations and all(
            self.chain(member) == longest[: len(member.finals)] for member in self.honest
        )
