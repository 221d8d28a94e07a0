"""Record a network keeper's payouts from the reward pools, and the cost of its RPC calls.

The pools are the system accounts that pay committee members' rewards, award rewards and gas
refunds. A payout is a `Transfer` decision with the fields (source account, recipient, token,
amount, …).
"""

import math
from collections.abc import Callable

from keeper.common.clock import CLOCK, Clock
from keeper.common.schedule import Schedule
from keeper.common.units import PPM
from keeper.contracts.records.positions import SystemAccount, system_account
from keeper.network.components import NodeComponents
from keeper.network.status.snapshots import SnapshotRoutes
from keeper.node.dashboard.event_log import EarningKind, EventLog
from keeper.settings.config import Config
from keeper.snapshot.decisions import Decision
from keeper.snapshot.outstanding import is_expired, is_used

POOLS = {
    SystemAccount.COMMITTEE: EarningKind.MEMBER_REWARDS,
    SystemAccount.CONSISTENCY: EarningKind.AWARD_REWARDS,
    SystemAccount.PROTOCOL: EarningKind.GAS_REFUNDS,
}
RPC_COST_INTERVAL_S = 3_600.0
DAY_S = 86_400


class NetworkIncome:
    """Records payouts and RPC costs. A payout counts once it is executed, not when decided."""

    def __init__(
        self,
        parts: NodeComponents,
        config: Config,
        log: EventLog,
        snapshots: Callable[[], SnapshotRoutes | None],
        clock: Clock = CLOCK,
    ) -> None:
        self._parts, self._config, self._log, self._snapshots = parts, config, log, snapshots
        self._account = parts.network.account(parts.keys.address)
        self._pools = {system_account(parts.network, pool): row for pool, row in POOLS.items()}
        self._pending: dict[bytes, Decision] = {}
        """Decided payouts to this keeper, by leaf. Each is removed when it is paid or expires."""
        self._rpc_costs = Schedule(clock=clock)

    def on_transfer(self, transfer: Decision) -> None:
        """Follow a decided transfer if it pays this keeper from a pool."""
        if transfer.fields[0] in self._pools and transfer.fields[1] == self._account:
            self._pending[transfer.leaf] = transfer

    def poll(self) -> None:
        """Record the payouts that have arrived, and once an hour the RPC calls."""
        self._record_payouts()
        elapsed = self._rpc_costs.idle_s
        if not self._rpc_costs.start_if_due(RPC_COST_INTERVAL_S) or elapsed == math.inf:
            return  # the first poll only starts the interval
        if cost := round(self._rpc_uusd_a_day() * elapsed / DAY_S):
            self._log.record_earning(self._parts.random_bytes(16), EarningKind.RPC_CALLS, -cost)

    def _record_payouts(self) -> None:
        snapshots, network = self._snapshots(), self._parts.network
        if not self._pending or snapshots is None or snapshots.newest is None:
            return
        waiting = {decision.leaf for decision in snapshots.newest.state.outstanding}
        cut = snapshots.newest.header.cut
        # Expiries are in the contracts' time: the block number or the timestamp, by their version.
        clocks = {block.chain: network.clock(block.number, block.timestamp) for block in cut}
        for leaf in self._pending.keys() - waiting:  # no longer outstanding: executed or expired
            payout = self._pending.pop(leaf)
            newest = self._parts.watchers[payout.chain].index.newest
            tables = {} if newest is None else {payout.chain: newest.table}
            if not is_expired(payout, clocks) or is_used(payout, tables):
                source, _, token, amount = payout.fields[:4]
                assert isinstance(source, bytes), "the fields of a Transfer"
                assert isinstance(amount, int)
                tokens = network.chain(payout.chain).tokens
                unit = 10 ** next(listed.decimals for listed in tokens if listed.address == token)
                self._log.record_earning(leaf, self._pools[source], amount * PPM // unit)

    def _rpc_uusd_a_day(self) -> float:
        return sum(
            watcher.chain.calls_a_day * self._config.chains[chain].usd_per_million_calls
            for chain, watcher in self._parts.watchers.items()
        )

    def rpc_text(self) -> str:
        """Return a sentence on the RPC calls with a leading space, or nothing if there are none."""
        calls = sum(watcher.chain.calls_a_day for watcher in self._parts.watchers.values())
        if not calls:
            return ""
        if cost := self._rpc_uusd_a_day():
            return f" It makes {calls:,.0f} RPC calls a day, about ${30 * cost / PPM:,.2f} a month."
        return f" It makes {calls:,.0f} RPC calls a day; set usd_per_million_calls to count them."
