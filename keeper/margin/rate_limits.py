"""Track an asset's net outflow over a window, as an immutable value for the agreed state."""

from dataclasses import dataclass, replace

from keeper.margin.readings import OutflowReading
from keeper.settings.parameters import BreakerParameters


@dataclass(frozen=True, slots=True)
class NetOutflow:
    """One asset of one venue over a window. A window begins with the first flow after the last.

    Args:
        before: what was there when the window began, in the caller's unit.
        left: what is there now.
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
        """Return what the breaker judges."""
        ends = self.began + limits.outflow_window_s
        return OutflowReading(self.scope, self.before, self.left, ends)
