"""Compute what paying a debt with other tokens than dollars costs. Nothing is read.

Keepers collect dollars first. They take any other token below its price (clearing/balances.py).
"""

from dataclasses import dataclass

from keeper.common.amounts import dollars
from keeper.common.formatting import rate_text
from keeper.common.legs import LegKind
from keeper.common.units import PPM, PRICE_DECIMALS, QUOTE_DECIMALS, ceil_div, symbol_text
from keeper.snapshot.clearing.balances import PAR_E8, payment_discount
from keeper.trader.account.figures import Statement


@dataclass(frozen=True, slots=True, order=True)
class _Source:
    """A balance that can pay. Sorting gives the order in which keepers take them."""

    is_discounted: bool
    haircut_ppm: int
    asset: bytes
    value_uusd: int
    discount_ppm: int


def discount_ppm(statement: Statement, asset: bytes) -> int:
    """Return the share of a token's value that settles no debt."""
    parameters = statement.sealed.parameters
    terms = parameters.margin.asset_of.get(asset)
    if terms is None or asset in parameters.clearing.settlement_assets:
        return 0
    return payment_discount(terms)


def discount_on(statement: Statement, owed_uusd: int) -> int:
    """Return the µUSD by which the tokens that pay a debt are worth more than it."""
    total = 0
    for source in _sources(statement):
        share_ppm = PPM - source.discount_ppm
        settled = max(0, min(owed_uusd, source.value_uusd * share_ppm // PPM))
        total += ceil_div(settled * source.discount_ppm, share_ppm) if settled else 0
        owed_uusd -= settled
    return total


def paying_value(statement: Statement) -> int:
    """Return the µUSD of debt that all balances can pay."""
    return sum(one.value_uusd * (PPM - one.discount_ppm) // PPM for one in _sources(statement))


def payment_text(statement: Statement) -> str:
    """Return how the account pays a loss, or no text if it holds only dollars."""
    sources = _sources(statement)
    rates = {source.asset: source.discount_ppm for source in sources if source.discount_ppm}
    if not rates:
        return ""
    held = dollars(sum(source.value_uusd for source in sources if not source.is_discounted))
    tokens = ", ".join(
        f"{symbol_text(asset)} at {rate_text(rate)} below its price"
        for asset, rate in rates.items()
    )
    return f"deposited dollars ({held}) pay losses and fees first, and then {tokens}"


def _sources(statement: Statement) -> list[_Source]:
    parameters = statement.sealed.parameters
    sources = []
    for leg in statement.legs:
        terms = parameters.margin.asset_of.get(leg.market)
        if leg.kind is LegKind.COLLATERAL and leg.size and terms:
            is_dollar = leg.market in parameters.clearing.settlement_assets
            price_e8 = PAR_E8 if is_dollar else statement.newest.prices.get(leg.market, 0)
            value = leg.size * price_e8 // 10 ** (terms.decimals + PRICE_DECIMALS - QUOTE_DECIMALS)
            discount = discount_ppm(statement, leg.market)
            sources.append(_Source(not is_dollar, terms.haircut_ppm, leg.market, value, discount))
    return sorted(sources)
