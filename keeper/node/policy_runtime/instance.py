"""Run one policy in its own process, store its state, and record its decisions.

view ─▶ PolicyHost ─▶ Outcome ─▶ caller          without acts while the policy is paused
          ▲   │          ├─▶ state and prices    restored after a restart
          │   └──────────┴─▶ Viewed, Decided     read by backtest, replay and explain
      KindControl: the code and the settings
"""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import msgspec
import structlog
import trio

from keeper.common.errors import StoreBlockedError
from keeper.common.metrics import Metrics
from keeper.common.schedule import Schedule
from keeper.common.storage.store import Store
from keeper.common.timing.aligned_sleep import aligned_sleep
from keeper.node.policy_runtime.control import POLL_S, control_of
from keeper.node.policy_runtime.home_paths import moved_target, stored_target
from keeper.node.policy_runtime.signal_store import SignalStore
from keeper.node.policy_runtime.swap import ShadowRun
from keeper.node.policy_runtime.versions import is_built_in
from policies.api import Act, Kind, MarketView, Skip
from policies.records.format import Decided, Entry, Viewed, state_hash
from policies.sandbox.host import Outcome, PolicyHost, PolicySpec
from policies.sandbox.process import BUSY, printable_lines
from policies.views import NOT_IN_NETWORK, NOT_ON_VENUES, Sample, has_work

log = structlog.get_logger(__name__)

IDLE_CALL_S = 20.0
"""How often a built-in liquidation policy is called without tasks. That keeps the past prices."""
MAX_LINES, MAX_LINE, LINES_S = 100, 1_000, 10.0
"""A policy's output in the log: at most so many lines, of this length, in this time."""
_decode = msgspec.msgpack.Decoder(tuple[tuple[bytes, int], ...]).decode


class PolicyInstance:
    """One running policy.

    Args:
        kind: the section of `keeper.toml` with its settings.
        venue: its venue; empty for the network's own tasks.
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
        self._last_logged, self._logged_isolation = "", ""
        self._kind, self.label, self._store, self._record = kind, venue, store, record
        self._node = control_of(store)
        self._control = self._node.of_kind(kind, home, policy)
        store.table(
            "policy_state", 1, "CREATE TABLE policy_state (place TEXT PRIMARY KEY, state BLOB)"
        )
        self._home, self._signals = home.resolve(), SignalStore(home)
        self._saved, self._save_failed = self._stored_state(), False
        on_venue = kind == Kind.LIQUIDATION and venue
        self.host = PolicyHost(
            policy,
            state=self._saved[1],
            absent=NOT_ON_VENUES if on_venue else NOT_IN_NETWORK,
        )
        self.host.on_output = _OutputLog(kind).write
        self.shadow: ShadowRun | None = None
        """New code that receives the same views, during a swap."""
        self._prices = PriceStore(store, f"{kind}/{venue}")
        self.host.feed.samples.extend(self._prices.load())
        self._calls, self._starved = Schedule(), 0

    @property
    def _state_key(self) -> str:
        source = stored_target(self._control.version.source, self._home)
        return f"{self._kind}/{self.label}/{source}"

    def _stored_state(self) -> tuple[str, bytes]:
        """Return the policy's newest state with its key, which may hold a path in a former home."""
        prefix = f"{self._kind}/{self.label}/"
        target = moved_target(self._control.version.source, self._home)
        rows = self._store.read("SELECT place, state FROM policy_state ORDER BY rowid DESC")
        for key, state in rows:
            if key.startswith(prefix) and moved_target(key[len(prefix) :], self._home) == target:
                return key, state
        return self._state_key, b""

    @property
    def follows_every_view(self) -> bool:
        """Whether the policy needs views without work. A built-in one does nothing on them."""
        return self.shadow is not None or not is_built_in(self._control.version.source)

    def is_due(self) -> bool:
        """Return whether a liquidation policy is to be called now, although there is no task."""
        has_waited = self._calls.is_due(IDLE_CALL_S)
        return self.follows_every_view or (has_waited and self.host.child is not None)

    async def run(self) -> None:
        """Keep the policy alive, and its code and settings current, until cancelled."""
        async with self._control.joined(self), trio.open_nursery() as nursery:
            await nursery.start(self.host.run)
            nursery.start_soon(self._control.watch)
            while True:
                self.report()
                await aligned_sleep(POLL_S)
                await self.host.recover()

    async def decide(self, view: MarketView) -> Outcome:
        """Return the decisions of the policy, or of the built-in fallback if it fails."""
        host = self.host
        if self._kind == Kind.LIQUIDATION and not has_work(view) and not self.is_due():
            return Outcome(view.view, (), host.state, host.spec.name, "", 0)
        self._calls.start()
        if signals := self._signals.signals_at(view.now_ms):
            view = msgspec.structs.replace(view, signals=signals)
        samples = host.feed.samples
        newest = samples[-1] if samples else None
        outcome = await host.outcome(view)
        if samples and samples[-1] is not newest:
            self._prices.add(samples[-1], samples[0][0])
        self._save(outcome.state)
        if outcome.fault and not outcome.fault.startswith(BUSY):
            self._faults.labels(self._kind, outcome.fault.partition(":")[0]).inc()
        self.report()
        for decision in outcome.decisions:
            log.debug("policy", view=view.view, decision=type(decision).__name__, why=decision.why)
        self._record(Viewed(outcome.shown or view, self.label, outcome.state_before))
        self._record(
            Decided(
                outcome.view,
                host.spec.name,
                outcome.source,
                outcome.decisions,
                state_hash(outcome.state),
                outcome.fault,
                outcome.elapsed_us,
                self.label,
            )
        )
        if self.shadow is not None:
            self.shadow.offer(view, outcome)
        if not (self._control.paused or self._node.stopping):
            return outcome
        decisions = (
            Skip(decision.task, "the policy is paused") if isinstance(decision, Act) else decision
            for decision in outcome.decisions
        )
        return replace(outcome, decisions=tuple(decisions))

    def _save(self, state: bytes) -> None:
        """Store a changed state. If the disk is full or locked, the next decision tries again."""
        if (self._state_key, state) == self._saved:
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
            self._saved, self._save_failed = (self._state_key, state), False

    def report(self) -> None:
        """Log a change of the policy's health. A fault may recur every second."""
        host = self.host
        if host.starved > self._starved:
            self._starved = host.starved
            log.warning("machine_too_slow", kind=self._kind, views_lost=host.starved)
        isolation = str(host.isolation) if host.isolation and not host.isolation.complete else ""
        if isolation and isolation != self._logged_isolation:
            log.warning("policy_not_isolated", kind=self._kind, isolation=isolation)
        self._logged_isolation = isolation
        fault = host.cause + host.trace  # `error` also names the view
        if fault == self._last_logged:
            return
        self._last_logged = fault
        if not fault:
            log.info("policy_works", kind=self._kind, policy=host.spec.name)
            return
        log.warning(
            "policy_failed",
            kind=self._kind,
            policy=host.spec.name,
            error=host.error,
            remedy="the built-in fallback policy decides meanwhile;"
            f" try `keeper policy check {self._control.version.source}`",
            **({"exception": host.trace} if host.trace else {}),
        )


