"""Track the hedging orders that no snapshot includes yet, with fill latencies and cooldowns.

An order counts as executed from the moment it is sent, so that the policy does not repeat it.
`runner.py` records the orders, and `reader.py` shows them to the policy.
"""

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass
from typing import NamedTuple

import trio

from keeper.common.schedule import Schedule
from keeper.common.units import ChainId
from keeper.network.runners.earlier_orders import EarlierOrder
from keeper.snapshot.derive import Snapshot

ASSUMED_LATENCY_MS = 45_000
"""The assumed time from an order to its fill until one is measured: feeds update within 40 s."""
COOLDOWN_S = 30.0
"""The cooldown after a venue rejects an order."""


class PositionKey(NamedTuple):
    """One margin account's position in one market on one chain."""

    account: bytes
    chain: ChainId
    market: bytes


@dataclass(slots=True)
class PendingOrder:
    """An order's signed change to its position, and the trio time at which it was sent."""

    position: PositionKey
    size: int
    sent_at: float
    fill_block: int = 0
    """A block that includes its fill; 0 while it is unfilled."""

    @property
    def age_ms(self) -> int:
        """The time since it was sent."""
        return int((trio.current_time() - self.sent_at) * 1000)


class PendingOrders:
    """The orders that are unfilled, or were filled after the cut of the newest snapshot."""

    def __init__(self, chains: Iterable[ChainId]) -> None:
        self._orders: list[PendingOrder] = []
        self._earlier_fills: list[PendingOrder] = []
        self.unknown_on: set[ChainId] = set()
        """The chains with an order of an earlier run whose outcome is not known."""
        self._latency_ms = dict.fromkeys(chains, ASSUMED_LATENCY_MS)
        self._rejections = defaultdict[PositionKey, Schedule](Schedule)

    def add(self, position: PositionKey, size: int) -> PendingOrder:
        """Record an order that is about to be sent."""
        order = PendingOrder(position, size, trio.current_time())
        self._orders.append(order)
        return order

    def mark_filled(self, order: PendingOrder, block: int) -> None:
        """Record a fill, and average its latency into the estimate for its chain."""
        order.fill_block, chain = block, order.position.chain
        self._latency_ms[chain] = (self._latency_ms[chain] + order.age_ms) // 2

    def drop(self, order: PendingOrder) -> None:
        """Forget an order that was not placed."""
        self._orders = [other for other in self._orders if other is not order]

    def mark_rejected(self, order: PendingOrder) -> None:
        """Forget an order that failed or was cancelled, and start its position's cooldown."""
        self._rejections[order.position].start()
        self.drop(order)

    def begin_round(self, snapshot: Snapshot, earlier: Iterable[EarlierOrder]) -> None:
        """Keep only the orders that the round's snapshot lacks. A newer one must drop none."""

        def is_included(order: PendingOrder) -> bool:
            cut = snapshot.cut.get(order.position.chain)
            return cut is not None and 0 < order.fill_block <= cut.number

        self._orders = [order for order in self._orders if not is_included(order)]
        self._earlier_fills, self.unknown_on = [], set()
        for one in earlier:
            if one.outcome is None or one.outcome.traded is None:
                self.unknown_on.add(one.chain)
            else:
                position = PositionKey(one.account, one.chain, one.market)
                fill = PendingOrder(position, one.outcome.traded, 0, one.outcome.block)
                self._earlier_fills.append(fill)

    def in_cooldown(self, position: PositionKey) -> bool:
        """Return whether an order for a position was rejected within `COOLDOWN_S`."""
        return position in self._rejections and not self._rejections[position].is_due(COOLDOWN_S)

    def any_on(self, chain: ChainId) -> bool:
        """Return whether a chain has a pending order, filled or not."""
        return any(order.position.chain == chain for order in self._earlier_fills + self._orders)

    def has_unfilled(self, account: bytes, chain: ChainId) -> bool:
        """Return whether an account has an unfilled order on a chain."""
        return any(
            (order.position.account, order.position.chain) == (account, chain)
            for order in self._orders
            if not order.fill_block
        )

    def net_size(self, position: PositionKey) -> int:
        """Return the signed change that the pending orders make to a position."""
        orders = self._earlier_fills + self._orders
        return sum(order.size for order in orders if order.position == position)

    def latency_ms(self, position: PositionKey) -> int:
        """Return the chain's usual time to a fill, or an unfilled order's age if that is longer."""
        ages_ms = [
            order.age_ms
            for order in self._orders
            if order.position == position and not order.fill_block
        ]
        return max([self._latency_ms[position.chain], *ages_ms])
