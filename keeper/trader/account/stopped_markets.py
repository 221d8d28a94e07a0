"""Name a stopped market, and find the orders that it holds up at a venue of contract version 6.

If keepers have stopped its market or the sequencer was down, an order there gets no unchanged
price. It waits for its feed's next round. No other version has that rule.
"""

from contextlib import suppress

from keeper.common.errors import FlowkeeperError
from keeper.common.units import symbol
from keeper.margin.breaker import BreakerLevel, RestrictedAction
from keeper.settings.network import ChainSpec
from keeper.settings.waits import QUIET_FILL_S
from keeper.trader.account.newest import read_venue
from keeper.trader.account.triggers import MAX_READ_ORDERS
from keeper.trader.connection.session import Connection

HOLDS_UP = (
    "until then, you can neither open a position at that venue nor change any stop loss or take"
    " profit there"
)


def stalled_markets(connection: Connection, chain: ChainSpec, count: int) -> tuple[bytes, ...]:
    """Return the market of each of `count` pending orders that is late for that reason."""
    now_s = connection.clock(chain.id)
    stalled = []
    for ahead in range(min(count, MAX_READ_ORDERS)):
        market, delayed_until, needs_round = read_venue(
            connection, chain, "pending_order", connection.account, ahead
        )
        if needs_round and _is_past_fill(delayed_until, now_s):
            stalled.append(market)
    return tuple(stalled)


def is_unfilled_with_price(connection: Connection, chain: ChainSpec, ahead: int) -> bool:
    """Return whether the order with so many ahead of it is late for another reason."""
    _, delayed_until, needs_round = read_venue(
        connection, chain, "pending_order", connection.account, ahead
    )
    return not needs_round and _is_past_fill(delayed_until, connection.clock(chain.id))


def _is_past_fill(delayed_until: int, now_s: float) -> bool:
    return 0 < delayed_until < now_s - QUIET_FILL_S


def stop_warning(connection: Connection, chain: ChainSpec, market: str) -> str:
    """Return a warning if a new close would wait for its feed's next round, or an empty text."""
    if not connection.spec.contracts_on(chain.id).waits_in_stopped_markets:
        return ""
    return stopped_text(connection, chain, market)


def stopped_text(connection: Connection, chain: ChainSpec, market: str) -> str:
    """Say what a stop of a market means for its traders, or return no text if there is none."""
    if not (breaker := chain.contract("Breaker")):
        return ""
    with suppress(FlowkeeperError):  # a failed read must not prevent a close
        ((level, _, until),) = connection.read(
            chain.id, breaker, "Breaker", "grades", symbol(market), int(RestrictedAction.INCREASE)
        )
        if level < BreakerLevel.STOP or 0 < until < connection.clock(chain.id):
            return ""
        text = f"keepers have stopped {market} on chain {chain.id}, so"
        if not connection.spec.contracts_on(chain.id).waits_in_stopped_markets:
            return f"{text} no position can be opened or increased there. You can still close"
        return (
            f"{text} a close gets the price of the feed's next round, however long that takes;"
            f" {HOLDS_UP}"
        )
    return ""
