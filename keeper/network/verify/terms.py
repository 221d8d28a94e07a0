"""Describe a trader's terms in the rows of `keeper network verify`: leverage, and each wait."""

from collections.abc import Mapping

from keeper.common.units import PPM, ChainId, symbol_text
from keeper.contracts.releases import CURRENT_VERSION
from keeper.margin.latency import latency_haircut, time_to_act
from keeper.network.deploy.block_timing import BlockTiming
from keeper.network.deploy.creation import FEE_PPM
from keeper.network.deploy.network_plan import MarketPlan, NetworkPlan
from keeper.settings.contract_versions import CONTRACT_VERSIONS, Contracts
from keeper.settings.network import NetworkSpec
from keeper.settings.parameters import ChainParameters, Parameters
from keeper.settings.waits import EXCHANGE_QUOTE_S, FEED_QUOTE_S, Waits, chain_waits, wait_text
from keeper.snapshot.clearing.leverage import max_leverage_ppm


def terms_rows(
    plan: NetworkPlan,
    timings: Mapping[ChainId, BlockTiming],
    parameters: Parameters,
    deployed: NetworkSpec | None = None,
) -> dict[str, str]:
    """Return each chain's rows. A deployed network is described by its founding parameters."""
    if deployed:
        parameters = Parameters.decode(deployed.parameters)
    contracts = deployed.contracts_on(plan.hub) if deployed else CONTRACT_VERSIONS[CURRENT_VERSION]
    waits = {one.chain: chain_waits(one, counts_reports=True) for one in parameters.margin.chains}
    prices = {
        market.symbol: price
        for chain in plan.chains
        for market in chain.markets
        if (price := timings[chain.id].prices_e8.get(market.feed))
        and market.symbol in parameters.margin.market_of
    }
    rows = {}
    for chain in (chain for chain in plan.chains if chain.id in waits):
        own = waits[chain.id]
        if chain.tokens:
            rows[f"collateral on chain {chain.id}"] = _collateral_text(own)
        terms = parameters.margin.chain_of[chain.id]
        if terms.confirmations and terms.allowance:
            rows[f"allowance on chain {chain.id}"] = _allowance_text(terms, timings[chain.id], own)
        if chain.markets:
            own = own.with_order_delay(chain.order_delay(contracts))
            rows[f"trading on chain {chain.id}"] = _trading_text(own, contracts)
            rows[f"leverage on chain {chain.id}"] = "; ".join(
                _leverage_text(parameters, prices, chain.id, market, own)
                for market in chain.markets
            )
    return rows


def _collateral_text(waits: Waits) -> str:
    return (
        f"a deposit backs credit after {wait_text(waits.final_s)}, and counts against a"
        f" liquidation after {wait_text(waits.answer_s)}; a withdrawal takes"
        f" {wait_text(waits.decision_s)}"
    )


def _allowance_text(terms: ChainParameters, timing: BlockTiming, waits: Waits) -> str:
    wait_s = min(waits.final_s, terms.confirmations * timing.block_ms // 1000) + waits.credit_s
    return (
        f"a deposit backs credit after {terms.confirmations} confirmations ({wait_text(wait_s)})."
        f" A deeper reorg can cost insurance ${terms.allowance // PPM:,}, on all chains together at"
        " most half of the fund, plus any price move beyond the margin. An empty fund advances"
        " nothing"
    )


def _trading_text(waits: Waits, contracts: Contracts) -> str:
    fill = f"on a quiet feed {wait_text(waits.fill_s)}"
    if contracts.quotes_orders:
        fill = f"{wait_text(EXCHANGE_QUOTE_S)}, or up to {FEED_QUOTE_S} s without exchanges"
    return (
        f"credit on final collateral takes {wait_text(waits.credit_s)}, and a fill"
        f" {fill}; a filled reduction counts against a liquidation after"
        f" {wait_text(waits.answer_s)}; a close becomes cash in"
        f" {wait_text(waits.close_to_cash_s)}, apart from a new gain and a small remainder"
    )


def _leverage_text(
    parameters: Parameters,
    prices: Mapping[bytes, int],
    chain: ChainId,
    planned: MarketPlan,
    waits: Waits,
) -> str:
    """Return a market's leverage just before a step of finality, and its maintenance margin."""
    market = planned.symbol
    cost_ppm = FEE_PPM + planned.threshold_ppm  # a quiet feed worsens the price by its threshold
    if market not in prices:
        return f"{symbol_text(market)} unknown, because it has no price or no parameters"
    margin, row = parameters.margin, parameters.margin.market_of[market]
    leverage_ppm = max_leverage_ppm(
        parameters, prices, chain, market, age_s=waits.longest_final_s, fee_ppm=cost_ppm
    )
    maintenance_ppm = row.maintenance_ppm + latency_haircut(
        margin.latency, margin.underlying_of[row.underlying], time_to_act(margin.chain_of[chain], 0)
    )
    return (
        f"{symbol_text(market)} up to {10 * leverage_ppm // PPM / 10} on dollars,"
        f" liquidated below a margin of {100 * maintenance_ppm / PPM:.1f} %"
    )
