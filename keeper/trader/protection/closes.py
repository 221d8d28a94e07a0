"""Send the closing orders of a protection, and notice those that are not mined yet."""

from collections import Counter, defaultdict
from collections.abc import Sequence

from keeper.common.errors import FlowkeeperError
from keeper.common.units import ChainId
from keeper.trader.account.markets import Market
from keeper.trader.account.newest import pending_orders
from keeper.trader.account.statement import Statement
from keeper.trader.connection.errors import RefusedError, StillPendingError
from keeper.trader.connection.session import Connection
from keeper.trader.venue import perps

PENDING = "earlier orders are still pending"


def has_unmined_order(connection: Connection, inputs: Statement) -> bool:
    """Return whether an order that was sent earlier may still be mined, and reduce a position."""
    targets = {to for to, _ in connection.pending.calls()} if connection.pending else None
    return any(
        connection.has_unmined(chain)
        for chain in {position.chain for position in inputs.state.positions}
        if targets is None or connection.address(connection.chain(chain), "Perps") in targets
    )


def close_all(connection: Connection, orders: Sequence[tuple[Market, int]]) -> list[str]:
    """Close some sizes, and return one error for each order that was not filled."""
    turns, ahead = defaultdict[int, list[tuple[Market, int]]](list), Counter[ChainId]()
    for market, size in orders:
        turns[ahead[market.chain.id]].append((market, size))
        ahead[market.chain.id] += market.is_quoted  # such a venue takes one order at a time
    return [problem for turn in turns.values() for problem in _close_together(connection, turn)]


def _close_together(connection: Connection, orders: Sequence[tuple[Market, int]]) -> list[str]:
    """Place all orders before any wait, so that hedges shrink together.

    No wait outlasts a stalled order, because the protection's deposits must continue.
    """
    problems, trades = [], []
    for market, size in orders:
        try:
            if market.is_quoted and pending_orders(connection, market.chain):
                problems.append(PENDING)
            else:
                trades.append(perps.place_order(connection, market, size, close=True))
        except FlowkeeperError as error:
            problems.append(str(error))
    for trade in trades:
        try:
            perps.wait_for_fill(connection, trade, until_stalled=True)
        except (RefusedError, StillPendingError) as error:
            problems.append(str(error))
    return problems
