"""Track the hedging orders that no snapshot includes yet, with fill latencies and cooldowns.

An order counts as executed from the moment it is sent, so that the policy does not repeat it.
`runner.py` records the orders, and `reader.py` shows them to the policy.
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import NamedTuple

import trio

from keeper.common.schedule import Schedule
from keeper.common.units import ChainId
from keeper.network.runners.stored_orders import StoredOrder

ASSUMED_LATENCY_MS = 45_000
"""The assumed time from an order to its fill until one is measured. A feed can take this long."""
LATENCY_LIFE_S = 600.0
"""An older measurement is ignored, because a slow fill may prevent those that would correct it."""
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
    is_filled: bool = False

    @property
    def age_ms(self) -> int:
        """The time since it was sent."""
        return int((trio.current_time() - self.sent_at) * 1000)


class PendingOrders:
    """The orders that are unfilled, or were filled after the cut of the newest snapshot."""

    def __init__(self, chains: Iterable[ChainId]) -> None:
        self._orders: list[PendingOrder] = []
        self.unknown_on: set[ChainId] = set()
        """The chains with a stored order whose outcome is not known."""
        self._latency_ms = dict.fromkeys(chains, ASSUMED_LATENCY_MS)
        self._fills = defaultdict[ChainId, Schedule](Schedule)
        self._rejections = defaultdict[PositionKey, Schedule](Schedule)

    def add(self, position: PositionKey, size: int) -> PendingOrder:
        """Record an order that is about to be sent."""
        order = PendingOrder(position, size, trio.current_time())
        self._orders.append(order)
        return order

    def mark_filled(self, order: PendingOrder) -> None:
        """Record a fill, and average its latency into the estimate for its chain."""
        order.is_filled, chain = True, order.position.chain
        self._latency_ms[chain] = (self._usual_ms(chain) + order.age_ms) // 2
        self._fills[chain].start()

    def _usual_ms(self, chain: ChainId) -> int:
        measured_ms = self._latency_ms[chain]
        has_expired = self._fills[chain].is_due(LATENCY_LIFE_S)
        return min(measured_ms, ASSUMED_LATENCY_MS) if has_expired else measured_ms

    def drop(self, order: PendingOrder) -> None:
        """Forget an order that was not placed."""
        self._orders = [other for other in self._orders if other is not order]

    def mark_rejected(self, order: PendingOrder) -> None:
        """Forget an order that failed or was cancelled, and start its position's cooldown."""
        self._rejections[order.position].start()
        self.drop(order)

    def begin_round(self, stored: Sequence[StoredOrder]) -> None:
        """Replace the filled orders with the stored ones that the round's snapshot lacks."""
        self._orders = [order for order in self._orders if not order.is_filled]
        for one in stored:
            if one.traded is not None:
                position = PositionKey(one.account, one.chain, one.market)
                self._orders.append(PendingOrder(position, one.traded, 0, is_filled=True))
        self.unknown_on = {one.chain for one in stored if one.traded is None}

    def in_cooldown(self, position: PositionKey) -> bool:
        """Return whether an order for a position was rejected within `COOLDOWN_S`."""
        return position in self._rejections and not self._rejections[position].is_due(COOLDOWN_S)

    def any_on(self, chain: ChainId) -> bool:
        """Return whether a chain has a pending order, filled or not."""
        return any(order.position.chain == chain for order in self._orders)

    def has_unfilled(self, account: bytes, chain: ChainId) -> bool:
        """Return whether an account has an unfilled order on a chain."""
        return any(
            (order.position.account, order.position.chain) == (account, chain)
            for order in self._orders
            if not order.is_filled
        )

    def net_size(self, position: PositionKey) -> int:
        """Return the signed change that the pending orders make to a position."""
        return sum(order.size for order in self._orders if order.position == position)

    def latency_ms(self, position: PositionKey) -> int:
        """Return the chain's usual time to a fill, or an unfilled order's age if that is longer."""
        ages_ms = [
            order.age_ms
            for order in self._orders
            if order.position == position and not order.is_filled
        ]
        return max([self._usual_ms(position.chain), *ages_ms])
