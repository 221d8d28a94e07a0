"""Find the liquidations of an account since its protection began, also across a restart."""

import math
import time

from keeper.common.errors import FlowkeeperError
from keeper.common.units import symbol_text
from keeper.contracts.records.events import signed
from keeper.contracts.records.perps import POSITION_TOPIC
from keeper.settings.network import ChainSpec
from keeper.trader.account.logs import AccountLogs
from keeper.trader.account.state import MarginAccountState
from keeper.trader.account.statement import Statement
from keeper.trader.connection.session import Connection
from keeper.trader.history.fills import HistoryReader
from keeper.trader.intents.steps import MonitorProgress

RESCAN_S = 300
"""Time between two scans of the events while the positions stay the same."""


class AccountLiquidations:
    """Records in a step's progress where it `began` on each chain, and the `liquidations` since."""

    def __init__(self, connection: Connection, progress: MonitorProgress) -> None:
        self._connection, self._history = connection, HistoryReader(AccountLogs(connection))
        self._began = progress.began
        self.liquidations = progress.liquidations
        self._confirmed: dict[int, tuple[dict[str, int], float]] = {}

    def check(self, state: MarginAccountState, *, is_last: bool = False) -> str:
        """Record new liquidations. Return why there may be others, or an empty text."""
        doubts = []
        for chain in self._connection.venues:
            sizes = _sizes(state, chain)
            known, due = self._confirmed.get(chain.id, ({}, -math.inf))
            try:
                if is_last or sizes != known or time.monotonic() >= due:
                    if self._scan(chain, sizes):
                        self._confirmed[chain.id] = sizes, time.monotonic() + RESCAN_S
                    else:
                        doubts.append(f"the events of chain {chain.id} are not all read")
            except FlowkeeperError as error:
                doubts.append(str(error))
        return f"a liquidation cannot be ruled out: {'; '.join(doubts)}" if doubts else ""

    def _scan(self, chain: ChainSpec, sizes: dict[str, int]) -> bool:
        """Return whether the events lead from the first sizes to these. Logs can lag the state."""
        first, initial = self._began[str(chain.id)]
        logs = self._history.logs.read(chain, first)
        for entry in self._history.entries(chain, logs, first):
            if entry.kind == "liquidation":
                self.liquidations[entry.transaction] = str(entry)
        logged = initial | {
            symbol_text(log.topics[2]): signed(log.data, 0)
            for log in logs.since(first)
            if log.topics[0] == POSITION_TOPIC
        }
        return logs.unread is None and sizes == {
            name: size for name, size in logged.items() if size
        }

    def begin(self, inputs: Statement) -> None:
        """Record the blocks and the positions of the first reading."""
        for chain in self._connection.venues:
            first = inputs.heads[chain.id].number + 1
            self._began.setdefault(str(chain.id), (first, _sizes(inputs.state, chain)))


def _sizes(state: MarginAccountState, chain: ChainSpec) -> dict[str, int]:
    return {held.market: held.size for held in state.positions if held.chain == chain.id}
