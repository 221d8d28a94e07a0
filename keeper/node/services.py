"""Let the guard and the liquidator run in a node that does not know them.

Both run in a standalone keeper and in a member of a network. If nodes built them, the network's
code would depend on theirs. So a node offers a `ServiceHost`, and each service registers its
tasks, its conditions and its parts of the dashboard in `Services`.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field

import trio

from keeper.chain.evm.client import EvmChain
from keeper.common.condition import Remedy, Reporter
from keeper.common.json_object import Json
from keeper.common.metrics import Metrics
from keeper.common.storage.store import Store
from keeper.common.units import ChainId
from keeper.node.api.objects import ServiceRows
from keeper.node.dashboard.event_log import EventLog
from keeper.node.dashboard.objects import StateRow
from keeper.node.dashboard.overview import Accounts, PageSource
from keeper.node.monitoring.notifier import Notifier
from keeper.node.monitoring.restarts import Restarter
from keeper.settings.config import Config
from keeper.settings.keys import Keys
from keeper.transactions.executor import Executor
from policies.records.format import Entry


@dataclass(frozen=True, slots=True)
class ServiceHost:
    """The parts of a node that a service uses."""

    config: Config
    keys: Keys
    chains: Mapping[ChainId, EvmChain]
    store: Store
    executor: Executor
    metrics: Metrics
    events: EventLog
    notifier: Notifier
    restarter: Restarter
    record: Callable[[Entry], None]
    """Logs a policy's view, decision or result."""
    name: Callable[[], str]
    """Returns the keeper's name and mode."""


@dataclass(slots=True)
class Services:
    """What the services have registered with a node.

    A service may register while the node runs. So the node's monitor and dashboard use `reporters`,
    `sections` and `accounts` themselves, with the node's own entries added, and never a copy.
    """

    tasks: list[Callable[[], Awaitable[None]]] = field(default_factory=list)
    reporters: list[Reporter] = field(default_factory=list)
    status: dict[str, Callable[[], ServiceRows]] = field(default_factory=dict)
    """The lists of /status, by the names of their fields."""
    sections: list[PageSource] = field(default_factory=list)
    accounts: list[Accounts] = field(default_factory=list)
    venues: list[Callable[[], Sequence[Json[StateRow]]]] = field(default_factory=list)
    """Each returns rows of the dashboard's table of venues."""
    sentences: list[Callable[[], str]] = field(default_factory=list)
    """Each returns a part of the dashboard's status for when there is no alert."""
    setup_steps: list[Callable[[], Sequence[Remedy]]] = field(default_factory=list)
    after_outage: list[Callable[[], None]] = field(default_factory=list)
    """Each writes what it could not store during a storage outage."""
    resources: ExitStack = field(default_factory=ExitStack)

    def rows(self, name: str) -> ServiceRows:
        """Return a list of /status. It is empty if no service supplies it."""
        return self.status.get(name, list)()

    def venue_rows(self) -> list[Json[StateRow]]:
        """Return the dashboard's table of venues."""
        return [row for rows in self.venues for row in rows()]

    async def run(self) -> None:
        """Run the tasks until cancelled."""
        async with trio.open_nursery() as nursery:
            for task in self.tasks:
                nursery.start_soon(task)

    def close(self) -> None:
        """Close the services' databases."""
        self.resources.close()
