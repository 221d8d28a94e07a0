"""Send a close again that a venue of contract version 6 has cancelled for another market's order.

There, a close in a stopped market waits for its feed's next round. It would hold up the account's
later orders, so the venue cancels it once one of them is due.
"""

from collections.abc import Callable

from keeper.common.units import symbol
from keeper.contracts.records.events import signed, unsigned
from keeper.contracts.records.perps import ORDERED_TOPIC
from keeper.trader.account.newest import read_venue
from keeper.trader.connection.errors import RefusedError
from keeper.trader.connection.session import Connection
from keeper.trader.history.triggers import NO_PRICE
from keeper.trader.venue import perps

MAX_REPEATS = 3
"""Closes in two stopped markets would otherwise cancel each other for as long as they wait."""


def wait_or_repeat(
    connection: Connection, trade: perps.Trade, send: Callable[[], perps.Trade]
) -> perps.Trade:
    """Wait for an order's fill like `perps.wait_for_fill`. `send` places the order again."""
    for _ in range(MAX_REPEATS):
        try:
            return perps.wait_for_fill(connection, trade)
        except RefusedError as error:
            if error.reason != NO_PRICE or not _was_displaced(connection, trade):
                raise
        cause = f"an order in another market has cancelled the waiting close of {trade.market}"
        connection.progress(f"warning: {cause}; sending it again")
        try:
            trade = send()
        except RefusedError as error:
            error.what = f"{cause}, and it could not be sent again: {error.what}"
            raise
    return perps.wait_for_fill(connection, trade)


def _was_displaced(connection: Connection, trade: perps.Trade) -> bool:
    """Return whether a close was followed only by other markets' orders, and still fits.

    After a later order in its own market, the position may be another one.
    """
    chain = connection.chain(trade.chain)
    if not connection.spec.contracts_on(chain.id).waits_in_stopped_markets:
        return False
    market = symbol(trade.market)
    topics = ORDERED_TOPIC, connection.account
    logs = connection.watch(chain.id, connection.address(chain, "Perps"), topics, trade.block)()
    # The words of an `Ordered` event are: number, market, size, whether it closes, price limit.
    orders = {unsigned(log.data, 0): log.data for log in logs}
    later = [data[32:64] for number, data in orders.items() if number > trade.number]
    own = orders.get(trade.number)
    if own is None or not unsigned(own, 3) or not later or market in later:
        return False
    ((held, _, _),) = read_venue(connection, chain, "position", connection.account, market)
    return bool(abs(held) >= abs(signed(own, 2)))
