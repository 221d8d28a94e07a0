"""Export the risk of the latest snapshot as metrics, and as a file for `keeper audit risk`.

latest finalized snapshot ─ periodically ─┬▶ positions, marks ─▶ report (in a thread) ─▶ gauges
                                          │           └──▶ HOME/tick (replaced atomically)
                                          └▶ the clearing sums (invariants.py)

The tick file holds one snapshot's positions, marks (prices, funding indices and state ages) and
tripped circuit breakers. The clearing sums check that every token is conserved.
"""

from collections.abc import Callable

import structlog
import trio

from keeper.chain.index.table import Table
from keeper.common.storage.files import replace_file
from keeper.common.timing.aligned_sleep import BACKGROUND_SHARE, aligned_sleep
from keeper.common.units import ChainId
from keeper.margin import positions
from keeper.margin.audit import dump
from keeper.margin.audit.dump import TickFile
from keeper.margin.audit.report import Report, export, report
from keeper.margin.batch import NUMPY, PYTHON
from keeper.margin.marks import Unpriced
from keeper.network.components import NodeComponents
from keeper.network.status.invariants import ConservationMonitor
from keeper.settings.network import NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.snapshot.bitcoin import usual_age_s
from keeper.snapshot.clearing.breakers import breakers_in
from keeper.snapshot.committee import governance
from keeper.snapshot.committee.governance import governance_in
from keeper.snapshot.types import Snapshot

log = structlog.get_logger(__name__)

REPORT_INTERVAL_S, MAX_INTERVAL_S = 10.0, 60.0
"""The range of the pause between reports. A slow report, or one of many accounts, waits longer."""
AGE_TOLERANCE_S = 10
"""An otherwise unchanged snapshot is reported again once a chain's state age differs by this much.
"""
ACCOUNTS_PER_S = 300
"""The pause grows with the accounts, so that the tick file causes 50 kB of writes a second."""


class RiskReporter:
    """Reports on the latest snapshot."""

    def __init__(self, parts: NodeComponents, newest: Callable[[], Snapshot | None]) -> None:
        self._parts, self._newest = parts, newest
        self.conservation = ConservationMonitor(parts.network, parts.watchers, parts.metrics)
        self._seen, self._skipping = 0, False
        self._governance_state = governance.GovernanceState()
        self.tick: TickFile | None = None
        """The latest reported tick; `report` is its report."""
        self.report: Report | None = None

    async def run(self) -> None:
        """Report until cancelled."""
        pause_s = 0.0
        while True:
            await aligned_sleep(max(REPORT_INTERVAL_S, pause_s))
            snapshot, began = self._newest(), trio.current_time()
            if snapshot is not None and snapshot.header.view != self._seen:
                await self._examine(snapshot)
            for_writes_s = 0 if snapshot is None else len(snapshot.legs) / ACCOUNTS_PER_S
            for_work_s = (trio.current_time() - began) / BACKGROUND_SHARE
            pause_s = min(MAX_INTERVAL_S, max(for_work_s, for_writes_s))

    async def _examine(self, snapshot: Snapshot) -> None:
        self._log_parameters(snapshot)
        tables = self._tables(snapshot)
        if tables is None:
            if not self._skipping:
                reason = "this keeper's index does not hold the blocks of the view's cut"
                log.warning("risk_checks_skipped", view=snapshot.header.view, why=reason)
            self._skipping = True
            return
        self._seen, self._skipping = snapshot.header.view, False
        if snapshot.legs:  # a snapshot that was fetched from a peer has none
            await trio.to_thread.run_sync(self._report, snapshot)
        await self.conservation.check(snapshot, tables)

    def _log_parameters(self, snapshot: Snapshot) -> None:
        """Log the outcome of a governance proposal once."""
        state = governance_in(snapshot.state.rules)
        if state != self._governance_state:
            self._governance_state = state
            digest = governance.in_force(self._parts.parameters, state).digest.hex()
            if state.why:
                log.warning("parameters_refused", why=state.why, in_force=digest)
            else:
                log.info("parameters_in_force", digest=digest, view=snapshot.header.view)

    # A table holds one chain's indexed contract events as of a block.
    def _tables(self, snapshot: Snapshot) -> dict[ChainId, Table] | None:
        """Return the tables at the snapshot's cut, or None where an index no longer holds one."""
        tables = {}
        for chain, ref in snapshot.cut.items():
            index = self._parts.watchers[chain].index
            table = index.at(ref.number, ref.hash, ref.account_root)
            if table is None:
                return None
            tables[chain] = table
        return tables

    def _report(self, snapshot: Snapshot) -> None:
        tick = tick_of(self._parts.network, self._parts.parameters, snapshot)
        if self.tick is None or not gives_same_report(tick, self.tick):
            try:
                engine = PYTHON if snapshot.book.mismatch else NUMPY
                risk_report = report(tick.book, tick.marks, tick.parameters.breakers, engine=engine)
            except Unpriced:
                return  # a market has no price yet; the next report retries
            export(risk_report, self._parts.metrics)
            self.tick, self.report = tick, risk_report
        try:
            replace_file(self._parts.home / "tick", dump.dump(tick))
        except OSError as error:  # `keeper audit risk` shows the previous tick meanwhile
            log.warning("tick_not_written", error=str(error))


def tick_of(network: NetworkSpec, initial: Parameters, snapshot: Snapshot) -> TickFile:
    """Return a derived snapshot as a tick file. `initial` are the network's first parameters."""
    parameters = governance.in_force(initial, governance_in(snapshot.state.rules))
    board = breakers_in(snapshot.state.rules).board
    usual_ages = {chain.id: usual_age_s(chain) for chain in network.chains if chain.ledger}
    book = snapshot.book
    return TickFile(parameters, book.marks, book.positions, board, usual_ages)


def gives_same_report(tick: TickFile, other: TickFile) -> bool:
    """Return whether two ticks would give the same report."""
    ages, before = tick.marks.ages, other.marks.ages
    return _report_inputs(tick) == _report_inputs(other) and all(
        chain in before and abs(age - before[chain]) < AGE_TOLERANCE_S
        for chain, age in ages.items()
    )


def _report_inputs(tick: TickFile) -> tuple[object, ...]:
    """Return all inputs of a report except the state ages."""
    marks = tick.marks
    # `book` holds the positions, and `board` the tripped circuit breakers.
    return tick.parameters, marks.prices, marks.funding, positions.dump(tick.book), tick.board
