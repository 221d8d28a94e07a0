"""A standalone keeper: it guards positions and liquidates on venues, without a network.

    keeper.toml without network.json ─▶ chains ─┬▶ guard ───────┬▶ executor
                                                └▶ liquidators ─┘

It has no committee, no peers and no public port. It uses the same components and the same home
directory as a network node, so it can join a network later. No failure of another component ends
the guard.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import closing
from functools import partial
from typing import Any

import structlog
import trio

from keeper.chain.batching import register_call_metrics
from keeper.chain.passive_health import PassiveChainHealth
from keeper.common import hashing
from keeper.common.condition import Condition, Remedy, Reporter, State, check, unknown
from keeper.common.json_object import Json
from keeper.common.timing.clock import CLOCK, Instant
from keeper.common.units import ChainId
from keeper.node.api.status import StatusRoutes
from keeper.node.base import BaseNode
from keeper.node.monitoring.gas_balance import CLOCK_POLL_S, LIQUIDATOR_POLL_S, GasBalanceMonitor
from keeper.node.monitoring.node_checks import chain_condition, unmined_condition
from keeper.node.policy_runtime.recorder import Recorder
from keeper.node.reload import report_start
from keeper.node.startup import wait_for_endpoints
from keeper.settings.config import Config
from keeper.settings.keys import Keys
from keeper.standalone.dashboard import StandaloneDashboard
from keeper.standalone.objects import StandaloneChain, StandaloneStatus
from keeper.standalone.services import liquidator_chains, register_services
from keeper.transactions.executor import FEE_SCHEDULES, Executor
from keeper.transactions.ledger import TransactionLedger
from keeper.transactions.request import Mode, SenderRole
from keeper.transactions.signing.accounts import account_of, senders
from keeper.transactions.signing.signer import Sender

log = structlog.get_logger(__name__)

SENDER_ROLES = (SenderRole.URGENT, SenderRole.SETTLEMENT)
"""The accounts of a standalone keeper: one for liquidations, and one for the guard."""
FIRST_BLOCK_S = 15.0
"""How long a chain may take to answer for the first time."""


class StandaloneNode(BaseNode):
    """One keeper without a network."""

    _searches_loans = True

    def __init__(self, config: Config, keys: Keys) -> None:
        """Build the components without starting them.

        Raises:
            LocalError: a setting or the store cannot be used.
        """
        super().__init__(config, keys, config.endpoints)

    def _compose(self) -> None:
        config, keys = self.config, self.keys
        self.chains = {chain: self._evm_chain(chain, failover=True) for chain in config.endpoints}
        register_call_metrics(self.metrics, self.chains)
        ledger = TransactionLedger(self.store)
        self.executor = Executor(
            ledger,
            self.chains,
            Mode(config.node.mode),
            self._senders(),
            # The guard's transactions are as urgent as liquidations, so both bid the same fees.
            schedules=dict.fromkeys(SenderRole, FEE_SCHEDULES[SenderRole.URGENT]),
            metrics=self.metrics,
        )
        self.chain_health = {
            chain: PassiveChainHealth(client) for chain, client in self.chains.items()
        }
        self.recorder = Recorder(config.home / "records", self._record_header(b""), self.metrics)
        guarding, liquidating = register_services(
            self._service_host(self.chains), self.services, searches_loans=self._searches_loans
        )
        self.guard, self.venues = guarding.guard, liquidating.manager
        self.gas = self._gas_monitor(ledger)
        self._started_at: Instant | None = None
        self.status = StatusRoutes(
            config.node.mode,
            self.metrics,
            self.health,
            (self._status, self.policies.status),
        )
        self.dashboard: StandaloneDashboard = StandaloneDashboard(
            config,
            keys.address,
            self.chains,
            self._chain_status,
            self.gas,
            liquidating.status,
            self._events,
            ledger,
            guarding.dashboard.native_price,
        )
        self.recorder.on_entry = self.dashboard.on_record_entry
        self._add_overview()

    def _senders(self) -> Mapping[tuple[ChainId, SenderRole], Callable[[], Sender]]:
        return senders(self.keys, self.chains, SENDER_ROLES)

    def _gas_monitor(self, ledger: TransactionLedger) -> GasBalanceMonitor:
        """Return the monitor of the liquidators' gas. The guard reads its own gas."""
        config, role = self.config, SenderRole.URGENT
        paying = {role.value: account_of(self.keys, role)} if config.node.mode == "live" else {}
        return GasBalanceMonitor(
            {at: self.chains[at] for at in liquidator_chains(config) if at in self.chains},
            paying,
            self.executor.signer_errors,
            LIQUIDATOR_POLL_S if paying else CLOCK_POLL_S,
            ledger.gas,
            unused=() if config.mode_of("liquidation") == "live" else paying,
        )

    async def run(self, *, task_status: Any = trio.TASK_STATUS_IGNORED) -> None:
        """Run until cancelled.

        Raises:
            LocalError: the keeper cannot do its work and a person must act.
        """
        server = self._server(self.status.routes() | self.overview.routes())
        with closing(self.store), closing(self.services), closing(self.recorder), self.loop_lag:
            async with trio.open_nursery() as nursery:
                await nursery.start(server.run)
                nursery.start_soon(self.restarter.run, "gas monitor", self.gas.run)
                nursery.start_soon(self.restarter.run, "dashboard", self.overview.run)
                on_unreached = {
                    chain: partial(self._unreached, chain) for chain in self.chain_health
                }
                await wait_for_endpoints(
                    self.config.endpoints, on_unreached, nursery, failover=True
                )
                for client in self.light_clients.values():
                    follow = partial(client.run, self.chains[client.chain].block)
                    nursery.start_soon(
                        self.restarter.run, f"light client of chain {client.chain}", follow
                    )
                for health in self.chain_health.values():
                    nursery.start_soon(health.run)
                nursery.start_soon(self.executor.run)
                nursery.start_soon(self.recorder.run)
                task_status.started()
                report_start()
                log.info("keeper_started", alone=True, mode=self.config.node.mode, http=server.port)
                nursery.start_soon(self.services.run)
                nursery.start_soon(self.heartbeat.run)

    def _reporters(self) -> Iterable[Reporter]:
        return (self.gas,)

    def conditions(self) -> Iterator[Condition]:
        """Report each chain, and a keeper without work, which may have lost its accounts."""
        self._started_at = CLOCK.now() if self._started_at is None else self._started_at
        stalls, step = self.executor.stalls(), Remedy("Check the endpoints:", "keeper doctor")
        for chain, health in self.chain_health.items():
            read = chain_condition(chain, self._last_error(chain))
            if health.head is None and CLOCK.age_s(self._started_at) < FIRST_BLOCK_S:
                read = unknown("chain", str(chain), read.cause)
            yield read
            if read.state is State.OK:
                yield check("endpoint", str(chain), "; ".join(health.chain.warnings()), step)
            else:
                yield unknown("endpoint", str(chain))
            yield unmined_condition(chain, stalls, read)
        config, step = self.config, Remedy("Guard a loan:", "keeper guard add ADDRESS")
        has_work = self.guard.owners or config.guard.serve_published or liquidator_chains(config)
        cause = "it guards no account, serves no orders and liquidates at no venue"
        yield check("idle", "", "" if has_work else cause, step)
        yield from super().conditions()

    def _last_error(self, chain: ChainId) -> str:
        client = self.light_clients.get(chain)
        error = self.chain_health[chain].last_error or (client.last_error if client else "")
        return error or self.gas.error(chain)

    def _unreached(self, chain: ChainId, reason: str) -> None:
        """Record why a chain cannot be followed yet; empty once it can."""
        self.chain_health[chain].startup_error = reason

    def _chain_status(self, chain: ChainId) -> Json[StandaloneChain]:
        """Return a chain's object in /status."""
        health, timestamp = self.chain_health[chain], self.chains[chain].latest.timestamp
        return StandaloneChain(
            head=health.head,
            final=health.final.number if health.final else None,
            age_s=max(CLOCK.unix_s() - timestamp, 0) if timestamp else None,
            error=self._last_error(chain),
            warnings=health.chain.warnings(),
            calls_a_day=health.chain.calls_a_day,
        ).json()

    def _status(self) -> Json[StandaloneStatus]:
        return StandaloneStatus(
            address=self.keys.address,
            phase="alone",
            keccak=hashing.BACKEND,
            senders={role.value: account_of(self.keys, role) for role in SENDER_ROLES},
            chains={str(chain): self._chain_status(chain) for chain in self.chain_health},
            venues=self.services.rows("venues"),
            guards=self.services.rows("guards"),
            served=self.services.rows("served"),
            peers=[],
        ).json()
