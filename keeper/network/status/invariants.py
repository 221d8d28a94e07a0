"""Check at runtime that the latest snapshot conserves every token.

latest finalized snapshot ─▶ clearing sums ─┐
the vaults' tokens (vault_balances.py) ─────┴─▶ faults ─▶ gauges, log lines, an alert

The clearing sums compare the accounts' balances with those that the vaults, the contracts that hold
the collateral, have on each chain.
"""

from collections.abc import Iterator, Mapping

import structlog
import trio

from keeper.chain.index.table import Table
from keeper.chain.index.watcher import Watcher
from keeper.common.condition import Condition, Remedy, check, unknown
from keeper.common.metrics import Metrics
from keeper.common.pending_work import PendingWork, pending_read
from keeper.common.timing.clock import CLOCK, NEVER, Clock
from keeper.common.units import ChainId
from keeper.network.status.vault_balances import VaultCheck
from keeper.settings.network import NetworkSpec
from keeper.snapshot.clearing.conservation import LegSums, clearing_sums, violations
from keeper.snapshot.types import Snapshot

log = structlog.get_logger(__name__)

CURRENT_S = 300.0
"""A check of the sums counts for this long, which is five times the longest pause between two."""


class ConservationMonitor:
    """Checks the clearing sums of snapshots."""

    def __init__(
        self,
        network: NetworkSpec,
        watchers: Mapping[ChainId, Watcher],
        metrics: Metrics,
        clock: Clock = CLOCK,
    ) -> None:
        self._network = network
        self._watchers = watchers
        self._clock = clock
        self._legs = LegSums()
        self._vaults = {
            spec.id: VaultCheck(spec, watchers[spec.id].chain, clock)
            for spec in network.chains
            if spec.tokens and spec.contract("Vault") and not spec.ledger
        }
        self._violations: tuple[str, ...] = ()
        self._checked_at = NEVER
        self._faults = metrics.gauge(
            "keeper_clearing_faults", "Failed accounting checks in the newest checked view."
        )
        self._view = metrics.gauge(
            "keeper_clearing_checked_view", "Newest view with checked accounting."
        )
        self._unread = metrics.counter(
            "keeper_clearing_unread_total", "Vault balances that could not be read.", ("chain",)
        )

    async def check(self, snapshot: Snapshot, tables: Mapping[ChainId, Table]) -> tuple[str, ...]:
        """Return one sentence per sum that a final snapshot and the records at its cut violate."""
        inputs = self._network, tables, snapshot.state.rules, self._legs
        sums = await trio.to_thread.run_sync(clearing_sums, *inputs)
        faults = violations(self._network, sums)
        for chain, vaults in self._vaults.items():
            if agreed := snapshot.cut.get(chain):
                await vaults.check(self._watchers[chain].index, agreed.number, tables[chain])
            faults += tuple(vaults.shortfalls.values())
            if vaults.read_problem:
                self._unread.labels(str(chain)).inc(len(self._network.chain(chain).tokens))
        for text in faults:
            log.error("not_conserved", view=snapshot.header.view, what=text)
        self._violations = faults
        self._checked_at = self._clock.now()
        self._faults.set(len(faults))
        if self._is_complete:
            self._view.set(snapshot.header.view)
        return faults

    @property
    def _is_complete(self) -> bool:
        is_current = self._clock.age_s(self._checked_at) < CURRENT_S
        return is_current and all(vaults.is_checked for vaults in self._vaults.values())

    def conditions(self) -> Iterator[Condition]:
        """Yield the result, which is unknown unless every part has run."""
        step = Remedy(
            "Warn the other operators and governance. Rule out a faulty endpoint with:",
            "keeper doctor",
        )
        if self._violations or self._is_complete:
            yield check("conservation", "", "; ".join(self._violations), step)
        else:
            yield unknown("conservation")

    def pending(self) -> Iterator[PendingWork]:
        """Yield the parts of the check that have no current result."""
        if self._clock.age_s(self._checked_at) >= CURRENT_S:
            cause = "this keeper has derived no view that it could check"
            yield PendingWork("check of the sums", self._network.hub, None, CURRENT_S, cause)
        for chain, vaults in self._vaults.items():
            if vaults.problem or not vaults.is_read:
                cause = vaults.problem or "it has not run yet"
                work = pending_read("check of the vault's tokens", chain, cause)
                yield work if vaults.problem else work._replace(expected_s=CURRENT_S)
