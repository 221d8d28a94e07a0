"""Give margin terms to a plan's markets that the built-in parameter sets do not have.

Nothing is known about such a coin, so it counts as twice as volatile as SOL, the riskiest built-in
one. Governance can lower its margins in steps.
"""

from collections.abc import Iterator, Mapping
from dataclasses import replace
from math import isqrt

from keeper.common.units import PRICE_DECIMALS, ChainId, symbol, symbol_text
from keeper.network.deploy.block_timing import BlockTiming
from keeper.network.deploy.network_plan import ChainPlan, NetworkPlan
from keeper.settings.parameters import MarketParameters, Parameters

SUFFIX = "-USD"
RISK_MULTIPLE = 2
DECIMALS = 6
MIN_PRICE_E8 = 10**6
"""Below a cent, the feed's eight decimals are too coarse, and sizes approach 64 bits."""
MAX_CONCENTRATION_RATIO = 4
"""A market's `concentration` follows from the root of a price, which differs on another day."""
_BUILT_IN = Parameters.devnet(()).margin
_MODEL = _BUILT_IN.market_of[symbol("SOL-USD")]


def added_markets(plan: NetworkPlan, timings: Mapping[ChainId, BlockTiming]) -> dict[bytes, int]:
    """Return the plan's markets that are not built in, with their prices in 10**-8 dollars."""
    return {
        market.symbol: timings[chain.id].prices_e8.get(market.feed, 0)
        for chain in plan.chains
        for market in chain.markets
        if market.symbol not in _BUILT_IN.market_of and _coin(market.symbol)
    }


def with_added_markets(base: Parameters, prices_e8: Mapping[bytes, int]) -> Parameters:
    """Return a built-in set with a market and its underlying for each of these prices."""
    margin, model = base.margin, base.margin.underlying_of[_MODEL.underlying]
    underlyings, markets = list(margin.underlyings), list(margin.markets)
    for market, price_e8 in sorted(prices_e8.items()):
        coin = symbol(_coin(market))
        underlyings.append(
            replace(
                model,
                symbol=coin,
                jump_ppm=tuple(RISK_MULTIPLE * jump for jump in model.jump_ppm),
                sigma_ewma_ppm=RISK_MULTIPLE * model.sigma_ewma_ppm,
                sigma_long_ppm=RISK_MULTIPLE * model.sigma_long_ppm,
                basis_ppm=RISK_MULTIPLE * model.basis_ppm,
                depth=model.depth // RISK_MULTIPLE,
            )
        )
        # A position of equal value gets the surcharge of the built-in markets, whose sizes have
        # eight decimals and whose `concentration` is 1,000 times the root of their price.
        concentration = isqrt(price_e8 * 10 ** (6 + 8 - DECIMALS - PRICE_DECIMALS))
        ratios = RISK_MULTIPLE * _MODEL.initial_ppm, RISK_MULTIPLE * _MODEL.maintenance_ppm
        markets.append(MarketParameters(market, coin, DECIMALS, *ratios, concentration))
    margin = replace(margin, underlyings=tuple(underlyings), markets=tuple(markets))
    return replace(base, margin=margin)


def as_deployed(planned: Parameters, deployed: Parameters) -> Parameters:
    """Return the planned set with each deployed `concentration` that a price move explains."""

    def merged(row: MarketParameters) -> MarketParameters:
        other = deployed.margin.market_of.get(row.symbol)
        if other is None or row.symbol in _BUILT_IN.market_of:
            return row
        low, high = sorted((row.concentration, other.concentration))
        is_near = high <= MAX_CONCENTRATION_RATIO * low
        return replace(row, concentration=other.concentration) if is_near else row

    markets = tuple(map(merged, planned.margin.markets))
    return replace(planned, margin=replace(planned.margin, markets=markets))


def market_faults(chain: ChainPlan, timing: BlockTiming, parameters: Parameters) -> Iterator[str]:
    """Yield why a chain's market has no usable terms."""
    for market in chain.markets:
        name, terms = symbol_text(market.symbol), parameters.margin.market_of.get(market.symbol)
        price_e8 = timing.prices_e8.get(market.feed, MIN_PRICE_E8)
        if terms is None:
            yield f"the set has no market {name}; a built-in set adds one named COIN{SUFFIX}"
        elif price_e8 < MIN_PRICE_E8 and terms.decimals >= DECIMALS:
            yield f"the price of {name} is below a cent, which its sizes cannot represent"


def _coin(market: bytes) -> str:
    """Return the new underlying that a market's name gives, or an empty text."""
    coin = (name := symbol_text(market)).removesuffix(SUFFIX)
    return coin if coin != name and symbol(coin) not in _BUILT_IN.underlying_of else ""
