"""Tell the owner what the account holds after a trade, and what is about to change that."""

from collections.abc import Iterable
from contextlib import suppress

from keeper.common.amounts import format_units
from keeper.common.errors import FlowkeeperError
from keeper.common.units import symbol
from keeper.settings.network import ChainSpec
from keeper.snapshot.queries.outcomes import Refusal, RequestKind
from keeper.trader.account.markets import market_terms
from keeper.trader.account.pending import read_position
from keeper.trader.account.state import MarginAccountState, PendingTrade
from keeper.trader.connection.session import Connection

FLOW_OPENS = "A FLOW CAN STILL OPEN"


def holding_text(connection: Connection, chain: ChainSpec, name: str) -> str:
    """Describe the position in a market at one venue, or return no text if it cannot be read."""
    with suppress(FlowkeeperError):
        market, _ = market_terms(connection, chain, symbol(name))
        position = read_position(connection, market)
        size = position.filled
        amount = format_units(abs(size), market.decimals)
        held = f"a {'long' if size > 0 else 'short'} of {amount}" if size else "no position in"
        orders = (f", with {one}" for one in position.orders if one.market == market.name)
        return f"the account holds {held} {market.name} on chain {chain.id}{''.join(orders)}"
    return ""


def flow_warnings(pending: Iterable[PendingTrade]) -> list[str]:
    """Return a warning for each position that a flow opens unless it is aborted."""
    return [
        f"{FLOW_OPENS} a {'long' if one.size > 0 else 'short'} of"
        f" {format_units(abs(one.size), one.decimals)} {one.market} on chain {one.chain}, without a"
        " stop loss. No close ends the flow, so close that position once it is open"
        for one in pending
        if one.placed_by == "flow" and not one.closes
    ]


def credit_warnings(state: MarginAccountState) -> list[str]:
    """Return a warning for each request for credit that shows an opening of an unknown size."""
    known = {trade.chain for trade in state.pending if trade.is_unsent}
    return [
        f"a request for credit is open on chain {request.chain}, so another computer may be about"
        " to open a position there"
        for request in state.requests
        if request.kind is RequestKind.CREDIT
        and request.reason in (None, Refusal.NOT_FINAL)
        and request.chain not in known
    ]


def pending_notes(pending: Iterable[PendingTrade]) -> list[str]:
    """Return a note for each pending trade that `flow_warnings` does not name."""
    return [f"the account has {one}" for one in pending if one.closes or one.placed_by != "flow"]
