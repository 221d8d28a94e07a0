"""The option `--gas` of the commands that plan or check a route."""

from typing import Annotated

import typer

from keeper.bridges import known
from keeper.cli.route.rebalance import parse_amounts
from keeper.common.units import ChainId, ceil_div, symbol
from keeper.route.graph import Graph, Place
from keeper.route.quote import RouteRequest, quote

ETHEREUM, ETHEREUM_UUSD, OTHER_UUSD = ChainId(1), 500_000, 20_000
"""The assumed cost of a transaction on Ethereum, and on the other chains of built-in bridges."""
DOLLARS = symbol("USDC"), symbol("USDT")
"""The assets whose smallest unit is 1 µUSD on those chains."""

GasOption = Annotated[
    list[str] | None,
    typer.Option(
        "--gas",
        help="The cost of a hop from a chain, as CHAIN=AMOUNT in the delivered asset's smallest"
        " unit. From or to USDC or USDT, it defaults to $0.50 on Ethereum and $0.02 on the other"
        " built-in chains.",
    ),
]


def gas_costs(options: list[str] | None, graph: Graph, request: RouteRequest) -> dict[ChainId, int]:
    """Return the cost of a hop from each chain, in units of the delivered asset.

    Raises:
        ConfigError: an option is malformed.
    """
    given = dict(parse_amounts(options or ()))
    usual = dict.fromkeys(known.chain_ids().values(), OTHER_UUSD) | {ETHEREUM: ETHEREUM_UUSD}
    dollars = {Place(chain, asset) for chain in usual for asset in DOLLARS}
    if request.destination in dollars:
        return usual | given
    if request.origin in dollars and (rate := quote(graph, request)).sent:
        return {
            chain: ceil_div(uusd * rate.delivered, rate.sent) for chain, uusd in usual.items()
        } | given
    return given
