"""Account for the orders of an earlier run or epoch, which `PendingOrders` does not know.

stored by the executor ─▶ mined ─▶ filled ─▶ in a snapshot
└──────── hedging pauses ────────┘ └ counted from the positions at the head
"""

from collections.abc import Mapping

from keeper.common.units import ChainId
from keeper.contracts import selector
from keeper.network.runners.hedging.pending import PositionKey
from keeper.transactions.executor import Executor
from keeper.transactions.profiles import HEDGE_PROFILE
from keeper.transactions.request import Status


class EarlierRun:
    """The keeper's positions on one chain, as the orders before this run have left them."""

    def __init__(self, executor: Executor, chain: ChainId) -> None:
        self._executor = executor
        self._tasks = [
            request.key
            for request in executor.open_requests(chain, HEDGE_PROFILE.role)
            if request.data.startswith(selector("Perps", "order"))
        ]
        self._sizes: Mapping[PositionKey, int] = {}
        self._block: int | None = None

    @property
    def is_read(self) -> bool:
        """Whether the positions are known."""
        return self._block is not None

    async def has_order_after(self, block: int) -> bool:
        """Return whether a stored order is mined after a block, or may still be."""
        for key in self._tasks:
            if (task := await self._executor.find_task(key)) is None:
                continue
            is_unmined = task.open and task.outcome.status is Status.RECORDED
            if is_unmined or task.outcome.block > block:
                return True
        return False

    def record(self, block: int, sizes: Mapping[PositionKey, int]) -> None:
        """Keep the positions of a block at which no order is pending."""
        self._block = block
        self._sizes = sizes
        self._tasks.clear()

    def change_since(self, cut: int, position: PositionKey, size_at_cut: int) -> int:
        """Return the signed change of a position that a snapshot does not include yet."""
        if self._block is None or self._block <= cut:
            return 0
        return self._sizes.get(position, size_at_cut) - size_at_cut
