"""Build the components that a network node and a standalone node have in common."""

from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator, Mapping
from functools import partial
from typing import TYPE_CHECKING, Protocol

import trio

from keeper.chain.evm.client import EvmChain
from keeper.chain.port import Chain
from keeper.common.condition import Condition, Reporter, unknown
from keeper.common.errors import LocalError
from keeper.common.json_object import Json
from keeper.common.metrics import Metrics
from keeper.common.storage.store import Store
from keeper.common.units import ChainId
from keeper.guard.background import TICK_S
from keeper.guard.status import GuardRow
from keeper.guard.wiring import build_guard
from keeper.liquidator.manager import VenueManager
from keeper.node.api.status import Health
from keeper.node.dashboard.event_log import EventLog
from keeper.node.dashboard.guard import GuardDashboard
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
from keeper.node.monitoring.heartbeat import HeartbeatSender, announce_stop
from keeper.node.monitoring.loop_lag import LoopLagMonitor
from keeper.node.monitoring.node_checks import Disk
from keeper.node.monitoring.notifier import Notifier, setup_steps
from keeper.node.monitoring.restarts import Restarter
from keeper.policy_runtime.recorder import Recorder
from keeper.settings.config import Config
from keeper.settings.keys import Keys
from keeper.transactions.executor import Executor
from keeper.transactions.request import SenderRole
from keeper.transactions.signing.accounts import account_of

if TYPE_CHECKING:
    from keeper.chain.light_client.service import LightClientService
    from keeper.guard.orders.funding.published import PublishedOrderService


class NodeDashboard(PageSource, Protocol):
    """The source of a node's own sections."""

    def name(self) -> str:
        """Return the keeper's name and mode."""
        ...

    def status_sentence(self) -> str:
        """Return the status for when there is no alert."""
        ...


class BaseNode(ABC):
    """Opens the store, and builds the chain clients, the guard and the dashboard.

    A subclass adds its own components in `_compose`.

    Raises:
        LocalError: a setting or the store cannot be used.
    """

    executor: Executor
    _searches_loans = True
    recorder: Recorder
    dashboard: NodeDashboard
    venues: VenueManager

    def __init__(self, config: Config, keys: Keys, chains: Iterable[ChainId]) -> None:
        self.config, self.keys = config, keys
        self.metrics = Metrics()
        self.loop_lag = LoopLagMonitor(self.metrics)
        self.restarter = Restarter()
        self.monitor = Monitor()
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
            self.monitor.reporters += (
                self,
                *self._reporters(),
                self.venues,
                self._guard_dashboard,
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
        """Write the rescues that the guard sent during a storage outage."""
        self.guard.journal.store_unsaved()

    def conditions(self) -> Iterator[Condition]:
        """Report each light client that has neither a first result nor an error yet."""
        for chain, service in self.light_clients.items():
            if service.client is None and not service.last_error:
                cause = f"the light client of chain {chain} has not verified a header yet"
                yield unknown("starting", str(chain), cause)

    async def _report_liveness(self) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.heartbeat.run)
            await announce_stop(self.config.notify, self.guard, self.dashboard.name)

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

    def _add_guard(self, chains: Mapping[ChainId, EvmChain]) -> None:
        funding_account = account_of(self.keys, SenderRole.SETTLEMENT)
        self.guard = build_guard(self.config, chains, self.executor, funding_account, self.metrics)
        self._guard_chains = chains
        self._published: PublishedOrderService | None = None
        self._guard_dashboard = GuardDashboard(
            self.guard,
            self._events,
            lambda title, *rest: self._notifier.announce(
                f"{self.dashboard.name()}: {title}", *rest
            ),
        )

    async def _watch_intents(self) -> None:
        """Follow the loans of the guarded addresses, once there is one."""
        while not self.guard.owners:  # noqa: ASYNC110 another process adds them
            await trio.sleep(TICK_S)
        from keeper.guard.setup.watch import IntentWatch  # other keepers do not load its code

        watch = IntentWatch(self.config.home, self.guard, self._guard_chains)
        self._guard_dashboard.intents = watch
        await watch.run(searches=self._searches_loans)

    async def _serve_published_orders(self) -> None:
        """Execute other people's published orders, if the settings ask for it."""
        if not self.config.guard.serve_published:
            return
        from keeper.guard.orders.funding.published import PublishedOrderService

        async def serve() -> None:
            sender = account_of(self.keys, SenderRole.URGENT)
            try:
                self._published = PublishedOrderService(
                    self.config,
                    self._guard_chains,
                    self.executor,
                    sender,
                    lambda: self.guard.owners,
                )
            except LocalError as error:  # it must not stop the keeper, which guards its own loans
                raise ValueError(str(error)) from error
            self._guard_dashboard.published = self._published
            await self._published.run()

        await self.restarter.run("service for published orders", serve)

    def _served_rows(self) -> list[Json[GuardRow]]:
        return self._published.guard.status() if self._published else []

    def _venue_manager(
        self, config: Config, chains: Mapping[ChainId, Chain], sender: bytes
    ) -> VenueManager:
        """Return the liquidators of a configuration. They skip the guarded accounts."""
        return VenueManager(
            config,
            chains,
            self.store,
            self.executor,
            sender,
            self.recorder.put,
            self.metrics,
            guarded=lambda: self.guard.owners,
            on_price=lambda venue: self.guard.wake(venue),
        )

    def _add_overview(
        self,
        *accounts: Accounts,
        subject: SubjectText = subject_text,
        sources: Iterable[PageSource] = (),
    ) -> None:
        """Build the dashboard. It lists the guarded accounts before `accounts`."""
        self.overview = Overview(
            self.dashboard.name,
            self.keys.address,
            self._events,
            self.monitor.conditions,
            (self.dashboard, *sources, self._guard_dashboard, self.policies),
            (self._guard_dashboard, *accounts),
            lambda: (
                self._guard_dashboard.status_sentence()
                + self.dashboard.status_sentence()
                + self.policies.status_sentence()
            ),
            self._notifier,
            self.metrics,
            subject=subject,
            setup=lambda: setup_steps(self.config.notify) if self.guard.owners else (),
        )
