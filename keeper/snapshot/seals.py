"""Prove a decision to a contract: a seal or the committee's votes, plus the leaf's Merkle proof.

The consensus votes that finalized the view are the stronger proof. Only they can change a
committee. After the threshold key (group key) is revoked, a contract accepts a root that the
Snapshots contract stored on such votes, and `seal` then only identifies that root.
"""

from collections import OrderedDict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from keeper.common.crypto.merkle import MerkleTree
from keeper.contracts import encode_call
from keeper.contracts.leaves import seal_message
from keeper.contracts.quotes import VotedQuote
from keeper.margin.audit.proof import SealedFact
from keeper.snapshot.archive import Archive, ArchivedView
from keeper.snapshot.decision_fields import QuoteFields, fields_of
from keeper.snapshot.decisions import Decision
from keeper.snapshot.types import decision_leaves
from p2p.consensus.voting import FinalityArguments, finality_arguments
from p2p.consensus.wal import VoteLog
from p2p.frost.aggregate import Signature, verify_signature
from p2p.frost.suite import TAPROOT_SUITE
from p2p.types import Kind

CACHED_VIEWS = 64
"""Cached views: half a minute at two views a second, more than are relayed at one time."""


@dataclass(frozen=True, slots=True)
class ProvenDecision:
    """A decision, its seal as (epoch, view, root, rx, ry, s), and its Merkle proof."""

    decision: Decision
    seal: tuple[int, int, bytes, int, int, int]
    proof: tuple[bytes, ...]


def seal_tuple(archived: ArchivedView) -> tuple[int, int, bytes, int, int, int]:
    """Return (epoch, view, root, rx, ry, s).

    Raises:
        ValueError: the view has no seal here.
    """
    if archived.seal is None:
        raise ValueError(f"view {archived.header.view} is not sealed here")
    return (archived.header.epoch, archived.header.view, archived.root, *archived.seal)


class SealedView:
    """One view, its leaves hashed once for all proofs.

    Args:
        network: the network's id.
        archived: the view.
        votes: the members' votes that stand for its seal.

    Raises:
        ValueError: the view has neither votes nor a seal here.
    """

    def __init__(
        self, network: bytes, archived: ArchivedView, votes: FinalityArguments | None = None
    ) -> None:
        self.archived, self.votes = archived, votes
        header = archived.header
        unsigned_seal = (header.epoch, header.view, archived.root, 0, 0, 0)
        self.seal = seal_tuple(archived) if votes is None else unsigned_seal
        self._leaves = decision_leaves(network, archived.header, archived.decisions)
        self._proofs = MerkleTree(self._leaves)

    def header_proof(self) -> tuple[bytes, ...]:
        """Return the proof of the header, the first leaf."""
        return self._proofs.proof(0)

    def prove(self, leaf: bytes) -> ProvenDecision:
        """Return a decision with its proof.

        Raises:
            ValueError: the view did not decide this.
        """
        index = self._leaves.index(leaf)
        return ProvenDecision(
            self.archived.decisions[index - 1], self.seal, self._proofs.proof(index)
        )


class SealedViews:
    """A cache of sealed views, so that each is read and hashed once.

    Args:
        network: the network's id.
        archive: the stored views.
    """

    def __init__(self, network: bytes, archive: Archive) -> None:
        self._network, self._archive = network, archive
        self._cache: OrderedDict[int, SealedView] = OrderedDict()

    def view(self, number: int) -> SealedView | None:
        """Return a view, or None while this node has no seal for it."""
        sealed = self._cache.get(number)
        if sealed is None:
            archived = self._archive.get(number)
            if archived is None or archived.seal is None:
                return None
            sealed = self._cache[number] = SealedView(self._network, archived)
            if len(self._cache) > CACHED_VIEWS:
                self._cache.popitem(last=False)
        self._cache.move_to_end(number)
        return sealed

    def containing(self, leaf: bytes, from_view: int = 0) -> SealedView | None:
        """Return the view, not before `from_view`, that decided a leaf and is sealed here."""
        number = self._archive.sealed_in(leaf, from_view)
        return None if number is None else self.view(number)


def voted_view(
    network: bytes, archive: Archive, log: VoteLog, leaf: bytes, from_view: int = 0
) -> SealedView | None:
    """Return a view that decided a leaf, with the votes that finalized it, or None.

    A view that was finalized only by a descendant has no such votes. A later view then contains
    the same decision (`keeper.snapshot.outstanding.decisions_to_repeat`).
    """
    for number in archive.decided_in(leaf, from_view):
        archived = archive.get(number)
        if archived is None:
            continue
        epoch = archived.header.epoch
        votes = log.certificate(epoch, Kind.FINALIZE, number)
        block = None if votes is None else log.proposal(epoch, number, votes.digest)
        if votes is not None and block is not None:
            return SealedView(network, archived, finality_arguments(block, votes))
    return None


def voted_quotes(view: SealedView, leaves: Iterable[bytes]) -> Iterator[VotedQuote]:
    """Yield some quotes of a view that has its votes."""
    assert view.votes is not None, "a seal does not prove a quote"
    header, votes = view.archived.header, encode_call("Snapshots", "ensure_votes", *view.votes)
    for proven in map(view.prove, leaves):
        fields = fields_of(proven.decision, QuoteFields)
        yield VotedQuote(*fields, header.epoch, header.view, proven.proof, votes)


def is_sealed(fact: SealedFact) -> bool:
    """Return whether the seal of a fact (a proven leaf) is a BIP340 signature by its group key."""
    message = seal_message(fact.network, fact.epoch, fact.view, fact.root)
    try:
        signature = fact.rx.to_bytes(32, "big") + fact.s.to_bytes(32, "big")
        key = TAPROOT_SUITE.group.decode(b"\x02" + fact.group_key.to_bytes(32, "big"))
        return verify_signature(
            TAPROOT_SUITE, key, message, Signature.decode(TAPROOT_SUITE, signature)
        )
    except ValueError, OverflowError:
        return False
