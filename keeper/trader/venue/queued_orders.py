"""Decide whether an opening may join the queue of a venue before contract version 7.

Such a venue accepts an opening without counting the orders ahead of it. If the credit is used up by
its turn, it cancels the opening and keeps the fee. The client therefore counts them.
"""

from keeper.trader.account.markets import Market
from keeper.trader.account.order_queue import read_queue
from keeper.trader.account.pending import read_position
from keeper.trader.connection.session import Connection
from keeper.trader.venue.order_credit import is_tight


def must_wait(connection: Connection, market: Market, size: int) -> bool:
    """Return whether pending orders may leave an opening too little credit."""
    queue = read_queue(connection, market.chain)
    if not queue.count or queue.stalled:  # the venue refuses an opening behind a stalled order
        return False
    orders = [one for one in read_position(connection, market).orders if not one.is_unsent]
    if not orders or any(order.closes or order.placed_by != "owner" for order in orders):
        return True
    return is_tight(connection, market, size, pending=orders)
