"""Wait for an order's end, and say what it has done to the position's triggers."""

from collections.abc import Callable
from contextlib import suppress

from keeper.common.errors import FlowkeeperError
from keeper.trader.account.triggers import TriggerPrices, position_triggers
from keeper.trader.connection.errors import RefusedError
from keeper.trader.connection.session import Connection
from keeper.trader.venue import perps
from keeper.trader.venue.displaced_closes import wait_or_repeat


def follow_order(
    connection: Connection,
    trade: perps.Trade,
    send: Callable[[], perps.Trade],
    triggers: TriggerPrices,
    *,
    keeps_triggers: bool,
) -> tuple[perps.Trade, str]:
    """Return a filled order and any warning. The last arguments are those of `place_order`.

    Raises:
        RefusedError: the venue cancelled the order.
    """
    chain = connection.chain(trade.chain)
    try:
        trade = wait_or_repeat(connection, trade, send)
    except RefusedError as error:
        if triggers.sets_any:
            error.what += f"; a position that was already open now has {triggers}"
        raise
    # A wallet can take long to sign, so a trigger may have been filled since the last check.
    with suppress(FlowkeeperError):  # the order is filled in any case
        if keeps_triggers:
            size, stored = position_triggers(connection, chain, trade.market)
            if size and not stored:
                return trade, "NO STOP LOSS: the earlier position and its triggers had just ended"
    return trade, ""
