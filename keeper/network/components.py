"""The long-lived components of a started node, from which each epoch's work is built."""

import os
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import BinaryIO

from keeper.chain.index.watcher import Watcher
from keeper.common.metrics import Metrics
from keeper.common.storage.store import Store
from keeper.common.units import ChainId
from keeper.network.books.service import Books
from keeper.network.duties.due_calls.payouts import DecidedFlows
from keeper.network.recorder import CompetitionRecorder
from keeper.network.runners.standby.service import StandbyService
from keeper.node.monitoring.restarts import Restarter
from keeper.settings.keys import Keys
from keeper.settings.network import NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.settings.sections import Quotes
from keeper.snapshot.archive import Archive
from keeper.snapshot.clearing.breakers import is_cursed
from keeper.snapshot.decisions import CutBlock
from keeper.snapshot.types import Snapshot
from keeper.transactions.executor import Executor
from p2p.consensus.voting import Evidence
from p2p.port import Network


@dataclass(frozen=True, slots=True)
class NodeComponents:
    """The long-lived components of one node.

    Args:
        home: the node's directory.
        network: the contents of `network.json`.
        parameters: the governance parameters.
        keys: this keeper's own keys.
        store: the database.
        archive: the stored finalized views with their seals.
        metrics: the metrics registry.
        p2p: the peer-to-peer network.
        watchers: one per chain; each indexes its contract logs and reads its price feeds.
        executor: sends transactions.
        on_evidence: handles a proven equivocation.
        recorder: writes the log of auctions and policy decisions.
        standby: fills standby orders, also between epochs.
        record: opens an epoch's log of consensus inputs for `keeper audit replay`; None disables
            it.
        random_bytes: the source of nonces.
        restarter: isolates the failures of components other than consensus.
        decided_flows: the flows that members still have to pay out.
        can_settle: whether the settlement account can sign and pay for a transaction on a chain.
        books: the exchanges' prices.
    """

    home: Path
    network: NetworkSpec
    parameters: Parameters
    keys: Keys
    store: Store
    archive: Archive
    metrics: Metrics
    p2p: Network
    watchers: Mapping[ChainId, Watcher]
    executor: Executor
    on_evidence: Callable[[Evidence], None]
    recorder: CompetitionRecorder
    standby: StandbyService
    record: Callable[[int], BinaryIO] | None = None
    random_bytes: Callable[[int], bytes] = os.urandom
    restarter: Restarter = field(default_factory=Restarter)
    decided_flows: DecidedFlows = field(default_factory=DecidedFlows)
    can_settle: Callable[[ChainId], bool] = lambda _: True
    books: Books = field(default_factory=lambda: Books(Quotes(), ()))

    def require_cut(self, cut: Sequence[CutBlock]) -> None:
        """Let each watcher read its block of a final view's cut, which a derivation lacks."""
        for ref in cut:
            self.watchers[ref.chain].require_block(ref.number)

    def announce_cut(self, snapshot: Snapshot) -> None:
        """Tell each watcher which of its blocks is in the cut of a finalized snapshot."""
        for ref in snapshot.header.cut:
            self.watchers[ref.chain].is_cursed = is_cursed(snapshot.state.rules, ref.chain)
            self.watchers[ref.chain].on_final_cut(ref.head)
