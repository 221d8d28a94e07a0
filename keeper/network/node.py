"""The network node: builds all components from a home, and runs them in one nursery.

start ─▶ chains respond ─▶ p2p, indexes start ─▶ EpochManager: the first key, then each epoch
                                                 member: MemberWork     otherwise: FollowerWork
"""

from collections.abc import Callable, Iterable, Mapping
from contextlib import closing
from functools import partial
from typing import Any, BinaryIO

import structlog
import trio

from keeper.chain.batching import register_call_metrics
from keeper.chain.index.observation import SeenHead
from keeper.chain.index.store import IndexStore
from keeper.chain.index.watcher import Watcher
from keeper.chain.port import Chain
from keeper.common.chains.facts import ASSUMED_DOLLARS
from keeper.common.condition import Reporter
from keeper.common.crypto.encrypted_file import PRODUCTION_KDF_COST, KdfCost
from keeper.common.errors import ConfigError
from keeper.common.formatting import CHAINS
from keeper.common.json_object import Json
from keeper.common.timing.aligned_sleep import aligned_sleep
from keeper.common.units import PRICE_DECIMALS, ChainId, symbol
from keeper.network.books.service import Books, quoted_markets
from keeper.network.components import NodeComponents
from keeper.network.duties.evidence import EvidenceSubmitter
from keeper.network.duties.slashing import Slasher
from keeper.network.epoch.key_files import card_addresses
from keeper.network.epoch.manager import EpochManager
from keeper.network.live.history import AuctionHistory
from keeper.network.live.page import LivePage
from keeper.network.objects import GuardsStatus
from keeper.network.recorder import CompetitionRecorder
from keeper.network.runners.standby.service import StandbyService
from keeper.network.status.backlog import BacklogConditions
from keeper.network.status.breaker_text import history_subject
from keeper.network.status.consensus_checks import ConsensusConditions
from keeper.network.status.cover import CoverReport
from keeper.network.status.dashboard import NetworkDashboard
from keeper.network.status.index_checks import IndexConditions
from keeper.network.status.key_checks import KeyConditions
from keeper.network.status.margins import MarginsRoute
from keeper.network.status.network_checks import NetworkConditions
from keeper.network.status.network_status import NetworkStatus
from keeper.network.status.owner_keys import OwnerKeyStore
from keeper.network.status.pending_work import pending_work
from keeper.network.status.reachability import ReachabilityMonitor
from keeper.network.status.standby import StandbyReport
from keeper.network.sync.owners import OwnerCopier
from keeper.network.sync.service import TableSync
from keeper.network.sync.table_server import TableServer
from keeper.node.api.status import StatusRoutes
from keeper.node.base import BaseNode
from keeper.node.dashboard.overview import Overview
from keeper.node.monitoring.gas_balance import GasBalanceMonitor
from keeper.node.monitoring.overdue import OverdueWork, StoredCauses
from keeper.node.services import ServiceHost, Services
from keeper.node.startup import wait_for_endpoints
from keeper.settings.config import Config
from keeper.settings.keys import Keys
from keeper.settings.network import NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.snapshot.archive import Archive
from keeper.transactions.executor import Executor
from keeper.transactions.ledger import TransactionLedger
from keeper.transactions.request import Mode, SenderRole
from keeper.transactions.signing.accounts import account_of, senders
from keeper.web.server import Route
from p2p.address_store import StoredAddresses
from p2p.consensus.voting import Evidence
from p2p.consensus.wal import StoreLog
from p2p.score_store import StoredScores
from p2p.transport.host import Libp2pNetwork

log = structlog.get_logger(__name__)

POLL_S = 0.5
ADMIT_INTERVAL_S = 1.0
"""The delay until a newly bonded keeper is admitted. Its dials are retried meanwhile."""


def native_price(chain: ChainId, market: bytes | None, fed: Iterable[tuple[bytes, int]]) -> int:
    """Return the price of a chain's native token from any feed, or else its assumed price."""
    token = CHAINS[chain][1] if chain in CHAINS else "ETH"
    if market == symbol("ETH-USD"):  # the default, also on chains with another native token
        market = symbol(f"{token}-USD")
    fed_price = next((price_e8 for name, price_e8 in fed if name == market), 0)
    return fed_price or ASSUMED_DOLLARS[token] * int(10**PRICE_DECIMALS)


