"""Define a snapshot, and the constants and tables from which it is derived (derive.py)."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Protocol

from keeper.chain.index.table import Table
from keeper.common.legs import Leg
from keeper.common.units import ChainId
from keeper.contracts.leaves import header_leaf
from keeper.margin.book import Book, EngineAudit
from keeper.margin.engine import AccountMargin
from keeper.margin.marks import Marks
from keeper.settings.network import NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.snapshot.committee import governance
from keeper.snapshot.committee.governance import governance_in
from keeper.snapshot.decisions import (
    Context,
    CutBlock,
    Decision,
    DecisionRule,
)
from keeper.snapshot.header import SnapshotHeader
from keeper.snapshot.holdings import LegSources
from keeper.snapshot.queries.outcomes import PoolOutcome
from keeper.snapshot.registry import StateTree
from keeper.snapshot.state import SnapshotState
from keeper.snapshot.watch_tree import WatchTree


class Tables(Protocol):
    """The source of the chains' tables: the node's own index of final blocks."""

    def at(self, ref: CutBlock) -> Table | None:
        """Return the table after exactly this block, or None when it is not (yet) held."""


@dataclass(frozen=True, slots=True)
class EpochSetting:
    """The constants of an epoch.

    Args:
        network, parameters: the contents of network.json, and its initial parameters.
        digest: the hash of both.
        epoch: committee epoch.
        config: the hash of the committee and `digest`, and the parent of the first consensus block.
        members: addresses in order.
        faults, quorum: the number of Byzantine members that is tolerated, and the quorum size.
        rules: decision rules in the order they derive.
        is_last: whether a snapshot of this epoch with this state is its last.
        audit: this member's check of its margin engine. It affects no derived byte.
    """

    network: NetworkSpec
    parameters: Parameters
    digest: bytes
    epoch: int
    config: bytes
    members: tuple[bytes, ...]
    faults: int
    quorum: int
    rules: tuple[DecisionRule, ...]
    is_last: Callable[[SnapshotState], bool] = lambda state: False
    audit: EngineAudit = field(default_factory=EngineAudit, compare=False, repr=False)


@dataclass(frozen=True, slots=True)
class DerivationCache:
    """What the next view updates instead of computing it again. Proofs use the trees too.

    Args:
        sources: the inputs of the view's legs.
        small: the result of `dust.small_accounts`.
        accounts, watched: the trees under the header's `state_root` and `watch_root`.
        context: the inputs after the last rule, by which a keeper explains open requests.
    """

    sources: LegSources
    small: frozenset[bytes] | None
    accounts: StateTree
    watched: WatchTree
    context: Context


NO_BOOK = Book(Marks({}, {}, Parameters.devnet(()).margin, {}), {})
"""The book of a snapshot that was stored or fetched from a peer, and not derived here."""


@dataclass(frozen=True, slots=True)
class Snapshot:
    """One snapshot with what its children need.

    Args:
        header: the agreed header.
        state: the agreed state, which the next snapshot builds on.
        decisions: this view's decisions in order.
        root: the Merkle root of the header and the decisions, which the committee seals.
        book: the legs and margins of every account that holds something, or `NO_BOOK`.
        cache: inputs for incremental derivation; None with `NO_BOOK`.
        failures: one message for each rule that raised in this view and therefore decided nothing.
        outcomes: the requests to pools that this view has ended.
    """

    header: SnapshotHeader
    state: SnapshotState
    decisions: tuple[Decision, ...]
    root: bytes
    book: Book = field(default=NO_BOOK, compare=False, repr=False)
    cache: DerivationCache | None = field(default=None, compare=False, repr=False)
    failures: tuple[str, ...] = field(default=(), compare=False, repr=False)
    outcomes: tuple[PoolOutcome, ...] = field(default=(), compare=False, repr=False)

    @property
    def legs(self) -> Mapping[bytes, tuple[Leg, ...]]:
        """The legs of each account, for looking up single accounts."""
        return self.book.legs

    @property
    def margins(self) -> Mapping[bytes, AccountMargin]:
        """The margin of each priced account, for looking up single accounts."""
        return self.book.margins

    def parameters(self, setting: EpochSetting) -> Parameters:
        """Return the governed parameters that were in force in this view."""
        return governance.in_force(setting.parameters, governance_in(self.state.rules))

    @property
    def cut(self) -> dict[ChainId, CutBlock]:
        """The agreed block per chain."""
        return {ref.chain: ref for ref in self.header.cut}

    def leaves(self, setting: EpochSetting) -> list[bytes]:
        """Return the leaves under the root: the header first, then the decisions in order."""
        return decision_leaves(setting.network.id, self.header, self.decisions)


@dataclass(frozen=True, slots=True)
class MissingInputs:
    """The inputs that this node lacks: blocks of its index, or bodies by hash."""

    blocks: tuple[CutBlock, ...] = ()
    bodies: frozenset[bytes] = frozenset()


def decision_leaves(
    network: bytes, header: SnapshotHeader, decisions: Sequence[Decision]
) -> list[bytes]:
    """Return the leaves under a view's root in order: the header, then the decisions."""
    header_hash = header_leaf(network, header.epoch, header.view, header.hash())
    return [header_hash, *(decision.leaf for decision in decisions)]
