"""Build the components that a network node and a standalone node have in common."""

from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator, Mapping
from functools import partial
from typing import TYPE_CHECKING, Protocol

from keeper.chain.evm.client import EvmChain
from keeper.common.condition import Condition, Reporter, unknown
from keeper.common.metrics import Metrics
from keeper.common.storage.store import Store
from keeper.common.units import ChainId
from keeper.node.api.status import Health
from keeper.node.dashboard.event_log import EventLog
from keeper.node.dashboard.overview import (
    POLL_S,
    Accounts,
    Overview,
    PageSource,
    SubjectText,
    subject_text,
)
from keeper.node.dashboard.policies import PolicyDashboard
from keeper.node.monitoring.conditions import Alert, Monitor
from keeper.node.monitoring.heartbeat import HeartbeatSender
from keeper.node.monitoring.loop_lag import LoopLagMonitor
from keeper.node.monitoring.node_checks import Disk
from keeper.node.monitoring.notifier import Notifier
from keeper.node.monitoring.restarts import Restarter
from keeper.node.policy_runtime.recorder import Recorder
from keeper.node.services import ServiceHost, Services
from keeper.settings.config import Config
from keeper.settings.keys import Keys
from keeper.transactions.executor import Executor
from keeper.web.server import Route, Server

if TYPE_CHECKING:
    from keeper.chain.light_client.service import LightClientService


class NodeDashboard(PageSource, Protocol):
    """The source of a node's own sections."""

    def name(self) -> str:
        """Return the keeper's name and mode."""
        ...

    def status_sentence(self) -> str:
        """Return the status for when there is no alert."""
        ...


class BaseNode(ABC):
    """Opens the store, and builds the chain clients and the dashboard.

    A subclass adds its own components in `_compose`.

    Raises:
        LocalError: a setting or the store cannot be used.
    """

    executor: Executor
    recorder: Recorder
    dashboard: NodeDashboard

    def __init__(self, config: Config, keys: Keys, chains: Iterable[ChainId]) -> None:
        self.config, self.keys = config, keys
        self.metrics = Metrics()
        self.loop_lag = LoopLagMonitor(self.metrics)
        self.restarter = Restarter()
        self.monitor = Monitor()
        self.services = Services(reporters=self.monitor.reporters)
        # The dashboard's last poll is recent enough for the heartbeat, which saves CPU time.
        self.heartbeat = HeartbeatSender(
            config.notify.heartbeat, partial(self.monitor.health, POLL_S + 1)
        )
        self.store = Store(config.store_file)
        try:
            self.store.hold_write_lock()
            self.light_clients = {
                chain: self._light_client(chain) for chain in chains if chain in config.light_client
            }
            self._events = EventLog(self.store)
            self._notifier = Notifier(config.notify, self.metrics)
            self.policies = PolicyDashboard(config, self.store, keys.address, self.metrics)
            self._compose()
            self.monitor.reporters[:0] = (self, *self._reporters())
            self.monitor.reporters += (
                self.policies,
                Disk(config.home),
                self.restarter,
                self.loop_lag,
                self._notifier,
                self.heartbeat,
            )
            self.recorder.on_result = self.policies.results.on_entry
        except BaseException:
            self.store.close()  # otherwise a restart would find it locked
            self.services.close()
            if hasattr(self, "recorder"):
                self.recorder.close()
            raise

    @abstractmethod
    def _compose(self) -> None:
        """Build the other components without starting them."""

    @abstractmethod
    def _reporters(self) -> Iterable[Reporter]:
        """Return the subclass's components that report conditions."""

    def health(self) -> Health:
        """Return the readiness. A service that has no first result yet is not ready."""
        return self.monitor.health()

    def critical_alerts(self) -> list[Alert]:
        """Return the critical alerts that applied last, announced or not."""
        return self.overview.critical_alerts()

    def store_unsaved(self) -> None:
        """Write what the services did during a storage outage, such as the guard's rescues."""
        for store in self.services.after_outage:
            store()

    def conditions(self) -> Iterator[Condition]:
        """Report each light client that has neither a first result nor an error yet."""
        for chain, service in self.light_clients.items():
            if service.client is None and not service.last_error:
                cause = f"the light client of chain {chain} has not verified a header yet"
                yield unknown("starting", str(chain), cause)

    def _server(self, routes: Mapping[str, Route]) -> Server:
        http = self.config.http
        return Server(http.host, http.port, routes, http.names)

    def _light_client(self, chain: ChainId) -> LightClientService:
        from keeper.chain.light_client.service import light_client_of  # only if one is configured

        return light_client_of(chain, self.config.light_client[chain], self.store)

    def _evm_chain(self, chain: ChainId, *, failover: bool = False) -> EvmChain:
        """Return a chain's client. With a light client, it accepts only proven blocks and logs."""
        light_client = self.light_clients.get(chain)
        client = EvmChain(
            chain,
            self.config.endpoints[chain],
            light_client.finality if light_client else None,
            prove_logs=light_client is not None,
            send=self.config.relays[chain],  # private relays for transactions
            failover=failover,
            trust_headers=failover and light_client is None,
        )
        client.endpoints.require_chain(chain)
        return client

    def _record_header(self, network: bytes) -> dict[str, str]:
        return {"network": network.hex(), "keeper": self.keys.address.hex()}

    def _service_host(self, chains: Mapping[ChainId, EvmChain]) -> ServiceHost:
        return ServiceHost(
            self.config,
            self.keys,
            chains,
            self.store,
            self.executor,
            self.metrics,
            self._events,
            self._notifier,
            self.restarter,
            self.recorder.put,
            lambda: self.dashboard.name(),  # the dashboard is built after the services
        )

    def _add_overview(
        self,
        *accounts: Accounts,
        subject: SubjectText = subject_text,
        sources: Iterable[PageSource] = (),
    ) -> None:
        """Build the dashboard. It lists the services' accounts before `accounts`."""
        services = self.services
        services.sections[:0] = (self.dashboard, *sources)
        services.sections.append(self.policies)
        services.accounts += accounts
        sentences = (self.dashboard.status_sentence, self.policies.status_sentence)
        self.overview = Overview(
            self.dashboard.name,
            self.keys.address,
            self._events,
            self.monitor.conditions,
            services.sections,
            services.accounts,
            lambda: "".join(sentence() for sentence in (*services.sentences, *sentences)),
            self._notifier,
            self.metrics,
            subject=subject,
            setup=lambda: [step for steps in services.setup_steps for step in steps()],
        )
