"""Keep triggers apart from a flow that opens a position.

A flow that moves a position closes one and opens another. If a stop loss fires before the flow
commits, the flow still opens the new position, and that has no trigger.
"""

from collections.abc import Sequence

from keeper.common.units import symbol_text
from keeper.contracts.records.escrow import FlowLeg
from keeper.contracts.triggers import order_call
from keeper.settings.network import ChainSpec
from keeper.trader.account.newest import read_venue
from keeper.trader.account.statement import read_statement
from keeper.trader.account.triggers import read_triggers
from keeper.trader.connection.errors import ORDER_PENDING, RefusedError
from keeper.trader.connection.session import Connection

_RESERVED = "perps: credit reserved by a flow", "perps: a flow is to open"
_DANGER = "the flow opens its position even after a trigger has fired, and without any trigger"


def refuse_beside_flow(connection: Connection) -> None:
    """Raise `RefusedError` while a locked leg is about to open a position of the account."""
    for chain in connection.venues:
        if is_reserved(connection, chain):
            raise RefusedError(
                f"a flow is about to open a position on chain {chain.id}; {_DANGER}",
                remedy="wait for the flow's outcome, or accept that with --force",
            )


def is_reserved(connection: Connection, chain: ChainSpec) -> bool:
    """Return whether a flow holds the credit. A venue shows that only by refusing an opening."""
    for market in read_venue(connection, chain, "markets")[0][:1]:
        ((held, _, _),) = read_venue(connection, chain, "position", connection.account, market)
        data = order_call(connection.index, market, -1 if held < 0 else 1, False, 0)
        try:
            connection.call(chain.id, connection.address(chain, "Perps"), data)
        except RefusedError as error:
            if error.reason == ORDER_PENDING:  # the venue checks that first
                pending = read_statement(connection).state.pending
                flows = (one for one in pending if one.chain == chain.id and not one.closes)
                return any(one.placed_by == "flow" for one in flows)
            return error.reason in _RESERVED
    return False


def refuse_beside_triggers(connection: Connection, legs: Sequence[FlowLeg]) -> None:
    """Raise `RefusedError` if a payer's legs open a position, and trade one that has a trigger."""
    for leg in legs if any(leg.opens for leg in legs) else ():
        chain = connection.chain(leg.chain)
        if not (leg.trades and leg.vault == chain.contract("Perps")):
            continue
        account = connection.spec.account(leg.payer, leg.account)
        markets = list(read_venue(connection, chain, "markets")[0])
        if leg.market not in markets:  # the leg's simulation reports that
            continue
        name = symbol_text(leg.market)
        if read_triggers(connection, chain, account, name, markets.index(leg.market), size=1):
            raise RefusedError(
                f"nothing was sent, because {name} on chain {leg.chain} has a"
                f" stop loss or a take profit; {_DANGER}",
                remedy="remove them with `keeper trade account triggers`, or accept that with"
                " --force",
            )
