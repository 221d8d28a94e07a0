"""Track an asset's net outflow per time window, for the breaker's rate limit on withdrawals."""

from dataclasses import dataclass, replace

from keeper.margin.readings import OutflowReading
from keeper.settings.parameters import BreakerParameters


@dataclass(frozen=True, slots=True)
class NetOutflow:
    """One asset of one venue over a window. The first flow after a window ends starts the next.

    Args:
        scope: the id of the token, under which the breaker would trip.
        began: the start of the window, in unix seconds.
        before: the balance at the start of the window, in the caller's unit.
        left: the current balance.
    """

    scope: bytes
    began: int
    before: int
    left: int

    def flow(self, amount: int, now: int, limits: BreakerParameters) -> NetOutflow:
        """Return the state after an inflow (positive) or outflow (negative)."""
        state = self
        if now >= self.began + limits.outflow_window_s:
            state = replace(self, began=now, before=self.left)
        return replace(state, left=state.left + amount)

    def excusing(self, amount: int) -> NetOutflow:
        """Return the state in which the last outflow of this amount lowers no share that is left.

        It first takes back the window's net inflow, so moving funds in and out makes no room. The
        opening balance is rounded down, so that the rounding trips nothing.
        """
        if not amount:
            return self
        scaled = self.before * self.left // (self.left + amount)
        return replace(self, before=min(self.before, max(self.left, scaled)))

    def reading(self, limits: BreakerParameters) -> OutflowReading:
        """Return the reading for the outflow breaker."""
        ends = self.began + limits.outflow_window_s
        return OutflowReading(self.scope, self.before, self.left, ends)
