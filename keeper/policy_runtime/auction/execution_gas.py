"""Estimate the gas of an award's execution from this keeper's receipts on each chain."""

from collections import deque

from keeper.chain.port import Receipt
from keeper.common.units import ChainId

ASSUMED_GAS = 400_000
"""The estimate for a chain on which this keeper has not executed an award yet."""
RECENT = 8
"""Receipts kept per chain: enough to include dearer accounts, and few enough to drop an outlier."""


class ExecutionGas:
    """The gas of the latest successful executions on each chain."""

    def __init__(self) -> None:
        self._used: dict[ChainId, deque[int]] = {}

    def note(self, chain: ChainId, receipt: Receipt) -> None:
        """Record an execution. A reverted one is ignored, because it stopped early."""
        if receipt.succeeded:
            self._used.setdefault(chain, deque(maxlen=RECENT)).append(receipt.gas_used)

    def units(self, chain: ChainId) -> int:
        """Return the highest recent figure, so that one receipt shows a rise in gas costs."""
        return max(self._used.get(chain, ()), default=ASSUMED_GAS)
