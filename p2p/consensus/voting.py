"""Leader election, voting rules, vote counting, certificates and equivocation evidence.

Consensus follows the Simplex protocol, which has three votes: notarize (N) accepts a view's block,
nullify (Z) ends the view without a block, and finalize (F) commits a notarized block. f is the
number of Byzantine members tolerated, and `config` is the hash of the committee and its parameters.

    Vote ─▶ Tally ─┬─ a quorum of equal votes ─▶ Certificate   verifiable on any chain
                   └─ two conflicting votes ─▶ Evidence   slashes the signer's bond

In each view a keeper signs at most one digest over {N, F}, and never both Z and F. `VOTING_RULES`
encodes that rule, and docs/explanation/consensus.md shows it as a table. The contract slashes
exactly these violations, so a safety failure exposes at least f + 1 members, with two messages
each.

A certificate is a bitmap (bit i is set if member i signed) and 64 bytes per signer in bit order,
all over the same EIP-712 vote. A chain recovers each signer for about 4.7k gas.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import Enum
from functools import lru_cache

from keeper.common.hashing import keccak
from p2p.consensus.signing import SignatureVerifier, vote_hash
from p2p.types import NO_DIGEST, Certificate, Committee, Kind, Proposal, Vote
from p2p.wire import body_hash, digest_of

# leader election

_KINDS = tuple(Kind)  # iterating over an enum is slow
_PERMUTATION_CACHE_SIZE = 64
"""Leader permutations cached. A keeper needs two or three adjacent ones at a time."""


@lru_cache(maxsize=_PERMUTATION_CACHE_SIZE)
def permutation(config: bytes, span: int, members: int) -> tuple[int, ...]:
    """Return the order in which the members lead the views of a span.

    A span is a run of n views, where n = `members` and span = view // n. Every member leads once in
    it, so f dead members cost a known share of views. The config and the span seed the permutation,
    so an attacker cannot wait for a schedule to repeat.
    """
    seed = config + span.to_bytes(8, "big")
    return tuple(sorted(range(members), key=lambda index: keccak(seed + index.to_bytes(2, "big"))))


def leader_of(config: bytes, view: int, members: int) -> int:
    """Return the index of the member that leads `view`."""
    return permutation(config, view // members, members)[view % members]


# voting rules


class MayFollow(Enum):
    """Whether a vote may follow another one of the same keeper in the same view."""

    ANY = "yes"
    SAME = "for the same block"
    NEVER = "never"


N, Z, F = Kind.NOTARIZE, Kind.NULLIFY, Kind.FINALIZE
VOTING_RULES: Mapping[tuple[Kind, Kind], MayFollow] = {
    (N, N): MayFollow.NEVER,
    (N, F): MayFollow.SAME,
    (N, Z): MayFollow.ANY,
    (F, N): MayFollow.SAME,
    (F, F): MayFollow.NEVER,
    (F, Z): MayFollow.NEVER,
    (Z, N): MayFollow.ANY,
    (Z, F): MayFollow.NEVER,
    (Z, Z): MayFollow.NEVER,
}
"""(vote already signed, next vote) → whether the next may follow. No kind is signed twice."""


def may_sign(own_votes: Mapping[Kind, bytes], kind: Kind, digest: bytes) -> bool:
    """Return whether a keeper that signed `own_votes` in a view may sign this as well."""
    return all(
        VOTING_RULES[signed, kind] is MayFollow.ANY
        or (VOTING_RULES[signed, kind] is MayFollow.SAME and signed_digest == digest)
        for signed, signed_digest in own_votes.items()
    )


def in_conflict(kind_a: Kind, digest_a: bytes, kind_b: Kind, digest_b: bytes) -> bool:
    """Return whether two votes of one member in one view conflict.

    A repeated vote is not a conflict, because messages are resent.
    """
    rule = VOTING_RULES[kind_a, kind_b]
    if kind_a is kind_b or rule is MayFollow.SAME:
        return digest_a != digest_b
    return rule is MayFollow.NEVER


# counting


@dataclass(frozen=True, slots=True)
class Counted:
    """The result of adding a vote: the count of equal votes, and any conflicting vote."""

    is_new: bool
    count: int
    contradicts: Vote | None


class VoteTally:
    """Votes of the recent views.

    Invariants: at most one vote of each kind per member and view; a second, different one is
    reported once per member and view, then dropped.
    """

    def __init__(self, committee: Committee) -> None:
        self._committee = committee
        self._views: dict[int, dict[tuple[int, Kind], Vote]] = {}
        self._counts: dict[int, dict[tuple[Kind, bytes], int]] = {}
        self._equivocators: set[tuple[int, int]] = set()

    def add(self, vote: Vote) -> Counted:
        """Count a vote whose signature was checked."""
        view_votes = self._views.setdefault(vote.view, {})
        contradicts = self._contradicted(view_votes, vote)
        if contradicts is not None:
            self._equivocators.add((vote.view, vote.signer))
        key = (vote.signer, vote.kind)
        is_new = key not in view_votes
        if is_new:
            view_votes[key] = vote
            counts = self._counts.setdefault(vote.view, {})
            counts[vote.kind, vote.digest] = counts.get((vote.kind, vote.digest), 0) + 1
        return Counted(is_new, self.count(vote.kind, vote.view, vote.digest), contradicts)

    def _contradicted(self, view_votes: Mapping[tuple[int, Kind], Vote], vote: Vote) -> Vote | None:
        if (vote.view, vote.signer) in self._equivocators:
            return None
        for kind in _KINDS:
            other = view_votes.get((vote.signer, kind))
            if other is not None and in_conflict(vote.kind, vote.digest, other.kind, other.digest):
                return other
        return None

    def is_relevant(self, vote: Vote) -> bool:
        """Return whether a vote can still matter. Called before its signature is verified."""
        view_votes = self._views.get(vote.view)
        if view_votes is None:
            return True
        same = view_votes.get((vote.signer, vote.kind))
        if same is None:
            return True
        return same.digest != vote.digest and (vote.view, vote.signer) not in self._equivocators

    def contains(self, vote: Vote) -> bool:
        """Return whether exactly this vote was counted."""
        return self._views.get(vote.view, {}).get((vote.signer, vote.kind)) == vote

    def contradicts(self, vote: Vote) -> bool:
        """Return whether a vote would be evidence against its signer."""
        return self._contradicted(self._views.get(vote.view, {}), vote) is not None

    def count(self, kind: Kind, view: int, digest: bytes = NO_DIGEST) -> int:
        """Return how many members signed exactly this."""
        return self._counts.get(view, {}).get((kind, digest), 0)

    def votes(self, kind: Kind, view: int, digest: bytes = NO_DIGEST) -> tuple[Vote, ...]:
        """Return equal votes, by ascending signer."""
        view_votes = self._views.get(view, {})
        candidates = (view_votes.get((i, kind)) for i in range(self._committee.size))
        return tuple(vote for vote in candidates if vote is not None and vote.digest == digest)

    def votes_by_signer(self, signer: int, view: int) -> tuple[Vote, ...]:
        """Return one member's votes in a view."""
        view_votes = self._views.get(view, {})
        return tuple(view_votes[signer, kind] for kind in Kind if (signer, kind) in view_votes)

    def newest_of(self, signer: int) -> Vote | None:
        """Return a member's last vote in the highest view in which it voted."""
        for view in sorted(self._views, reverse=True):
            if votes := self.votes_by_signer(signer, view):
                return votes[-1]
        return None

    def prune(self, below: int) -> None:
        """Forget views below `below`."""
        for view in [view for view in self._views if view < below]:
            del self._views[view]
            self._counts.pop(view, None)
        self._equivocators = {pair for pair in self._equivocators if pair[0] >= below}