class Node(BaseNode):
    """One keeper of a network."""

    def __init__(
        self,
        config: Config,
        network: NetworkSpec,
        keys: Keys,
        kdf_cost: KdfCost = PRODUCTION_KDF_COST,
        record: Callable[[int], BinaryIO] | None = None,
        *,
        register_services: Callable[[ServiceHost, Services], object],
    ) -> None:
        """Build the long-lived components without starting them.

        Args:
            config: this node's settings.
            network: the contents of network.json.
            keys: this keeper's decrypted keys.
            kdf_cost: the key derivation cost for new key files.
            record: opens the file that records an epoch's consensus inputs, or None.
            register_services: adds the guard and the liquidators of third-party venues.

        Raises:
            LocalError: a setting, the store or an address cannot be used.
        """
        self.network = network
        self.parameters = Parameters.decode(network.parameters)
        missing = [chain.id for chain in network.chains if chain.id not in config.endpoints]
        if missing:
            raise ConfigError(
                f"no endpoint for chain {missing[0]}",
                where=str(config.home / "keeper.toml"),
                remedy=f'add [chains.{missing[0]}] with rpc = ["http://…"]',
            )
        self._kdf_cost, self._record = kdf_cost, record
        self._register_services = register_services
        super().__init__(config, keys, (chain.id for chain in network.chains))

    def _compose(self) -> None:
        config, network, keys = self.config, self.network, self.keys
        self.archive = Archive(self.store)
        evm_chains = {  # `ledger` is set only for Bitcoin-family chains
            chain.id: self._evm_chain(chain.id) for chain in network.chains if not chain.ledger
        }
        self.chains: dict[ChainId, Chain] = dict(evm_chains)
        if network.has_bitcoin_chain:
            from keeper.network.bitcoin import bitcoin_chains  # loaded only for UTXO chains

            hub = self.chains[network.hub]
            self.chains |= bitcoin_chains(network, config.endpoints, self.store, hub)
        register_call_metrics(self.metrics, self.chains)
        history = AuctionHistory(self.store)
        self.watchers = {
            chain.id: Watcher(
                chain,
                self.chains[chain.id],
                self._newest_cut(chain.id),
                IndexStore(self.store, chain, history.add_logs),
            )
            for chain in network.chains
        }
        self.p2p = Libp2pNetwork(
            keys.identity,
            config.p2p.listen,
            (*config.p2p.bootstrap, *card_addresses(config.keys)),
            metrics=self.metrics,
            score_store=StoredScores(self.store),
            announce=config.p2p.announce,
            address_store=StoredAddresses(self.store),
        )
        self._table_sync = TableSync(
            network, self.watchers, self.p2p, full_history=config.node.full_history
        )
        self.reachability = ReachabilityMonitor(self.p2p, config.p2p.announce)
        self.executor = Executor(
            TransactionLedger(self.store),
            evm_chains,
            Mode(config.node.mode),
            senders(keys, evm_chains),
            metrics=self.metrics,
            native_price=self._native_price,
        )
        self.recorder: CompetitionRecorder = CompetitionRecorder(
            config.home / "records",
            self._record_header(network.id),
            self.archive,
            self.chains,
            self.metrics,
            self._events.income,
        )
        self.recorder.mode_of = config.mode_of
        account = account_of(keys, SenderRole.SETTLEMENT)
        standby = StandbyService(
            network, config, self.watchers, self.executor, self.store, keys.address, account
        )
        self._backlog = BacklogConditions(lambda: self.epochs.snapshots, watchers=self.watchers)
        self._standby_report = StandbyReport(standby, self._events, self.metrics)
        self.parts = NodeComponents(
            config.home,
            network,
            self.parameters,
            keys,
            self.store,
            self.archive,
            self.metrics,
            self.p2p,
            self.watchers,
            self.executor,
            self._on_evidence,
            self.recorder,
            standby,
            self._record,
            restarter=self.restarter,
            can_settle=self._can_settle,
            books=Books(config.quotes, quoted_markets(network)),
        )
        self._register_services(self._service_host(evm_chains), self.services)
        self.slasher = Slasher(network, EvidenceSubmitter(self.store, self.executor, self.watchers))
        self.epochs = EpochManager(self.parts, config, self._kdf_cost)
        self.equivocations = 0
        self._network_status = network_status = NetworkStatus(
            self.parts,
            self.p2p,
            self.epochs,
            self.light_clients,
            self.services,
            lambda: self.equivocations,
            lambda: self.reachability.result,
        )
        status_sources = (network_status.status, self._guards_status, self.policies.status)
        self.status = StatusRoutes(
            config.node.mode,
            self.metrics,
            self.health,
            status_sources,
            lambda: self.epochs.snapshots,
        )
        copier = OwnerCopier(self.p2p, lambda: self.epochs.committee)
        # Collects the account owners' public keys, for the ring signatures of solvency proofs.
        self.owners = OwnerKeyStore(
            network,
            self.store,
            self.chains,
            self.watchers,
            None if config.node.full_history else copier,
        )
        table_server = TableServer(self.watchers, self.archive, StoreLog(self.store))
        table_server.attach(self.p2p, self.owners.page)
        self.margins = MarginsRoute(self.owners, lambda: self.epochs.snapshots)
        self.gas = self._gas_monitor(evm_chains)
        self.dashboard: NetworkDashboard = NetworkDashboard(
            self.parts, self.epochs, network_status, config, self._events, self.gas
        )
        self._add_overview(
            self.dashboard.accounts, subject=history_subject, sources=[self._standby_report]
        )
        self.live_page = LivePage(
            self.parts, self.epochs, self.overview, self.dashboard.accounts, history, self._events
        )

    def _gas_monitor(self, evm_chains: Mapping[ChainId, Chain]) -> GasBalanceMonitor:
        """Return the monitor of each role's account. Bitcoin has neither gas nor exact times."""
        roles = SenderRole if self.config.node.mode == "live" else ()
        return GasBalanceMonitor(
            evm_chains,
            {role.value: account_of(self.keys, role) for role in roles},
            self.executor.signer_errors,
            estimates=self.executor.gas,
            unused=(SenderRole.HOUSEKEEPING.value,),
        )

    def _reporters(self) -> Iterable[Reporter]:
        return (
            NetworkConditions(self.parts, self.epochs, self._network_status),
            ConsensusConditions(self.parts, self.epochs),
            KeyConditions(self.epochs, self.config.keys),
            IndexConditions(
                self.watchers, lambda: work.state if (work := self.epochs.work) else None
            ),
            self._backlog,
            OverdueWork(
                lambda: pending_work(self.epochs.work, self.owners.searches, self.parts.standby),
                lambda chain: bool(self._network_status.last_error(chain)),
                causes=StoredCauses(self.store),
            ),
            CoverReport(lambda: self.epochs.snapshots, self.metrics),
            self._standby_report,
            self.parts.books,
            self.gas,
        )

    def _guards_status(self) -> Json[GuardsStatus]:
        return GuardsStatus(
            guards=self.services.rows("guards"),
            served=self.services.rows("served"),
            standby=self._standby_report.status() if self.parts.standby.chains else None,
        ).json()

    async def _serve_standby_orders(self) -> None:
        """Begin with the archived duties, since no new view may come."""
        standby = self.parts.standby
        if standby.chains:
            if stored := self.archive.state():
                self.restarter.call("standby service", standby.on_final, stored[1])
            await standby.run(self.restarter)

    def _newest_cut(self, chain: ChainId) -> SeenHead | None:
        """Return a chain's block in the cut of the newest archived view."""
        newest = self.archive.newest()
        cut = () if newest is None else newest.header.cut
        return next((block.head for block in cut if block.chain == chain), None)

    def _native_price(self, chain: ChainId) -> int:
        prices = (price for watcher in self.watchers.values() for price in watcher.prices)
        fed = ((price.market, price.price_e8) for price in prices)
        return native_price(chain, self.config.native_token_markets.get(chain), fed)

    def _can_settle(self, chain: ChainId) -> bool:
        account = self.gas.balances.get(chain, {}).get(SenderRole.SETTLEMENT.value)
        if account is None or account.address in self.executor.signer_errors():
            return False
        return account.affordable > 0

    def _on_evidence(self, evidence: Evidence) -> None:
        self.equivocations += 1
        self.slasher.offer(evidence)
        log.warning("equivocation_proven", culprit=evidence.culprit, view=evidence.view)

    def routes(self) -> dict[str, Route]:
        """Return the handler of each HTTP path."""
        return {
            **StatusRoutes.routes(self.status),
            **Overview.routes(self.overview),
            **self.live_page.routes(),
            "/margins": self.margins.route,
        }

    # main loop

    async def run(self, *, task_status: Any = trio.TASK_STATUS_IGNORED) -> None:
        """Run until cancelled.

        Raises:
            LocalError: the node cannot do its work and a person must act.
        """
        server = self._server(self.routes())
        restarting = self.restarter.run
        with closing(self.store), closing(self.services), self.loop_lag:
            async with trio.open_nursery() as nursery:
                await nursery.start(server.run)
                on_unreached = {
                    chain: watcher.report_unreachable
                    for chain, watcher in self.watchers.items()
                    if not watcher.spec.ledger
                }
                await wait_for_endpoints(self.config.endpoints, on_unreached, nursery)
                for client in self.light_clients.values():
                    follow = partial(client.run, self.chains[client.chain].block)
                    nursery.start_soon(restarting, f"light client of chain {client.chain}", follow)
                for watcher in self.watchers.values():
                    nursery.start_soon(watcher.run)
                nursery.start_soon(self.executor.run)
                nursery.start_soon(self.recorder.run)
                nursery.start_soon(restarting, "slasher", self.slasher.run)
                nursery.start_soon(self._backlog.run)
                if self.parts.books.readers:
                    nursery.start_soon(restarting, "exchanges' books", self.parts.books.run)
                nursery.start_soon(restarting, "gas monitor", self.gas.run)
                nursery.start_soon(restarting, "dashboard", self.overview.run)
                nursery.start_soon(self.services.run)
                nursery.start_soon(self._serve_standby_orders)
                nursery.start_soon(self.heartbeat.run)
                nursery.start_soon(self._table_sync.run)
                await self._until_members_known()
                self._admit_now()  # before any message, so that no peer meets an empty registry
                await nursery.start(self.p2p.run)
                task_status.started()
                log.info("node_started", address=self.keys.address.hex(), http=server.port)
                nursery.start_soon(self._admit)
                nursery.start_soon(restarting, "reachability check", self.reachability.run)
                nursery.start_soon(restarting, "owner index", self.owners.run)
                await self._until_indexed(self.watchers)  # an epoch is registered on every chain
                await self.epochs.run()

    async def _admit(self) -> None:
        """Keep the admitted peers equal to the registry's members and bonded keepers."""
        while True:
            self._admit_now()
            await aligned_sleep(ADMIT_INTERVAL_S)

    def _admit_now(self) -> None:
        hub = self.watchers[self.network.hub]
        members, bonded = self._table_sync.member_peers, frozenset[bytes]()
        if hub.index.newest is not None:
            members |= self.epochs.member_peers()
            bonded = self.epochs.registry.bonded_peers()
        self.p2p.gate.knows_all_keepers = hub.index.newest is not None and not hub.needs_table
        self.p2p.set_roles(members, bonded)

    async def _until_members_known(self) -> None:
        """Return once the hub's index or a call to a contract has named the members."""
        hub = self.watchers[self.network.hub]
        while hub.index.newest is None and not self._table_sync.member_peers:
            with trio.move_on_after(POLL_S):
                await hub.moved.wait()

    async def _until_indexed(self, chains: Iterable[ChainId]) -> None:
        """Return once the index of each of these chains holds a final block."""
        for watcher in [self.watchers[chain] for chain in chains]:
            while watcher.index.newest is None:
                with trio.move_on_after(POLL_S):
                    await watcher.moved.wait()
