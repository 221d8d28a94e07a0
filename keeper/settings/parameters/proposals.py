"""Judge a proposed parameter set.

change_limits.py limits the size of a change, and this module refuses values with which the network
could not work. The reason for a refusal becomes part of the agreed state, so do not reword the
messages.
"""

from collections.abc import Iterator

from keeper.settings.parameters.change_limits import refused_change
from keeper.settings.parameters.parameter_set import Parameters


def refused_proposal(old: Parameters, new: Parameters) -> str | None:
    """Return the reason for which keepers refuse the new set, or None."""
    return refused_change(old, new) or next(_unworkable_values(old, new), None)


def _unworkable_values(old: Parameters, new: Parameters) -> Iterator[str]:
    # Transfers value a settlement asset at one dollar, so WETH would pay one ether for each dollar.
    before, assets = old.clearing.settlement_assets, new.margin.asset_of
    added = new.clearing.settlement_assets[len(before) :]
    if any(assets[asset].underlying != assets[before[0]].underlying for asset in added):
        yield "clearing.settlement_assets: a new one needs the underlying of the first"
    # Otherwise each step shortens the next, and within weeks changes need no notice.
    if new.breakers.step_ppm > old.breakers.step_ppm:
        yield "breakers.step_ppm cannot rise"
    if new.breakers.step_delay_s < old.breakers.step_delay_s:
        yield "breakers.step_delay_s cannot fall"
    # No step limits a new row. Rules take the maximum over all chains, and over all priced markets.
    if len(new.margin.chains) > len(old.margin.chains):
        yield "margin.chains: a network cannot get a new chain"
    if _shared_symbols(new) != _shared_symbols(old):
        yield "margin: a market and an asset cannot share a symbol, which selects the price"


def _shared_symbols(parameters: Parameters) -> set[bytes]:
    return parameters.margin.asset_of.keys() & parameters.margin.market_of.keys()
