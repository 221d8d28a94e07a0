"""Keep a pool's shares from being priced while orders that have their price are unfilled.

From contract version 7 on, such an order trades at that price whenever it is filled. The pool's
value omits it, so a lender could leave before a trader's gain is booked, or join before its loss.
Anyone can end the wait by filling the orders, and members do.
"""

from keeper.common.units import PPM
from keeper.contracts.records import perps
from keeper.contracts.records.positions import pool_account
from keeper.settings.network import ChainSpec
from keeper.snapshot.decisions import Context
from keeper.snapshot.feed_prices import median_round

ORDERS_DIVISOR, MIN_ORDERS_UUSD = 250, 1_000 * PPM
"""Orders up to this fraction of the pool's credit, or up to this value, make nobody wait. After a
move of 5 %, that fraction changes the pool's value by 0.02 %."""


def awaits_fills(context: Context, spec: ChainSpec) -> bool:
    """Return whether a pool's lenders wait because of its venue's orders at the cut."""
    table = context.tables.get(spec.id)
    if table is None or not context.network.contracts_on(spec.id).quotes_orders:
        return False
    cut_time, orders = context.cut[spec.id].timestamp, perps.due_orders(spec, table)
    expired = {account: due for account, due in orders.items() if due.terms.expiry < cut_time}
    if not expired:
        return False
    listed = context.parameters.margin.market_of
    rounds = {
        feed.market: median_round(context.network, context.observed, (spec.id, feed.market))
        for feed in spec.feeds
        if feed.market in listed
    }
    total_uusd = 0
    for account, due in expired.items():
        known = perps.ordered_market(spec, table, account, due.number)
        # Without a later round an order has no price, so a stopped feed makes nobody wait here.
        values = (
            abs(due.terms.size) * price_e8 // 10 ** (listed[market].decimals + 2)
            for market, (price_e8, published_at) in rounds.items()
            if known in (None, market) and published_at > due.terms.expiry
        )
        total_uusd += max(values, default=0)
    credit = perps.credit_limit(spec, table, pool_account(context.network, spec.id))
    return total_uusd > max(credit.limit // ORDERS_DIVISOR, MIN_ORDERS_UUSD)
