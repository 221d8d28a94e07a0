"""Compute the leverage that the credit rule allows an account with only dollars as collateral."""

from bisect import bisect_left
from collections.abc import Mapping

from keeper.common.legs import Leg, LegKind
from keeper.common.units import PPM, PRICE_DECIMALS, ChainId, ppm_ceil
from keeper.margin.engine import Engine
from keeper.margin.marks import Marks
from keeper.settings.parameters import Parameters
from keeper.snapshot.clearing.outstanding import worst_requirement

EXAMPLE_USD = 10_000
"""The account's collateral. A much larger account pays a surcharge for concentration."""
_MAX_LEVERAGE = 1_000
_VAULT, _VENUE = b"\1" * 20, b"\2" * 20


def max_leverage_ppm(
    parameters: Parameters,
    prices: Mapping[bytes, int],
    chain: ChainId,
    market: bytes,
    *,
    age_s: int,
    fee_ppm: int,
) -> int:
    """Return the largest position that one credit can open, as a share of the collateral.

    Args:
        parameters: the network's set.
        prices: those of all its markets, because a credit can be used in any of them.
        chain: the chain of the venue and of the collateral.
        market: the position's market.
        age_s: the age of that chain's final block.
        fee_ppm: the cost of opening, which also uses credit.
    """
    margin = parameters.margin
    dollar = margin.asset_of[parameters.clearing.settlement_assets[0]]
    prices = {**prices, dollar.symbol: 10**PRICE_DECIMALS}
    engine = Engine(Marks(prices, {}, margin, {chain: age_s}).live())
    size = EXAMPLE_USD * 10**dollar.decimals
    legs = [Leg(chain, _VAULT, dollar.symbol, LegKind.COLLATERAL, size)]
    equity = engine.margin(engine.rows(legs)).initial_equity

    def is_refused(notional_usd: int) -> bool:
        limit = ppm_ceil(notional_usd * PPM, margin.market_of[market].credit_ppm + fee_ppm)
        return worst_requirement(engine, legs, {(chain, _VENUE): limit}) > equity

    largest_usd = bisect_left(range(1, _MAX_LEVERAGE * EXAMPLE_USD), True, key=is_refused)
    return largest_usd * PPM // EXAMPLE_USD
