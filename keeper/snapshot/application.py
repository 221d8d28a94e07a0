"""Propose, validate and adopt margin snapshots for the consensus core.

    adopt(digest) ──▶ states[digest] ──▶ derive(parent, observations) ──▶ payload, root
                                              ▲
                 the node's own tables ───────┘   a validator recomputes and compares bytes

It has no knowledge of votes, peers or clocks. Derived states are persisted in an `Archive`,
because the chains advance during a restart and an old block's inputs may no longer be available. A
state that cannot be derived is listed in `missing`, so that the node fetches it from a peer. Only
the final snapshot and later ones are in memory, because no block can extend an earlier one.

With many accounts, a `DerivationWorker` derives in the background. The result is then `NotYet`, and
the consensus core asks again when the derivation has finished.

A bid reveal is the content of a bid that was first announced as a hash. A state's `registry` has
one entry for each account.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import lru_cache, partial
from typing import Protocol

from keeper.chain.index import observation
from keeper.chain.index.observation import ObservationBody
from keeper.common.crypto.merkle import merkle_root
from keeper.common.hashing import keccak
from keeper.common.reasons import Reason
from keeper.contracts.records.committee import FIRST_EPOCH
from keeper.snapshot.archive import Archive
from keeper.snapshot.committee.rule_sets import MemberRuleSets
from keeper.snapshot.decisions import AttachedObservation, Decision
from keeper.snapshot.derive import derive, genesis, payload_bytes
from keeper.snapshot.header import PAYLOAD_CODEC, Payload, SnapshotHeader
from keeper.snapshot.state import decode_state, has_hash
from keeper.snapshot.types import EpochSetting, MissingInputs, Snapshot, Tables, decision_leaves
from p2p.consensus.application import Candidate, NotYet, Proposed, Valid, Verdict, Wrong
from p2p.types import SignedObservation

STATES_KEPT = 32
"""Adopted states kept while none of them becomes final. The least recently used is evicted, so a
parent survives any number of failed views on top of it.
"""
DERIVED_KEPT = 8
"""Snapshots kept between their validation and their adoption: one per view, plus competing ones."""
MISSING_KEPT = 64
"""Blocks whose state may be fetched. Peers keep no older states."""


BACKGROUND_ACCOUNTS = 200
"""Account count from which a view is derived in the background: it takes 10 ms or more."""

DerivationResult = tuple[Snapshot, dict[bytes, bytes]] | MissingInputs


class DerivationWorker(Protocol):
    """Derives in the background. `keeper.network.epoch.derivation_thread` implements it."""

    def submit(self, key: bytes, work: Callable[[], DerivationResult]) -> DerivationResult | None:
        """Return the result of `work`, or None while it runs. The caller then retries."""

    @property
    def is_busy(self) -> bool:
        """Whether a derivation is running."""


class SnapshotApplication:
    """One epoch's snapshots, as seen by one keeper.

    Invariants: `states` holds only snapshots that were derived here. A payload is `Valid` only if
    deriving it gives identical bytes. A snapshot that was proposed or validated is not derived
    again.
    """

    def __init__(
        self,
        setting: EpochSetting,
        tables: Tables,
        storage: Archive | None = None,
        worker: DerivationWorker | None = None,
    ) -> None:
        """Start an epoch. The first starts at genesis, and later ones need a call of `finalize`."""
        self.setting, self.tables, self._storage, self._worker = setting, tables, storage, worker
        self.bodies: Callable[[], Mapping[bytes, bytes]] = dict
        """Returns the bid reveals by hash. A proposal may need any that this keeper reports."""
        self.on_missing_bodies: Callable[[frozenset[bytes]], None] = lambda hashes: None
        """Receives the hashes of the reveals without which this keeper could not propose."""
        self.rule_sets = MemberRuleSets(len(setting.members), setting.quorum)
        self.states: dict[bytes, Snapshot] = {}
        if setting.epoch == FIRST_EPOCH:
            # The first block's parent is the hash of the committee's configuration.
            self.states[setting.config] = genesis(setting)
        self.missing: dict[bytes, MissingState] = {}
        """Certified blocks, by digest, whose state could not be derived here."""
        self._derived: dict[bytes, Snapshot] = {}
        self._final_view = 0
        self.retry_needed = False
        """Whether a call lacked a result. The caller clears this before it retries."""

    def check_observation(self, signed: SignedObservation) -> Reason | None:
        """Return why an observation's body does not match its signed roots, or None.

        The caller has checked that the observation comes from its signer.
        """
        decoded = _decode_observation(signed.body)
        if decoded is None or decoded[0].tick != signed.tick:
            return Reason.MALFORMED
        # The Merkle roots of the observed blocks and prices, and the hash of the whole body.
        if decoded[1] != (signed.heads_root, signed.prices_root, signed.rest_root):
            return Reason.WRONG_OBSERVATIONS
        self.rule_sets.note(signed.signer, decoded[0].rule_set)
        return None

    def propose(self, candidate: Candidate) -> Proposed | NotYet | None:
        """Return the next payload, or None if this keeper lacks an input or its rules a quorum."""
        parent = self._state(candidate.parent)
        observed = self._observed(candidate.observations)
        if parent is None or observed is None or self.rule_sets.lacks_quorum:
            return None
        result = self._derive(_cache_key(candidate), parent, candidate, observed, self.bodies())
        if result is None:
            return NotYet("")
        if isinstance(result, MissingInputs):
            if result.bodies:
                self.on_missing_bodies(result.bodies)
            return None
        snapshot, attachments = result
        payload = payload_bytes(snapshot, attachments)
        self._cache(_cache_key(replace(candidate, payload=payload)), snapshot)
        return Proposed(payload, snapshot.root)

    def validate(self, candidate: Candidate) -> Verdict:
        """Derive the payload again and compare; a difference names the field that is wrong."""
        key = _cache_key(candidate)
        if key in self._derived:
            return Valid(self._derived[key].root)
        observed = self._observed(candidate.observations)
        parent = self._state(candidate.parent)
        if parent is None:
            return NotYet(Reason.MISSING_PARENT.value)
        if self.rule_sets.lacks_quorum:
            return NotYet("")
        if observed is None:
            return Wrong(Reason.WRONG_OBSERVATIONS, "a body does not match its signed roots")
        parts = decode_payload(candidate.payload)
        if parts is None:
            return Wrong(Reason.MALFORMED, "payload")
        _, _, attached = parts
        bodies = {keccak(body): body for body in attached}
        result = self._derive(key, parent, candidate, observed, bodies)
        if result is None:
            return NotYet("")
        if isinstance(result, MissingInputs):
            if result.blocks:
                names = ", ".join(f"{ref.chain}:{ref.number}" for ref in result.blocks)
                return NotYet(f"{Reason.MISSING_BLOCK.value} {names}")
            return Wrong(Reason.MISSING_BODY, f"{len(result.bodies)} bodies are not attached")
        snapshot, attachments = result
        expected = payload_bytes(snapshot, attachments)
        if candidate.payload != expected:
            return _difference(candidate.payload, expected)
        self._cache(key, snapshot)
        return Valid(snapshot.root)

    def _derive(
        self,
        key: bytes,
        parent: Snapshot,
        block: Candidate,
        observed: Sequence[AttachedObservation],
        bodies: Mapping[bytes, bytes],
    ) -> DerivationResult | None:
        """Return the child of a snapshot, or None while it is being derived in the background."""
        arguments = self.setting, self.tables, parent, block.view, block.tick
        work = partial(derive, *arguments, observed, bodies)
        if self._worker is None or len(parent.state.registry) < BACKGROUND_ACCOUNTS:
            result: DerivationResult | None = work()
        else:
            result = self._worker.submit(key, work)
        self.retry_needed |= result is None or isinstance(result, MissingInputs)
        return result

    def restore_missing(self, block: MissingState, raw: bytes) -> Snapshot | None:
        """Return the snapshot of a missing block, or None if the bytes are not its state.

        Raises:
            ValueError: a quorum certified bytes that are not a valid state.
            OutdatedError: a quorum runs a later release.
        """
        if not has_hash(raw, block.header.book_hash):
            return None
        root = merkle_root(decision_leaves(self.setting.network.id, block.header, block.decisions))
        state = decode_state(raw)
        return Snapshot(block.header, state, block.decisions, root=root)

    def adopt(self, digest: bytes, candidate: Candidate) -> None:
        """Remember the state after a block under its digest."""
        if digest in self.states or candidate.view <= self._final_view:
            return
        key = _cache_key(candidate)
        if key not in self._derived:
            self.validate(candidate)
        if key in self._derived:
            self.add_state(digest, self._derived[key])
        elif digest not in self.missing:
            self._record_missing(digest, candidate)

    def retry_missing(self, after_view: int) -> None:
        """Try again to adopt the missing blocks after a view whose parent is known."""
        for digest, block in list(self.missing.items()):
            if block.header.view <= after_view:
                continue
            if block.candidate is not None and block.candidate.parent in self.states:
                self.adopt(digest, block.candidate)

    @property
    def is_deriving(self) -> bool:
        """Whether a snapshot is being derived in the background."""
        return self._worker is not None and self._worker.is_busy

    def _record_missing(self, digest: bytes, candidate: Candidate) -> None:
        """Record a block whose state must be fetched from a peer. Only the newest are kept."""
        views = {block.header.view: old for old, block in self.missing.items()}
        full = len(views) >= MISSING_KEPT
        if full and candidate.view < min(views):
            return
        parts = decode_payload(candidate.payload)
        if parts is not None:
            header, decisions, _ = parts
            self.missing[digest] = MissingState(header, decisions, candidate)
            if full:
                del self.missing[views[min(views)]]

    def add_state(self, digest: bytes, snapshot: Snapshot) -> None:
        """Make a state, derived or checked against a certificate, a possible parent."""
        self.missing.pop(digest, None)
        self.states[digest] = snapshot
        if self._storage is not None:
            self._storage.save_state(digest, snapshot)
        while len(self.states) > STATES_KEPT:
            oldest = next(iter(self.states))
            del self.states[oldest]
            if self._storage is not None:
                self._storage.delete_state(oldest)

    def finalize(self, digest: bytes, snapshot: Snapshot) -> None:
        """Make a final snapshot a possible parent, and forget all others up to its view."""
        view = self._final_view = snapshot.header.view
        later = {key: one for key, one in self.states.items() if one.header.view > view}
        self.states = later | {digest: snapshot}
        self._derived = {key: one for key, one in self._derived.items() if one.header.view > view}
        self.missing = {key: one for key, one in self.missing.items() if one.header.view > view}

    def _state(self, digest: bytes) -> Snapshot | None:
        """Return the state after a block, and mark it as most recently used."""
        snapshot = self.states.pop(digest, None)
        if snapshot is not None:
            self.states[digest] = snapshot
        self.retry_needed |= snapshot is None
        return snapshot

    def _cache(self, key: bytes, snapshot: Snapshot) -> None:
        self._derived[key] = snapshot
        while len(self._derived) > DERIVED_KEPT:
            self._derived.pop(next(iter(self._derived)))

    def _observed(
        self, observations: Sequence[SignedObservation]
    ) -> list[AttachedObservation] | None:
        observed = []
        for signed in observations:
            decoded = _decode_observation(signed.body)
            if decoded is None or self.check_observation(signed) is not None:
                return None
            member = self.setting.members[signed.signer]
            observed.append(AttachedObservation(signed.signer, member, decoded[0]))
        return sorted(observed, key=lambda attached: attached.member)


@lru_cache(maxsize=256)
def _decode_observation(raw: bytes) -> tuple[ObservationBody, tuple[bytes, bytes, bytes]] | None:
    """Decode a body and its roots. Cached, because it is read on arrival, proposal and finality."""
    body = observation.decode(raw)
    return None if body is None else (body, body.roots())


def _cache_key(block: Candidate) -> bytes:
    """Return the cache key of a derivation: a hash of its inputs and its payload."""
    inputs = [
        keccak(observation.signer.to_bytes(8, "big") + observation.body)
        for observation in block.observations
    ]
    position = block.view.to_bytes(8, "big") + block.tick.to_bytes(8, "big")
    return keccak(block.parent + position + keccak(b"".join(inputs)) + block.payload)


@dataclass(frozen=True, slots=True)
class MissingState:
    """A certified block whose state is missing. The header contains the state's hash."""

    header: SnapshotHeader
    decisions: tuple[Decision, ...]
    candidate: Candidate | None = field(default=None, compare=False, repr=False)


