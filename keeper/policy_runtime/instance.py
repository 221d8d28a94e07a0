"""Run one policy in its own process, store its state, and record its decisions.

view ─▶ PolicyHost ─▶ Outcome ─▶ caller
          ▲   │          ├─▶ state, on disk      restored after a restart
          │   └──────────┴─▶ Viewed, Decided     read by backtest, replay and explain
   [policy.KIND] of keeper.toml, reloaded

A view here is the market data that the policy decides on. The record is the node's log of these
views (`Viewed`) and of the decisions (`Decided`). `PolicyHost` manages the policy's
process. An `Outcome` holds the decisions, the new state, and their `source`: the policy or its
fallback.
"""

from collections.abc import Callable
from pathlib import Path

import structlog
import trio

from keeper.common.errors import StoreBlockedError
from keeper.common.metrics import Metrics
from keeper.common.store import Store
from keeper.policy_runtime.reload import follow_settings
from policies.api import MarketView
from policies.records.format import Decided, Entry, Viewed, state_hash
from policies.sandbox.host import Outcome, PolicyHost, PolicySpec

log = structlog.get_logger(__name__)


class PolicyInstance:
    """One running policy.

    Args:
        kind: the section of `keeper.toml` with its settings.
        venue: its venue; empty for the network's own tasks.
        policy: the policy to run.
        home: the node's data directory.
        store: stores its state.
        record: receives entries for the node's record.
        metrics: counts its faults.
    """

    def __init__(
        self,
        kind: str,
        venue: str,
        policy: PolicySpec,
        home: Path,
        store: Store,
        record: Callable[[Entry], None],
        metrics: Metrics,
    ) -> None:
        self._faults = metrics.counter(
            "keeper_policy_faults_total",
            "Views on which a policy failed, by cause.",
            ("kind", "cause"),
        )
        self._last_logged = ""
        self._kind, self._venue, self._home, self._store = kind, venue, home, store
        self._record, self._state_key = record, f"{kind}/{venue}/{policy.target}"
        store.table(
            "policy_state", 1, "CREATE TABLE policy_state (place TEXT PRIMARY KEY, state BLOB)"
        )
        rows = store.read("SELECT state FROM policy_state WHERE place = ?", (self._state_key,))
        self.host = PolicyHost(policy, state=rows[0][0] if rows else b"")
        self._saved_state, self._save_failed = self.host.state, False

    async def run(self) -> None:
        """Keep the policy alive and its settings current until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.host.run)
            nursery.start_soon(follow_settings, self.host, self._home, self._kind)

    async def decide(self, view: MarketView) -> Outcome:
        """Return the decisions of the policy, or of the built-in fallback if it fails."""
        before = self.host.state
        outcome = await self.host.outcome(view)
        self._save(outcome.state)
        if outcome.fault:
            self._report_fault(view, outcome.fault)
        for decision in outcome.decisions:
            log.debug("policy", view=view.view, decision=type(decision).__name__, why=decision.why)
        self._record(Viewed(view, self._venue, before))
        self._record(
            Decided(
                outcome.view,
                self.host.spec.name,
                outcome.source,
                outcome.decisions,
                state_hash(outcome.state),
                outcome.fault,
                outcome.elapsed_us,
                self._venue,
            )
        )
        return outcome

    def _save(self, state: bytes) -> None:
        """Store a changed state. If the disk is full or locked, the next decision tries again."""
        if state == self._saved_state:
            return
        try:
            with self._store.cached() as rows:
                rows.execute(
                    "INSERT OR REPLACE INTO policy_state VALUES (?, ?)", (self._state_key, state)
                )
        except StoreBlockedError as error:
            if not self._save_failed:
                log.warning("policy_state_not_stored", kind=self._kind, error=str(error))
            self._save_failed = True
        else:
            self._saved_state, self._save_failed = state, False

    def _report_fault(self, view: MarketView, fault: str) -> None:
        """Count a fault, and log it only if it changed, because it may recur every second."""
        self._faults.labels(self._kind, fault.partition(":")[0]).inc()
        text = self.host.last_fault
        if text != self._last_logged:
            self._last_logged = text
            log.warning(
                "policy_failed",
                kind=self._kind,
                policy=self.host.spec.name,
                view=view.view,
                error=text,
                remedy="the built-in fallback policy decides meanwhile;"
                f" try `keeper policy check {self.host.spec.name}`",
            )
