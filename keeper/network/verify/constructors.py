"""Find what would make a deployment fail after its first transactions are paid.

These are the conditions of the constructors and of the breaker's setters, as far as reading the
plan and the parameter set has not established them. A test compares them with the contracts.
"""

from collections.abc import Iterator, Mapping

from keeper.common.units import PRICE_DECIMALS, symbol, symbol_text
from keeper.network.deploy.block_timing import BlockTiming
from keeper.network.deploy.network_plan import ChainPlan
from keeper.settings.parameters import Parameters

MAX_TOKENS = MAX_MARKETS = 16
MARKET_DECIMALS = range(4, 11)
MAX_STEP_S, MAX_OUTFLOW_WINDOW_S, MAX_AMOUNT = 30 * 86_400, 2**24 - 1, 2**128 - 1
PRICE_RESERVE = 2
"""Limits in dollars become amounts at the price of the deployment, which may differ this much."""


def constructor_faults(
    chain: ChainPlan, timing: BlockTiming, parameters: Parameters
) -> Iterator[str]:
    """Yield each condition that a chain's contracts would refuse. The set has all its symbols."""
    limits = parameters.breakers
    if not timing.has_deployment_proxy:
        yield "deploy github.com/Arachnid/deterministic-deployment-proxy there first"
    if len(chain.tokens) > MAX_TOKENS or len(chain.markets) > MAX_MARKETS:
        yield f"it can have at most {MAX_TOKENS} tokens and {MAX_MARKETS} markets"
    if limits.step_delay_s > MAX_STEP_S or not 0 < limits.step_expiry_s <= MAX_STEP_S:
        yield "breakers.step_delay_s and step_expiry_s must be from 1 s to 30 days"
    if chain.tokens and limits.outflow_window_s > MAX_OUTFLOW_WINDOW_S:
        yield f"breakers.outflow_window_s must be at most {MAX_OUTFLOW_WINDOW_S}"
    yield from _token_faults(chain, timing.prices_e8, parameters)
    for market in chain.markets:
        name, terms = symbol_text(market.symbol), parameters.margin.market_of[market.symbol]
        if (decimals := timing.decimals.get(market.feed)) != PRICE_DECIMALS:
            yield f"the feed of {name} has {decimals} decimals, but a venue needs {PRICE_DECIMALS}"
        if market.feed not in timing.prices_e8:
            yield f"the feed of {name} reports no positive price"
        if terms.decimals not in MARKET_DECIMALS:
            yield f"the sizes of {name} have {terms.decimals} decimals, but a venue needs 4 to 10"
        if not parameters.liquidation.bonus_max_ppm < terms.maintenance_ppm < terms.credit_ppm:
            yield (
                f"maintenance_ppm of {name} must be above liquidation.bonus_max_ppm, and below the"
                f" venue's initial margin of {terms.credit_ppm}"
            )


def _token_faults(
    chain: ChainPlan, prices_e8: Mapping[bytes, int], parameters: Parameters
) -> Iterator[str]:
    limits = parameters.breakers
    smallest = min(limits.lane_rate, limits.lane_capacity - limits.lane_rate)
    largest = max(limits.lane_capacity, limits.outflow_begin)
    for token in chain.tokens:
        unit = 100 * 10 ** parameters.margin.asset_of[symbol(token.symbol)].decimals
        if not (price := prices_e8.get(token.feed)):
            yield f"the feed of {token.symbol} reports no positive price"
        elif smallest * unit < PRICE_RESERVE * price:
            yield (
                "breakers.lane_rate, and the rest of lane_capacity, must each be worth several of"
                f" the smallest units of {token.symbol}"
            )
        elif PRICE_RESERVE * largest * unit > MAX_AMOUNT * price:
            yield f"breakers.lane_capacity or outflow_begin is too large in units of {token.symbol}"
