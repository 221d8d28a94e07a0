"""Tell the operator of the orders that the policy skipped, and that then expired unfilled."""

from collections import deque
from collections.abc import Callable, Collection, Iterable

import structlog

from keeper.common.formatting import count
from keeper.common.timing.clock import CLOCK, Clock
from keeper.network.runners.skips import MAX_REASON
from policies import api
from policies.lib.skip_causes import TOO_LATE

log = structlog.get_logger(__name__)

SHOWN_S = 3_600.0
MAX_COUNTED = 1_000
"""Flood: anyone can open orders, whose input is locked meanwhile. The oldest are not counted."""


class ExpiredOrders:
    """The policy's last reason for each open order, and the recent expiries."""

    def __init__(self, clock: Clock = CLOCK) -> None:
        self._clock = clock
        self._reasons: dict[bytes, str] = {}
        self._expired = deque[tuple[float, str]](maxlen=MAX_COUNTED)

    def record(self, decisions: Iterable[api.Decision], orders: Collection[bytes]) -> None:
        """Take the decisions on some orders. A near deadline replaces no earlier reason."""
        for one in decisions:
            is_kept = one.task in self._reasons and TOO_LATE in one.why
            if isinstance(one, api.Skip) and one.task in orders and not is_kept:
                self._reasons[one.task] = one.why[:MAX_REASON]

    def update(self, waiting: Collection[bytes], has_expired: Callable[[bytes], bool]) -> None:
        """Forget the orders that no longer wait, and count those that have expired."""
        for order in [order for order in self._reasons if order not in waiting]:
            why = self._reasons.pop(order)
            if has_expired(order):
                log.info("order_expired", order=order.hex(), why=why)
                self._expired.append((self._clock.now(), why))

    def note(self) -> str:
        """Return a sentence on the last hour's expiries, or nothing."""
        recent = [why for at, why in self._expired if self._clock.now() - at < SHOWN_S]
        if not recent:
            return ""
        return (
            f"{count(len(recent), 'order')} expired unfilled within an hour; the filling policy"
            f" skipped the last because: {recent[-1]}"
        )
