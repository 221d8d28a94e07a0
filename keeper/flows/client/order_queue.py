"""Explain why an account's orders are pending at a venue, and fill those that keepers skip.

An order is stalled if it would have its price by now, but must wait for its feed's next round.
"""

import time
from contextlib import suppress
from dataclasses import dataclass

from keeper.chain.web3_contracts import call_data
from keeper.common.errors import FlowkeeperError
from keeper.common.units import ChainId, symbol, symbol_text
from keeper.flows.client.account import pending_orders, read_venue
from keeper.flows.client.connection import Connection, ContractCall
from keeper.flows.client.errors import RefusedError
from keeper.flows.client.waits import fill_s
from keeper.margin.breaker import BreakerLevel, RestrictedAction
from keeper.settings.network import ChainSpec
from keeper.settings.waits import QUIET_FILL_S

SELF_FILL_S = 90.0
"""After this time the client fills its own order. Keepers skip orders that pay too little."""
MAX_READ_ORDERS = 16
"""An owner can queue eight orders, and flows and triggers add theirs."""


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
            " keepers stopped the market or the sequencer was down"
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
        if needs_round and 0 < delayed_until < now_s - QUIET_FILL_S:
            stalled.append(market)
    return OrderQueue(chain=chain.id, count=count, stalled=tuple(stalled))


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
                " the feed's next round, however long that takes"
            )
    return ""


def fill_oldest(connection: Connection, chain: ChainSpec) -> str:
    """Fill the account's oldest order, keep the fill fee, and return the transaction's hash."""
    data = call_data("Perps", "fill", connection.account, connection.account)
    call = ContractCall(connection.address(chain, "Perps"), data)
    return connection.send(chain.id, [call], "fill the oldest pending order").transaction


def fill_if_unpaid(connection: Connection, chain: ChainSpec) -> None:
    """Fill the oldest order if keepers would skip it, such as that of a trigger that has ended."""
    with suppress(RefusedError):  # there is none, or it has no price yet
        (fee,) = read_venue(connection, chain, "fill", connection.account, connection.account)
        if fee < read_venue(connection, chain, "fill_fee")[0]:
            fill_oldest(connection, chain)


class OwnFills:
    """Tries to fill the oldest order every `SELF_FILL_S` of a wait, and reports why it cannot."""

    def __init__(self, connection: Connection, chain: ChainSpec) -> None:
        self._connection = connection
        self._chain = chain
        self._due_at = time.monotonic() + SELF_FILL_S

    def try_if_due(self) -> str:
        """Return the cause if an attempt has found a stalled order, or else an empty text."""
        if time.monotonic() < self._due_at:
            return ""
        self._due_at = time.monotonic() + SELF_FILL_S
        try:
            if pending_orders(self._connection, self._chain):
                fill_oldest(self._connection, self._chain)
        except RefusedError as error:
            cause = read_queue(self._connection, self._chain).cause
            self._connection.progress(cause or f"the order cannot be filled yet: {error.what}")
            return cause
        return ""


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
        "run `keeper trade account fill`",
        expected_s=fill_s(connection, chain),
    )
