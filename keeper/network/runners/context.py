"""Define the parts of a running node that the policy runtime uses."""

from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Protocol

from keeper.chain.index.watcher import Watcher
from keeper.common.metrics import Metrics
from keeper.common.storage.store import Store
from keeper.common.units import ChainId
from keeper.network.recorder import CompetitionRecorder
from keeper.settings.keys import Keys
from keeper.settings.network import NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.transactions.executor import Executor
from p2p.port import Network


class NodeContext(Protocol):
    """A read-only view of a node's long-lived components."""

    @property
    def home(self) -> Path:
        """The node's directory."""

    @property
    def network(self) -> NetworkSpec:
        """The contents of network.json."""

    @property
    def parameters(self) -> Parameters:
        """The parameters that governance set."""

    @property
    def keys(self) -> Keys:
        """This keeper's keys."""

    @property
    def store(self) -> Store:
        """The database."""

    @property
    def metrics(self) -> Metrics:
        """The metrics registry."""

    @property
    def p2p(self) -> Network:
        """The peer-to-peer network."""

    @property
    def watchers(self) -> Mapping[ChainId, Watcher]:
        """One chain watcher per chain."""

    @property
    def executor(self) -> Executor:
        """The transaction executor."""

    @property
    def recorder(self) -> CompetitionRecorder:
        """The writer of the log of decisions, bids and receipts."""

    @property
    def random_bytes(self) -> Callable[[int], bytes]:
        """The source of randomness."""