# certificates


def certificate_of(votes: Sequence[Vote]) -> Certificate:
    """Return the certificate of equal votes of distinct members, sorted by signer."""
    first = votes[0]
    return Certificate(
        first.epoch,
        first.kind,
        first.view,
        first.digest,
        sum(1 << vote.signer for vote in votes),
        tuple(vote.signature for vote in votes),
    )


def verify_certificate(
    committee: Committee,
    verifier: SignatureVerifier,
    certificate: Certificate,
    known: Sequence[Vote] = (),
) -> bool:
    """Return whether a quorum of the committee signed the certificate.

    Args:
        committee: the committee of the certificate's epoch.
        verifier: verifies signatures.
        certificate: any well-formed certificate.
        known: votes already verified; their signatures are not verified again.
    """
    signers = certificate.signers
    if (
        certificate.epoch != committee.epoch
        or len(signers) < committee.quorum
        or len(signers) != len(certificate.signatures)
        or signers[-1] >= committee.size
    ):
        return False
    checked = {vote.signer: vote.signature for vote in known}
    message = vote_hash(committee, certificate.kind, certificate.view, certificate.digest)
    return all(
        checked.get(signer) == signature
        or verifier.verify(message, signature, committee.members[signer].address)
        for signer, signature in zip(signers, certificate.signatures, strict=True)
    )


