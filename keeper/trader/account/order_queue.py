"""Explain why an account's orders are pending at a venue, and fill those that keepers leave.

An order is stalled if it would have its price by now, but must wait for its feed's next round.
"""

import math
import time
from contextlib import suppress
from dataclasses import dataclass

from keeper.common.errors import UnreachableError
from keeper.common.units import ChainId, symbol_text
from keeper.contracts import encode_call
from keeper.settings.network import ChainSpec
from keeper.trader.account.expected_fill import expected_wait_s
from keeper.trader.account.keepers.quotes import OwnQuote, own_quote
from keeper.trader.account.newest import pending_orders, read_venue
from keeper.trader.account.stopped_markets import HOLDS_UP, is_unfilled_with_price, stalled_markets
from keeper.trader.connection.errors import NOT_PRICED, OutcomeUnknownError, RefusedError
from keeper.trader.connection.session import Connection, ContractCall

SELF_FILL_S = 90.0
"""After this time the client fills its own order at the feed, because keepers may be absent."""
RETRY_S = 15.0
"""The time between its attempts while the order has no price."""
ASK_S = 4.0
"""The time between two requests for the order's quote."""
MEMBERS_TURNS_S = 8.0
"""The client leaves a quote to the members for this long, so that it rarely pays for the gas."""
_OLDEST = "fill the oldest pending order"
_CANCELLING = "the venue cancels the order, so the position is unchanged; remove the order"


@dataclass(frozen=True, slots=True)
class OrderQueue:
    """The number of an account's pending orders at a venue, and each stalled order's market.

    With `is_quoted`, the orders are priced in turn, so all of them wait for a stalled one.
    """

    chain: ChainId
    count: int
    stalled: tuple[bytes, ...] = ()
    is_quoted: bool = False

    @property
    def cause(self) -> str:
        """Why orders are stalled, or an empty text."""
        markets = ", ".join(map(symbol_text, dict.fromkeys(self.stalled)))
        reason = f"keepers stopped the market or the sequencer was down; {HOLDS_UP}"
        if self.is_quoted:
            reason = (
                "it was not filled at a quote in time; until then, you can neither place another"
                " order at that venue nor change any stop loss or take profit there"
            )
        return markets and (
            f"an order in {markets} on chain {self.chain} waits for its feed's next round, because"
            f" {reason}"
        )

    @property
    def is_moving(self) -> bool:
        """Whether there is an order that is not stalled."""
        return self.count > len(self.stalled)

    def holds_up(self, market: bytes) -> bool:
        """Return whether a stalled order prevents a close in a market."""
        return market in self.stalled or bool(self.is_quoted and self.stalled)


def read_queue(connection: Connection, chain: ChainSpec) -> OrderQueue:
    """Read the account's queue. Before contract version 6, a venue names no stalled order."""
    count, contracts = pending_orders(connection, chain), connection.spec.contracts_on(chain.id)
    stalled: tuple[bytes, ...] = ()
    if count and contracts.waits_in_stopped_markets:
        stalled = stalled_markets(connection, chain, count)
    elif count and contracts.quotes_orders:
        market = _market_past_quote(connection, chain)
        if market and _fill_fee(connection, chain) is None:
            stalled = (market,) * count
    return OrderQueue(chain.id, count, stalled, contracts.quotes_orders)


def is_overdue(connection: Connection, chain: ChainSpec, ahead: int) -> bool:
    """Return whether keepers should have filled the order with so many ahead of it by now."""
    if connection.spec.contracts_on(chain.id).quotes_orders:
        return bool(_market_past_quote(connection, chain))
    return is_unfilled_with_price(connection, chain, ahead)


def _market_past_quote(connection: Connection, chain: ChainSpec) -> bytes:
    """Return the market of the oldest order if the time for its quote is over, or no bytes."""
    market, quoted_until, _ = read_venue(connection, chain, "pending_order", connection.account, 0)
    return bytes(market) if 0 < quoted_until < connection.clock(chain.id) else b""


def fill_oldest(connection: Connection, chain: ChainSpec, description: str = _OLDEST) -> str:
    """Fill the account's oldest order, keep the fill fee, and return the transaction's hash.

    The price is its quote if a keeper has one, and otherwise the feed's.
    """
    if quote := own_quote(connection, chain):
        return _send_quote(connection, chain, quote)
    data = encode_call("Perps", "fill", connection.account, connection.account)
    call = ContractCall(connection.address(chain, "Perps"), data)
    return connection.send(chain.id, [call], description).transaction


