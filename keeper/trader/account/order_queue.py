"""Explain why an account's orders are pending at a venue, and fill those that keepers skip.

An order is stalled if it would have its price by now, but must wait for its feed's next round.
"""

import time
from contextlib import suppress
from dataclasses import dataclass

from keeper.common.errors import FlowkeeperError
from keeper.common.units import ChainId, symbol, symbol_text
from keeper.margin.breaker import BreakerLevel, RestrictedAction
from keeper.settings.network import ChainSpec
from keeper.settings.waits import QUIET_FILL_S
from keeper.trader.account.newest import pending_orders, read_venue
from keeper.trader.account.triggers import MAX_READ_ORDERS
from keeper.trader.connection.call_data import call_data
from keeper.trader.connection.errors import OutcomeUnknownError, RefusedError
from keeper.trader.connection.session import Connection, ContractCall
from keeper.trader.connection.waits import fill_s

SELF_FILL_S = 90.0
"""After this time the client fills its own order, because keepers may be absent."""
_HOLDS_UP = (
    "until then, you can neither open a position at that venue nor change any stop loss or take"
    " profit there"
)
_CANCELLING = "the venue cancels the order, so the position is unchanged; remove the order"


@dataclass(frozen=True, slots=True)
class OrderQueue:
    """The number of an account's pending orders at a venue, and each stalled order's market."""

    chain: ChainId
    count: int
    stalled: tuple[bytes, ...] = ()

    @property
    def cause(self) -> str:
        """Why orders are stalled, or an empty text."""
        markets = ", ".join(map(symbol_text, dict.fromkeys(self.stalled)))
        return markets and (
            f"an order in {markets} on chain {self.chain} waits for its feed's next round, because"
            f" keepers stopped the market or the sequencer was down; {_HOLDS_UP}"
        )

    @property
    def is_moving(self) -> bool:
        """Whether there is an order that is not stalled."""
        return self.count > len(self.stalled)


def read_queue(connection: Connection, chain: ChainSpec) -> OrderQueue:
    """Read the account's queue. Before contract version 6, a venue names no stalled order."""
    count = pending_orders(connection, chain)
    if not (count and connection.spec.contracts_on(chain.id).waits_in_stopped_markets):
        return OrderQueue(chain=chain.id, count=count)
    now_s = connection.clock(chain.id)
    stalled = []
    for ahead in range(min(count, MAX_READ_ORDERS)):
        market, delayed_until, needs_round = read_venue(
            connection, chain, "pending_order", connection.account, ahead
        )
        if needs_round and _is_past_fill(delayed_until, now_s):
            stalled.append(market)
    return OrderQueue(chain=chain.id, count=count, stalled=tuple(stalled))


def is_overdue(connection: Connection, chain: ChainSpec, ahead: int) -> bool:
    """Return whether keepers should have filled the order with so many ahead of it by now."""
    _, delayed_until, needs_round = read_venue(
        connection, chain, "pending_order", connection.account, ahead
    )
    return not needs_round and _is_past_fill(delayed_until, connection.clock(chain.id))


def _is_past_fill(delayed_until: int, now_s: float) -> bool:
    return 0 < delayed_until < now_s - QUIET_FILL_S


def stop_warning(connection: Connection, chain: ChainSpec, market: str) -> str:
    """Return a warning if a new close would wait for its feed's next round, or an empty text."""
    breaker = chain.contract("Breaker")
    if not (breaker and connection.spec.contracts_on(chain.id).waits_in_stopped_markets):
        return ""
    with suppress(FlowkeeperError):  # a failed read must not prevent a close
        ((level, _, until),) = connection.read(
            chain.id, breaker, "Breaker", "grades", symbol(market), int(RestrictedAction.INCREASE)
        )
        if level >= BreakerLevel.STOP and not 0 < until < connection.clock(chain.id):
            return (
                f"keepers have stopped {market} on chain {chain.id}, so a close gets the price of"
                f" the feed's next round, however long that takes; {_HOLDS_UP}"
            )
    return ""


def fill_oldest(
    connection: Connection, chain: ChainSpec, description: str = "fill the oldest pending order"
) -> str:
    """Fill the account's oldest order, keep the fill fee, and return the transaction's hash."""
    data = call_data("Perps", "fill", connection.account, connection.account)
    call = ContractCall(connection.address(chain, "Perps"), data)
    return connection.send(chain.id, [call], description).transaction


def _fill_unless_busy(connection: Connection, chain: ChainSpec, *description: str) -> None:
    """Fill the oldest order during a wait, which another command's equal call must not end."""
    with suppress(OutcomeUnknownError):
        fill_oldest(connection, chain, *description)


def _skipped_fee(connection: Connection, chain: ChainSpec) -> int | None:
    """Return the oldest order's fill fee if its price is known and keepers would skip it."""
    try:
        (fee,) = read_venue(connection, chain, "fill", connection.account, connection.account)
    except RefusedError:  # there is none, or it has no price yet
        return None
    return int(fee) if fee < read_venue(connection, chain, "fill_fee")[0] else None


def fill_if_unpaid(connection: Connection, chain: ChainSpec) -> None:
    """Fill the oldest order if keepers would skip it, such as that of a trigger that has ended."""
    with suppress(RefusedError):
        if _skipped_fee(connection, chain) is not None:
            _fill_unless_busy(connection, chain)


class OwnFills:
    """Tries to fill the oldest order every `SELF_FILL_S` of a wait, and reports why it cannot."""

    def __init__(self, connection: Connection, chain: ChainSpec) -> None:
        self._connection = connection
        self._chain = chain
        self._due_at = time.monotonic() + SELF_FILL_S
        self._has_tried_skipped = False
        self.stall = ""
        """Why the last attempt's order waits for a new round, or an empty text."""

    def fill_if_skipped(self) -> bool:
        """Fill the only pending order if keepers skip it, and return whether that was tried.

        A close that the venue will cancel pays no fee. It is tried once, so that a wallet's user
        who declines is not asked at every poll.
        """
        connection, chain = self._connection, self._chain
        fee = None if self._has_tried_skipped else _skipped_fee(connection, chain)
        if fee is None or pending_orders(connection, chain) != 1:  # keepers fill a longer queue
            return False
        self._has_tried_skipped = True
        try:
            _fill_unless_busy(connection, chain, "fill the order" if fee else _CANCELLING)
        except RefusedError as error:
            connection.progress(f"the client could not fill the order: {error.what}")
        return True

    def try_if_due(self) -> str:
        """Return the cause if an attempt has found a stalled order, or else an empty text."""
        if time.monotonic() < self._due_at:
            return ""
        self._due_at = time.monotonic() + SELF_FILL_S
        try:
            if pending_orders(self._connection, self._chain):
                _fill_unless_busy(self._connection, self._chain)
        except RefusedError as error:
            self.stall = read_queue(self._connection, self._chain).cause
            self._connection.progress(self.stall or f"the order cannot be filled yet: {error.what}")
        else:
            self.stall = ""
        return self.stall


def wait_for_orders(connection: Connection, chain: ChainSpec) -> None:
    """Wait until the account has no pending order, before which a venue changes no credit."""
    own_fills = OwnFills(connection, chain)

    def is_empty() -> bool | None:
        if not pending_orders(connection, chain):
            return True
        fill_if_unpaid(connection, chain)
        own_fills.try_if_due()
        return None

    connection.wait(
        "earlier orders to be filled",
        is_empty,
        "once they have a price, run `keeper trade account fill`",
        expected_s=fill_s(connection, chain),
        cause=lambda: own_fills.stall,
    )
