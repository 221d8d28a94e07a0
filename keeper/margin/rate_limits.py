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

    def flow(self, amount: int, now: int, limits: BreakerParameters) -> "NetOutflow":
        """Return the state after an inflow (positive) or outflow (negative)."""
        state = self
        if now >= self.began + limits.outflow_window_s:
            state = replace(self, began=now, before=self.left)
        return replace(state, left=state.left + amount)

    def reading(self, limits: BreakerParameters) -> OutflowReading:
        """Return the reading for the outflow breaker."""
        ends = self.began + limits.outflow_window_s
        return OutflowReading(self.scope, self.before, self.left, ends)
