"""Check a trader's closing orders against the margins that keepers may see until they are final."""

from collections.abc import Iterable

from keeper.common.errors import FlowkeeperError
from keeper.common.legs import LegKind
from keeper.common.units import PPM, symbol
from keeper.contracts import topic
from keeper.flows.client.account import MarginInputs
from keeper.flows.client.connection import Connection
from keeper.flows.client.perps import Market
from keeper.flows.deleverage import Reducer


def liquidation_warning(inputs: MarginInputs, orders: Iterable[tuple[Market, int]]) -> str:
    """Return a warning if closing these sizes can make a healthy account liquidatable, or ""."""
    margin = inputs.margin()
    if margin is None or not margin.healthy:
        return ""
    sizes, fees = {}, {}
    for market, size in orders:
        key = market.chain.id, symbol(market.name)
        sizes[key], fees[key] = size, market.fee_ppm
    closes = tuple(
        (leg, min(abs(leg.size), sizes[leg.chain, leg.market]))
        for leg in inputs.legs
        if leg.kind is LegKind.PERP and (leg.chain, leg.market) in sizes
    )
    margins = Reducer(inputs.engine, inputs.legs, fees).interim_margins(closes)
    lowest = min((margin.health_ppm for margin in margins if not margin.healthy), default=None)
    if lowest is None:
        return ""
    return (
        f"closing this much of a hedge can lower the health to {lowest / PPM:.2f},"
        " and keepers then liquidate the other side"
    )


def trades_are_final(connection: Connection) -> bool:
    """Return whether every change of the account's positions is known to be in a final block."""
    topics = (topic("Perps", "Position"), connection.account)
    try:
        for chain in connection.venues:
            first = connection.final_head(chain.id).number + 1
            if connection.watch(chain.id, connection.address(chain, "Perps"), topics, first)():
                return False
    except FlowkeeperError:
        return False
    return True
