"""The options with which `backtest` and `sweep` simulate the bonds of a network."""

from typing import Annotated, Any

import typer
from msgspec.structs import replace

from keeper.cli.common.options import amount_option, duration_option
from policies.backtest.network_terms import FINALITY_S, bond_value
from policies.backtest.notebook import NEEDS_BOND
from policies.backtest.rivals import Rival, read_rivals
from policies.backtest.trial import Settings


def ether_option(help_text: str) -> Any:
    """Return an option that takes an amount of ETH."""
    return amount_option(help_text, minimum=0.01, maximum=1_000_000, whole=False, dollars=False)


BondOption = Annotated[
    float | None,
    ether_option(
        "Bid on a network with a bond of this many ETH, by default against two keepers that run"
        " closer. Without it, bonds are unlimited."
    ),
]
RivalBondOption = Annotated[float | None, ether_option("Each rival's ETH; default: as --bond.")]
FinalityOption = Annotated[
    int | None,
    duration_option(
        "With --bond or for routing: the time to finality; default: 16m.", maximum=86_400
    ),
]


def with_bond(
    settings: Settings,
    context: typer.Context,
    bond: float | None,
    rival_bond: float | None,
    finality_s: int | None,
) -> Settings:
    """Return the settings with the bonds, and with only those simulated rivals that were named.

    Raises:
        ValueError: an option needs a bond, or the rivals cannot be read.
    """
    if bond is None:
        if rival_bond is not None or finality_s is not None:
            raise ValueError(NEEDS_BOND)
        return settings
    sources = map(context.get_parameter_source, ("rival_source", "rival_ppm"))
    if any(source is not None and source.name != "DEFAULT" for source in sources):
        single = (Rival("rival", settings.rival_ppm),) if settings.rival_ppm else ()
        settings = replace(settings, rivals=read_rivals(context.params["rival_source"]) or single)
    return replace(
        settings,
        bond=bond_value(bond),
        rival_bond=bond_value(rival_bond or 0),
        finality_s=FINALITY_S if finality_s is None else finality_s,
    )
