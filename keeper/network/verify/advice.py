"""Advise against a plan's risky choices, each with its possible cost. No advice fails `--strict`.

Each cost is an example that the plan's own limits give: a pool that one side uses in full, and a
price move of `MOVE_PERCENT`.
"""

from collections.abc import Mapping

from keeper.common.units import PPM, ChainId, ceil_div, symbol_text
from keeper.margin.feeds import AssetFeeds, feeds_by_asset
from keeper.network.deploy.block_timing import BlockTiming
from keeper.network.deploy.network_plan import (
    DAY_S,
    FUNDING_POOL_USD,
    ChainPlan,
    MarketPlan,
    NetworkPlan,
)
from keeper.network.verify.tokens import planned_feeds
from keeper.settings.network import NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.settings.waits import wait_text
from keeper.transactions.profiles import TRADE_PROFILE

MOVE_PERCENT = 10
MIN_FEEDS = 3
"""The fewest with which keepers can tell a frozen feed from a wrong one."""
BONDS_ROW = "bonds can liquidate"
BREAKERS_ROW = "advice on breakers"


def asset_feeds(plan: NetworkPlan, parameters: Parameters) -> AssetFeeds:
    """Return the feeds that keepers compare for each of a plan's markets and tokens."""
    listed = [
        (chain.id, feed)
        for chain in plan.chains
        for feed in (*planned_feeds(chain), *plan.ledger_feeds(chain.id))
    ]
    return feeds_by_asset(listed, parameters)


def advice_rows(
    plan: NetworkPlan, parameters: Parameters, deployed: NetworkSpec | None = None
) -> dict[str, str]:
    """Return a row for each risky choice. A deployed network has its founding parameters."""
    if deployed:
        parameters = Parameters.decode(deployed.parameters)
    feeds = asset_feeds(plan, parameters)
    when = "In a new network, " if deployed else "Before you deploy, "
    rows = {}
    for chain in plan.chains:
        if chain.markets and not chain.fill_fee:
            rows[f"advice on the fill fee of chain {chain.id}"] = (
                "with 0, members cannot tell a cancelled order from a filled one, so no budget"
                f" limits their gas. Each can cost them ${TRADE_PROFILE.cap_usd} in a gas spike."
                f" {when}set a fill_fee"
            )
        for market in chain.markets:
            place = f"{symbol_text(market.symbol)} on chain {chain.id}"
            cost = _move_cost(_backed_usd(chain, market))
            if (count := len(feeds[market.symbol])) < MIN_FEEDS:
                rows[f"advice on the feeds of {place}"] = (
                    f"it has only {count}, so keepers cannot outvote a frozen feed, and its"
                    f" liquidations then wait. {cost} {when}list a feed of this asset on"
                    f" {MIN_FEEDS} chains"
                )
            if market.heartbeat_s >= DAY_S:
                rows[f"advice on the heartbeat of {place}"] = (
                    f"the venue takes a frozen price as fresh for over"
                    f" {market.heartbeat_s // 3_600} hours, and trades at it unless keepers"
                    f" prevent that. {cost} {when}choose a feed with a shorter heartbeat, and"
                    " state it as heartbeat_s"
                )
    if parameters.breakers.slow_window_ppm < PPM and (largest_usd := _open_interest(plan)):
        remedy = (
            "Unless governance has done so, raise breakers.slow_window_ppm to 100 % with"
            " `keeper network parameters propose`"
            if deployed
            else "Set slow_window_ppm = 1_000_000 at the top of the plan"
        )
        rows[BREAKERS_ROW] = f"{_slowing_text(parameters, max(largest_usd))} {remedy}"
    return rows


def _backed_usd(chain: ChainPlan, market: MarketPlan) -> int:
    """Return the most that one side of a market can hold."""
    return (chain.pool_usd or FUNDING_POOL_USD) * PPM // market.gap_ppm


def _open_interest(plan: NetworkPlan) -> list[int]:
    """Return the dollars that each venue's pool can back. Its markets share the pool."""
    return [
        max(_backed_usd(chain, market) for market in chain.markets)
        for chain in plan.chains
        if chain.markets
    ]


def _move_cost(positions_usd: int) -> str:
    return (
        f"A move of {MOVE_PERCENT} % meanwhile can cost the pool and the insurance fund up to"
        f" ${positions_usd * MOVE_PERCENT // 100:,}, on positions of ${positions_usd:,}."
    )


def _slowing_text(parameters: Parameters, positions_usd: int) -> str:
    liquidation = parameters.liquidation
    slow_ppm = parameters.breakers.slow_window_ppm
    slowed_usd = max(1, liquidation.window_value * slow_ppm // PPM**2)
    text = (
        f"in a crash, they slow liquidations to {100 * slow_ppm / PPM:g} % of the limit:"
        f" ${slowed_usd:,} a market in {liquidation.window_blocks:,} s."
    )
    if positions_usd <= slowed_usd:
        return (
            f"{text} That covers the ${positions_usd:,} that the planned pool backs. With a larger"
            " pool, the rest waits, and its further losses can become bad debt."
        )
    waiting_usd = positions_usd - slowed_usd
    wait_s = ceil_div(waiting_usd, slowed_usd) * liquidation.window_blocks
    return f"{text} The rest waits for up to {wait_s:,} s. {_move_cost(waiting_usd)}"


def bond_rows(
    plan: NetworkPlan,
    timings: Mapping[ChainId, BlockTiming],
    parameters: Parameters,
    posted_wei: int = 0,
) -> dict[str, str]:
    """Return the open interest that bonds can liquidate before the first award's lock is released.

    Until a bond is posted, each seat counts with the minimum bond.
    """
    if not (backed_usd := sum(_open_interest(plan))):
        return {}
    rules = parameters.competition
    bonds_wei = posted_wei or plan.committee_size * plan.min_bond
    bonds_usd = ceil_div(bonds_wei, rules.bond_per_unit * PPM)  # that rate was rounded up

    def liquidated_usd(bonus_ppm: int) -> int:
        lock_ppm = max(1, rules.lock_value_ppm, ceil_div(bonus_ppm * rules.lock_price_ppm, PPM))
        return bonds_usd * PPM // lock_ppm

    highest_ppm = parameters.liquidation.bonus_max_ppm
    most_usd = liquidated_usd(highest_ppm * rules.reserve_ppm // PPM)
    least_usd = liquidated_usd(highest_ppm)
    final_s = max(timings[chain.id].final_s for chain in plan.chains if chain.markets)
    bonds = "the posted bonds" if posted_wei else f"{plan.committee_size} minimum bonds"
    text = (
        f"up to ${most_usd:,} of open interest in one finality period ({wait_text(final_s)}) with"
        f" {bonds} (${bonds_usd:,}), or ${least_usd:,} if winners pay the"
        f" highest bonus; the planned pools back ${backed_usd:,}"
    )
    if most_usd < backed_usd:
        text += ". In a crash the rest waits and can leave bad debt, so keepers should bond more"
    elif least_usd < backed_usd:
        text += (
            ". High bids can lock all bonds early in a crash, so keepers should run the policy"
            " `pacing` or post larger bonds"
        )
    return {BONDS_ROW: text}
