"""Compute a loan's default daily limit, and what is left of a limit. No I/O."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from keeper.common.formatting import round_up
from keeper.common.units import PPM, USD
from keeper.venues.loans.position import Position


def default_limit(loan: Position, spent: int = 0) -> int:
    """Return the limit that leaves a whole debt after today's use, rounded up to two digits.

    A repayment is no loss for the owner, so a lower limit could only let the loan be liquidated.
    A debt that is no dollar counts at the price that would liquidate the loan.
    """
    return round_up(max((spent + loan.debt_at(PPM)) // USD, 1)) * USD


@dataclass(frozen=True, slots=True)
class DailyBudget:
    """A limit for 24 hours and its use, in µUSD.

    Args:
        limit: the most that may be spent.
        spent: what counts against it. It can exceed a limit that was lowered.
        retries: by source id, the part of `spent` that a reverted rescue holds. A retry takes its
            place, because only one of the two can succeed.
    """

    limit: int
    spent: int = 0
    retries: Mapping[str, int] = field(default_factory=dict)

    @property
    def left(self) -> int:
        """The amount that may still be spent."""
        return max(self.limit - self.spent, 0)

    def after(self, amount: int) -> DailyBudget:
        """Return the budget after a further amount is spent."""
        return DailyBudget(self.limit, self.spent + amount, self.retries) if amount else self

    def retrying(self, *source_ids: str) -> DailyBudget:
        """Return the budget of a rescue that may retry the reverted ones of some sources."""
        if not self.retries:
            return self
        freed = sum(self.retries.get(source_id, 0) for source_id in source_ids)
        held = {key: amount for key, amount in self.retries.items() if key not in source_ids}
        return DailyBudget(self.limit, self.spent - freed, held)
