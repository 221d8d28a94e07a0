"""Estimate the gas of an award's execution from this keeper's receipts on each chain."""

from keeper.chain.measured_gas import MeasuredGas
from keeper.chain.port import Receipt
from keeper.common.units import ChainId

ASSUMED_GAS = 400_000
"""The estimate for a chain on which this keeper has not executed an award yet."""


class ExecutionGas(MeasuredGas):
    """The gas of the latest successful executions on each chain."""

    def __init__(self) -> None:
        super().__init__(ASSUMED_GAS)

    def note(self, chain: ChainId, receipt: Receipt) -> None:
        """Record an execution. A reverted one is ignored, because it stopped early."""
        if receipt.succeeded:
            self.record(chain, receipt.gas_used)
