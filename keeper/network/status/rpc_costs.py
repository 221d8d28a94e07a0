"""Book the cost of a network keeper's RPC calls."""

import math

from keeper.common.schedule import Schedule
from keeper.common.timing.clock import CLOCK, Clock
from keeper.common.units import PPM
from keeper.network.components import NodeComponents
from keeper.node.income.ledger import IncomeLedger
from keeper.settings.config import Config
from policies.records.income import IncomeEntry, IncomeKind

RPC_COST_INTERVAL_S = 3_600.0
DAY_S = 86_400


class RpcCosts:
    """Estimates the cost from the rate of calls and the configured price."""

    def __init__(
        self, parts: NodeComponents, config: Config, income: IncomeLedger, clock: Clock = CLOCK
    ) -> None:
        self._parts, self._config, self._income = parts, config, income
        self._rpc_costs = Schedule(clock=clock)

    def poll(self) -> None:
        """Book the calls once an hour."""
        elapsed = self._rpc_costs.idle_s
        if not self._rpc_costs.start_if_due(RPC_COST_INTERVAL_S) or elapsed == math.inf:
            return  # the first poll only starts the interval
        if cost := round(self._rpc_uusd_a_day() * elapsed / DAY_S):
            self._income.book(
                IncomeEntry(IncomeKind.RPC_CALLS, self._parts.random_bytes(16), -cost)
            )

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