@lru_cache(maxsize=2)  # a proposal is validated again until its derivation has finished
def decode_payload(payload: bytes) -> Payload | None:
    """Return header, decisions and attached bodies of a payload, or None when malformed."""
    try:
        parts = PAYLOAD_CODEC.decode(payload)
        parts[0].hash()  # checks that the fields have the sizes that contracts expect
    except ValueError, TypeError, OverflowError:
        return None
    return parts


_REASON_BY_FIELD = {
    "cut": Reason.WRONG_CUT,
    "price_root": Reason.WRONG_PRICES,
}


def _difference(payload: bytes, expected: bytes) -> Wrong:
    """Return a verdict that names the field in which a payload differs from the expected one."""
    received, correct = decode_payload(payload), decode_payload(expected)
    if received is None or correct is None:
        return Wrong(Reason.MALFORMED, "payload")
    for name in SnapshotHeader.__slots__:
        if getattr(received[0], name) != getattr(correct[0], name):
            return Wrong(_REASON_BY_FIELD.get(name, Reason.WRONG_HEADER), name)
    if received[1] != correct[1]:
        differing = sorted({d.kind for d in set(received[1]) ^ set(correct[1])})
        return Wrong(Reason.WRONG_DECISIONS, " ".join(differing))
    return Wrong(Reason.MALFORMED, "the payload is not canonical or attaches too much")
