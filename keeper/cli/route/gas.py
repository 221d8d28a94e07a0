"""The option `--gas` of the commands that plan or check a route."""

from typing import Annotated

import typer

from keeper.common.errors import ConfigError
from keeper.common.units import ChainId, symbol
from keeper.route.graph import Place

USUAL_GAS = {ChainId(1): 500_000, ChainId(8453): 20_000, ChainId(42161): 20_000}
"""The assumed µUSD of a transaction on Ethereum, Base and Arbitrum."""
DOLLARS = symbol("USDC"), symbol("USDT")
"""The assets whose smallest unit is 1 µUSD on those chains."""

GasOption = Annotated[
    list[str] | None,
    typer.Option(
        "--gas",
        help="The cost of a hop from a chain, as CHAIN_ID=AMOUNT in the delivered asset's smallest"
        " unit. For USDC and USDT it defaults to $0.50 on Ethereum and $0.02 on Base and Arbitrum.",
    ),
]


def gas_costs(options: list[str] | None, destination: Place) -> dict[ChainId, int]:
    """Return the cost of a hop from each chain, in units of the destination's asset.

    Raises:
        ConfigError: an option is malformed.
    """
    is_dollar = destination.asset in DOLLARS and destination.chain in USUAL_GAS
    costs = dict(USUAL_GAS) if is_dollar else {}
    for option in options or ():
        chain, _, amount = (part.strip() for part in option.partition("="))
        if not (chain.isdecimal() and amount.isdecimal()):
            raise ConfigError(f"--gas {option!r} is not two integers", remedy="write 1=500000")
        costs[ChainId(int(chain))] = int(amount)
    return costs
