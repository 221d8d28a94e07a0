"""The custom filling policy of the `orders` scenario and of the routing tutorial.

It bids to fill cross-chain orders. The bid is a rebate to the user, out of the order's spread: the
amount that the user gives less the amount that the user asks for.
"""

from collections.abc import Sequence
from typing import Annotated, ClassVar

import msgspec

from policies.api import Act, Decision, Kind, Manifest, MarketView, Order, PlanStep, Skip

GAS_UNITS = 160_000


class RebatesConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The operator's settings."""

    keep_ppm: Annotated[
        int, msgspec.Meta(ge=0, le=1_000_000, description="Share of the input to keep as profit.")
    ] = 250


class Rebates:
    """Offers the user an order's spread, less gas and a small share."""

    manifest: ClassVar[Manifest] = Manifest(kind=Kind.FILLING, config=RebatesConfig)

    def __init__(self, config: RebatesConfig) -> None:
        self.config = config

    def decide(self, view: MarketView, state: bytes) -> tuple[Sequence[Decision], bytes]:
        """Return one decision for each order."""
        return [self._bid(view, order) for order in view.orders], state

    def _bid(self, view: MarketView, order: Order) -> Decision:
        # The user pays `order.given` on the origin and wants `order.asked` on the destination.
        price = next((row for row in view.prices if row.market == order.asked), None)
        gas = next((row for row in view.gas if row.chain == order.destination), None)
        if order.given != order.asked or price is None or gas is None:
            return Skip(order.order, "it is a swap, or a price is missing")
        if order.turn_ms > view.now_ms:
            return Skip(order.order, "keepers take turns to fill it, and ours has not begun")
        kept = order.given_amount * self.config.keep_ppm // 1_000_000
        spread = order.given_amount - order.asked_amount - kept
        # Prices are in 10**-8 USD, `coin_price` is the native token's, and `profit` is in µUSD.
        profit = spread * price.price // 10 ** (price.decimals + 2)
        profit -= GAS_UNITS * gas.price_wei * gas.coin_price // 10 ** (18 + 2)
        if profit < 0:
            return Skip(order.order, f"it would lose {-profit} µUSD")
        fill = PlanStep(
            id="fill",
            chain=order.destination,
            kind="fill",
            venue=order.settler,  # the contract through which the output is delivered
            numbers=(("amount", order.asked_amount),),
            blobs=(("order", order.order), ("asset", order.asked)),
        )
        rebate = min(profit, order.max_rebate)
        return Act(
            task=order.order,
            price=rebate,
            size=order.asked_amount,
            ttl_ms=order.deadline_ms - view.now_ms,
            why=f"offer a rebate of {rebate} µUSD",
            profit=profit,
            steps=(fill,),
        )
