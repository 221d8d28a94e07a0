"""Report the orders that this keeper has failed to deliver, until anyone fills them.

The filler gives an order up within seconds, which `FailedAttempts` does not count as lasting.
"""

from collections.abc import Awaitable, Callable, Container, Iterator
from contextlib import suppress

from keeper.common.errors import RemoteFault
from keeper.common.pending_work import SEND_S, PendingWork
from keeper.common.schedule import Schedule
from keeper.snapshot.settlement.deliverable import Deliverable

CHECK_S = 30.0
"""The interval for looking for rivals' fills. An order stays open until such a fill is final."""
MAX_ORDERS = 16
"""The failed orders that are listed. Each costs one call in each check.

Flood: outsiders can make deliveries fail. Further orders are not listed, while the alert stands for
the earlier ones.
"""


class UndeliveredOrders:
    """The failed orders with their causes. `is_filled` reads an order's state at the head."""

    def __init__(self, is_filled: Callable[[Deliverable], Awaitable[bool]]) -> None:
        self._is_filled = is_filled
        self._orders: dict[bytes, tuple[Deliverable, str]] = {}
        self._checks = Schedule()

    def finish(self, deliverable: Deliverable, failure: str) -> None:
        """Record the end of a delivery, and why it failed if it did."""
        self._orders.pop(deliverable.open.id, None)
        if failure and len(self._orders) < MAX_ORDERS:
            self._orders[deliverable.open.id] = deliverable, failure

    async def update(self, open_orders: Container[bytes]) -> None:
        """Forget the orders that are no longer open, and those that a rival has filled."""
        self._orders = {order: row for order, row in self._orders.items() if order in open_orders}
        if not self._checks.start_if_due(CHECK_S):
            return
        for order, (deliverable, _) in list(self._orders.items()):
            with suppress(RemoteFault):  # the order stays listed
                if await self._is_filled(deliverable):
                    self._orders.pop(order, None)

    def pending(self) -> Iterator[PendingWork]:
        """Yield each order with the cause of its last failure."""
        for order, (deliverable, cause) in self._orders.items():
            chain = deliverable.open.destination
            yield PendingWork("undelivered order", chain, order, SEND_S, cause, about=order)