FinalityArguments = tuple[
    int, int, bytes, int, bytes, int, bytes, int, list[tuple[bytes, bytes]]
]  # fmt: skip


def finality_arguments(block: Proposal, certificate: Certificate) -> FinalityArguments:
    """Return the arguments of `Committee.verify_votes` and `Snapshots.ensure_votes`.

    These prove a root without a seal: the contract recomputes the block's digest, which commits to
    the root that the quorum finalized.

    Raises:
        ValueError: the certificate does not finalise this block.
    """
    if certificate.kind is not Kind.FINALIZE or certificate.digest != digest_of(block):
        raise ValueError("only a finalize certificate of this very block proves its root")
    return (
        certificate.epoch,
        certificate.view,
        block.root,
        block.parent_view,
        block.parent,
        block.tick,
        body_hash(block.payload, block.observations),
        certificate.bitmap,
        [(signature[:32], signature[32:]) for signature in certificate.signatures],
    )


# evidence

ContractVote = tuple[int, bytes, tuple[bytes, bytes]]
"""A vote as a contract takes it: kind, digest, and the compact signature (r, vs)."""


@dataclass(frozen=True, slots=True)
class Evidence:
    """A claim of equivocation, which `verify_evidence` checks."""

    config: bytes
    first: Vote
    second: Vote

    @property
    def culprit(self) -> int:
        """Return the accused member's index in its committee."""
        return self.first.signer

    @property
    def view(self) -> int:
        """Return the view of both votes."""
        return self.first.view


def verify_evidence(committee: Committee, verifier: SignatureVerifier, evidence: Evidence) -> bool:
    """Return whether both votes are the culprit's and exclude each other."""
    a, b = evidence.first, evidence.second
    if (
        evidence.config != committee.config
        or (a.epoch, a.view, a.signer) != (b.epoch, b.view, b.signer)
        or a.epoch != committee.epoch
        or a.signer >= committee.size
        or not in_conflict(a.kind, a.digest, b.kind, b.digest)
    ):
        return False
    address = committee.members[a.signer].address
    return all(
        verifier.verify(
            vote_hash(committee, vote.kind, vote.view, vote.digest), vote.signature, address
        )
        for vote in (a, b)
    )


def slash_arguments(evidence: Evidence) -> tuple[int, bytes, int, ContractVote, ContractVote]:
    """Return the arguments of the bonds contract's `slash_conflict`."""
    a, b = evidence.first, evidence.second
    return a.epoch, evidence.config, a.view, _contract_vote(a), _contract_vote(b)


def _contract_vote(vote: Vote) -> ContractVote:
    return int(vote.kind), vote.digest, (vote.signature[:32], vote.signature[32:])