class _OutputLog:
    """Writes a policy's prints to the log, line by line and at a bounded rate."""

    def __init__(self, kind: str) -> None:
        self._kind, self._rest = kind, b""
        self._periods, self._lines = Schedule(), 0

    def write(self, data: bytes) -> None:
        if self._periods.start_if_due(LINES_S):
            self._lines = 0
        if self._lines > MAX_LINES:
            return
        *lines, rest = (self._rest + data).split(b"\n", MAX_LINES + 1)
        self._rest = rest[:MAX_LINE]
        for line in lines:
            self._lines += 1
            if self._lines > MAX_LINES:
                self._rest = b""
                log.info("policy_output_dropped", kind=self._kind, limit=f"{MAX_LINES} lines")
                return
            text = printable_lines(line[:MAX_LINE].decode(errors="replace"))
            log.info("policy_output", kind=self._kind, text=text)


class PriceStore:
    """The price samples of one policy instance."""

    def __init__(self, store: Store, place: str) -> None:
        store.table(
            "policy_prices",
            1,
            "CREATE TABLE policy_prices (place TEXT, at_ms INTEGER, prices BLOB,"
            " PRIMARY KEY (place, at_ms))",
            added=True,
        )
        self._store, self._place = store, place

    def load(self) -> list[Sample]:
        """Return the samples, oldest first."""
        rows = self._store.read(
            "SELECT at_ms, prices FROM policy_prices WHERE place = ? ORDER BY at_ms", (self._place,)
        )
        return [(at_ms, _decode(prices)) for at_ms, prices in rows]

    def add(self, sample: Sample, oldest_ms: int) -> None:
        """Store a sample as the newest, and delete those before a time. A full disk is ignored."""
        with suppress(StoreBlockedError, OverflowError), self._store.cached() as rows:
            rows.execute(
                "INSERT OR REPLACE INTO policy_prices VALUES (?, ?, ?)",
                (self._place, sample[0], msgspec.msgpack.encode(sample[1])),
            )
            rows.execute(
                "DELETE FROM policy_prices WHERE place = ? AND at_ms NOT BETWEEN ? AND ?",
                (self._place, oldest_ms, sample[0]),
            )
