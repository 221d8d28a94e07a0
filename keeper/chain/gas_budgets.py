"""Gas budgets for work that cannot be simulated yet, under each gas schedule.

A budget prices a plan or a balance, and is never a transaction's gas limit. `Fees.amsterdam`
selects the figure. docs/reference/gas.md gives the source of each, and a test compares the two.
"""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class GasBudget:
    """The gas of one kind of work under Osaka and under Amsterdam."""

    osaka: int
    amsterdam: int

    def units(self, amsterdam: bool) -> int:
        """Return the budget under a chain's schedule."""
        return self.amsterdam if amsterdam else self.osaka


APPROVAL = GasBudget(56_000, 129_000)
TOKEN_TRANSFER = GasBudget(100_000, 190_000)
BRIDGE_SEND = GasBudget(350_000, 432_000)
"""An approval and a deposit or burn."""
BRIDGE_DELIVERY = GasBudget(300_000, 485_000)
REPAYMENT = GasBudget(300_000, 613_000)
"""A repayment of the guard with its approval."""
MARGIN_DEPOSIT = GasBudget(300_000, 432_000)
"""The approval and the burn of a deposit to Hyperliquid."""
TRANSACTION = GasBudget(500_000, 650_000)
"""The unit in which alerts and `keeper doctor` count what a balance pays for."""
DUTY = GasBudget(1_000_000, 1_442_000)
"""One liquidation or one network duty, in a recommended balance."""