def _send_quote(connection: Connection, chain: ChainSpec, quote: OwnQuote) -> str:
    if quote.store_votes:
        with suppress(RefusedError):  # somebody has just stored them; if not, the fill fails
            connection.send(chain.id, [quote.store_votes], "store the members' votes for the quote")
    return connection.send(chain.id, [quote.fill], "fill the order at its quote").transaction


def _fill_unless_busy(connection: Connection, chain: ChainSpec, *description: str) -> None:
    """Fill the oldest order during a wait, which another command's equal call must not end."""
    with suppress(OutcomeUnknownError):
        fill_oldest(connection, chain, *description)


def _fill_fee(connection: Connection, chain: ChainSpec) -> int | None:
    """Return what the oldest order pays if the feed has its price."""
    try:
        (fee,) = read_venue(connection, chain, "fill", connection.account, connection.account)
    except RefusedError:  # there is none, or it has no price yet
        return None
    return int(fee)


def _skipped_fee(connection: Connection, chain: ChainSpec) -> int | None:
    """Return the oldest order's fill fee if its price is known and keepers would skip it."""
    fee = _fill_fee(connection, chain)
    return fee if fee is not None and fee < read_venue(connection, chain, "fill_fee")[0] else None


def fill_if_unpaid(connection: Connection, chain: ChainSpec) -> None:
    """Fill the oldest order if keepers would skip it, such as that of a trigger that has ended."""
    with suppress(RefusedError):
        if _skipped_fee(connection, chain) is not None:
            _fill_unless_busy(connection, chain)


class OwnFills:
    """Fills the oldest order during a wait if keepers do not, and reports why it cannot."""

    def __init__(self, connection: Connection, chain: ChainSpec) -> None:
        self._connection = connection
        self._chain = chain
        self._due_at = time.monotonic() + SELF_FILL_S
        self._ask_at = time.monotonic() + ASK_S
        self._seen_at: dict[bytes, float] = {}
        """When each quote was first seen, by its leaf. It is infinite once the quote was tried."""
        self._has_tried_skipped = False
        self._reported = ""
        self.stall = ""
        """Why the last attempt's order waits for a new round, or an empty text."""

    def fill_if_quoted(self) -> bool:
        """Send a quote that members have left unsent, and return whether that was tried.

        Members send none while gas costs more than the order's value allows. The order would then
        get the feed's price, which is never better. Each quote is tried once.
        """
        connection, chain, now = self._connection, self._chain, time.monotonic()
        if now < self._ask_at:
            return False
        self._ask_at = now + ASK_S
        quote = own_quote(connection, chain)
        if quote is None:
            return False
        seen_at = self._seen_at.setdefault(quote.leaf, now)
        if now < seen_at + min(MEMBERS_TURNS_S, quote.spare_s):
            return False
        self._seen_at[quote.leaf] = math.inf
        try:
            _send_quote(connection, chain, quote)
        except (RefusedError, OutcomeUnknownError) as error:
            connection.progress(f"the client could not send the quote: {error.what}")
        return True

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
            if error.reason == NOT_PRICED:
                self._due_at = time.monotonic() + min(SELF_FILL_S, RETRY_S)
            text = self.stall or f"the order cannot be filled yet: {error.what}"
            if text != self._reported:
                self._connection.progress(text)
            self._reported = text
        else:
            self.stall = ""
        return self.stall


def wait_for_orders(connection: Connection, chain: ChainSpec) -> None:
    """Wait until the account has no pending order at a venue."""
    with suppress(UnreachableError):  # the wait repeats a request that fails
        if not pending_orders(connection, chain):
            return
    own_fills = OwnFills(connection, chain)

    def is_empty() -> bool | None:
        if not pending_orders(connection, chain):
            return True
        own_fills.fill_if_quoted()
        fill_if_unpaid(connection, chain)
        own_fills.try_if_due()
        return None

    connection.wait(
        "earlier orders to be filled",
        is_empty,
        "once they have a price, run `keeper trade account fill`",
        expected_s=expected_wait_s(connection, chain),
        cause=lambda: own_fills.stall,
    )
