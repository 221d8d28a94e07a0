"""Choose the waiting orders for which moving funds pays."""

from collections import Counter
from collections.abc import Mapping, Sequence

from policies.interface.view import BridgeQuote, MarketView, Order, Price
from policies.lib import sizing
from policies.lib.inventory_levels import Stock

Key = tuple[int, bytes]
"""(chain, asset) of a balance."""


def funds_for_orders(
    view: MarketView, stocks: Mapping[Key, Stock], lanes: Sequence[BridgeQuote], max_value: int
) -> Counter[Key]:
    """Return what each balance needs for the orders that its keeper can serve, best fee first.

    An order counts if the keeper's funds cover it, and any missing part can arrive in time for less
    than the order's fee. That fee is not certain, because the owner or a rival can fill the order.
    """
    prices = {row.market: row for row in view.prices if row.price > 0}
    free = Counter[bytes]()
    for (_, asset), stock in stocks.items():
        free[asset] += max(stock.position, 0)
    needs = Counter[Key]()
    priced = [order for order in view.orders if {order.asked, order.given} <= prices.keys()]
    for order in sorted(priced, key=lambda order: (-_fee(order, prices), order.order)):
        key = (order.destination, order.asked)
        amount = order.asked_amount
        price = prices[order.asked]
        fee = _fee(order, prices)
        if key not in stocks or amount > free[order.asked] or fee <= 0:
            continue
        if sizing.value_ceil(amount, price.price, price.decimals) > max_value:
            continue
        missing = min(amount, needs[key] + amount - stocks[key].position)
        costs = (
            lane.expected_cost(missing)
            for lane in lanes
            if (lane.destination, lane.asset) == key
            and view.now_ms + lane.wait_ms + lane.p95_ms < order.deadline_ms
        )
        if missing <= 0 or any(
            sizing.value_ceil(cost, price.price, price.decimals) < fee for cost in costs
        ):
            needs[key] += amount
            free[order.asked] -= amount
    return needs


def _fee(order: Order, prices: Mapping[bytes, Price]) -> int:
    """Return the µUSD that an order pays beyond the value of its delivery."""
    given, asked = prices[order.given], prices[order.asked]
    income = sizing.value_floor(order.given_amount, given.price, given.decimals)
    return income - sizing.value_ceil(order.asked_amount, asked.price, asked.decimals)
