"""Find the faults of a plan and its shared parameters, and the choices that deserve a warning.

A plan that cannot work is rejected before any gas is spent. Examples are decisions that would
expire before a block is final, prices that would always be stale, and contracts that cannot read
their own chain's block hashes.
"""

import dataclasses
from collections.abc import Iterator, Mapping

from keeper.bridges.known import native_symbol
from keeper.common.amounts import price_dollars
from keeper.common.chains.facts import FACTS
from keeper.common.units import PPM, ChainId, symbol, symbol_text
from keeper.network.deploy.added_markets import (
    market_faults,
)
from keeper.network.deploy.block_timing import BlockTiming
from keeper.network.deploy.network_plan import NetworkPlan
from keeper.network.deploy.plan_parameters import MAX_DEVIATION_PERCENT, native_price
from keeper.settings.feed_check import DOLLAR, DOLLAR_RANGE_E8, wrong_feed
from keeper.settings.parameters import Parameters
from keeper.settings.parameters.capacity import DELIVERY_S


def describe_bond_value(
    plan: NetworkPlan, timings: Mapping[ChainId, BlockTiming], parameter_set: Parameters
) -> str:
    """Return the price at which a parameter set values bonds, and the source of that price."""
    if plan.set != "main":
        source = "the set's bond_per_unit"
    elif plan.native_e8:
        source = "native_usd"
        if feed_e8 := native_price(dataclasses.replace(plan, native_e8=0), timings):
            source += f"; the plan's feed reports {price_dollars(feed_e8)}"
    elif native_price(plan, timings):
        source = "the plan's feed"
    else:
        source = "an assumption, because the plan has no feed for it: set native_usd"
    return f"{bond_value(parameter_set)}, from {source}"


def bond_value_warning(plan: NetworkPlan, timings: Mapping[ChainId, BlockTiming]) -> str:
    """Return a warning if `native_usd` is far from the plan's feed, or else an empty text."""
    feed_e8 = native_price(dataclasses.replace(plan, native_e8=0), timings)
    low, high = sorted((plan.native_e8, feed_e8))
    if plan.set != "main" or not low or 100 * high <= (100 + MAX_DEVIATION_PERCENT) * low:
        return ""
    stated, fed = map(price_dollars, (plan.native_e8, feed_e8))
    effect = "small" if plan.native_e8 > feed_e8 else "large"
    return (
        f"native_usd is {stated}, but the plan's feed reports {fed}, so fines and bond locks are"
        f" too {effect}. Before deployment, correct or remove native_usd; afterwards, propose a"
        " new bond_per_unit."
    )


def free_coins_warning(plan: NetworkPlan) -> str:
    """Return a warning if test coins are collateral beside a known public chain, or else ""."""
    real = [chain.id for chain in plan.chains if chain.id in FACTS]
    free = {ledger.spec.ledger for ledger in plan.ledgers} - {"bitcoin", "litecoin"}
    if not (real and free):
        return ""
    return f"the coins of {min(free)} are free, but count as collateral on chain {real[0]}."


def equal_venues(plan: NetworkPlan) -> Iterator[str]:
    """Yield a fault for each venue that could get another's address, and so share its pool."""
    first: dict[object, ChainId] = {}
    for chain in plan.chains:
        arguments = chain.new_markets([1] * len(chain.markets)), chain.sequencer, chain.fill_fee
        other = first.setdefault((arguments, *(one.feed for one in chain.markets)), chain.id)
        if chain.markets and other != chain.id:
            yield (
                f"the venues of chains {other} and {chain.id} would share one address and pool:"
                " change the fill_fee of one by 1"
            )


def bond_value(parameter_set: Parameters) -> str:
    """Return the price at which a parameter set values bonds; `bond_per_unit` is wei per µUSD."""
    dollars = 10**18 / PPM / parameter_set.competition.bond_per_unit
    return f"${dollars:,.6g} for one native token of the hub"


def faults(
    plan: NetworkPlan, timings: Mapping[ChainId, BlockTiming], parameter_set: Parameters
) -> Iterator[str]:
    """Yield each reason why the plan cannot work, with the two conflicting values."""
    limits, clearing = parameter_set.breakers, parameter_set.clearing
    if 0 < len(parameter_set.rotation.admitted) < plan.committee_size:
        yield f"rotation.admitted lists fewer keepers than the committee_size {plan.committee_size}"
    native = native_symbol(plan.hub)
    if plan.set == "main" and native not in ("", "ETH") and not native_price(plan, timings):
        yield f"bonds are in {native}, for which the plan has no feed: set native_usd to its price"
    for asset in clearing.settlement_assets:
        prices = [
            timings[chain.id].prices_e8.get(token.feed, 0)
            for chain in plan.chains
            for token in chain.tokens
            if symbol(token.symbol) == asset
        ]
        # A set may give a dollar token an underlying of its own. `wrong_feed` checks the others.
        is_near_dollar = prices and all(price in DOLLAR_RANGE_E8 for price in prices)
        if parameter_set.margin.asset_of[asset].underlying != symbol(DOLLAR) and not is_near_dollar:
            yield (
                f"transfers would value the settlement asset {symbol_text(asset)} at one dollar,"
                f" but its underlying is not {DOLLAR}, and its feeds do not report about $1"
            )
    for chain in plan.chains:
        timing = timings[chain.id]
        where = f"chain {chain.id}"
        final = f"its blocks are final after {timing.final_s} s"
        if not timing.has_block_history:
            yield (
                f"{where}: contracts cannot read block hashes (EIP-2935) as far back as its final"
                " block, so a false block cannot be challenged"
            )
        needed_s = timing.final_s + DELIVERY_S
        too_short = f"{final} and a decision takes {DELIVERY_S} s more"
        # The delay varies between two measurements, so the advice allows for a longer one.
        advised_s = max(2 * timing.final_s, timing.final_s + 5)
        for name in ("credit", "release", "transfer"):
            lifetime = getattr(clearing, f"{name}_blocks")
            if lifetime < needed_s:
                yield (
                    f"{where}: a {name} expires after {lifetime} s, but {too_short}:"
                    f" set clearing.{name}_blocks to {advised_s + DELIVERY_S} or more"
                )
        if limits.state_soft_age_s < needed_s:
            yield (
                f"{where}: state is stale after {limits.state_soft_age_s} s, but {too_short}:"
                f" set breakers.state_soft_age_s to {advised_s + DELIVERY_S} or more"
            )
        declared = parameter_set.margin.chain_of.get(chain.id)
        if declared is None:
            yield f"{where}: the parameter set has no entry for it in margin.chains"
        elif declared.finality_s < timing.final_s:
            yield (
                f"{where}: margins assume finality after {declared.finality_s} s, but {final}:"
                f" set its finality_s in margin.chains to {advised_s} or more"
            )
        assets = parameter_set.margin.asset_of
        for token in chain.tokens:
            if symbol(token.symbol) not in assets:
                yield f"{where}: the set has no collateral {token.symbol}"
        for fault in market_faults(chain, timing, parameter_set):
            yield f"{where}: {fault}"
        feeds = [(listed.symbol, listed.feed, listed.heartbeat_s) for listed in chain.tokens]
        feeds += [
            (symbol_text(listed.symbol), listed.feed, listed.heartbeat_s)
            for listed in chain.markets
        ]
        for coin in plan.extra_feeds(chain.id):
            feeds.append((symbol_text(coin.market), coin.address, coin.heartbeat_s))
            if coin.market not in assets and coin not in plan.hub_feeds:
                yield f"the set has no collateral {symbol_text(coin.market)}: use a file as `set`"
        for name, feed, heartbeat in feeds:
            reported = timing.descriptions.get(feed, ""), timing.prices_e8.get(feed, 0)
            if mismatch := wrong_feed(parameter_set.margin, name, *reported):
                yield f"{where}: {mismatch}"
            age_s = timing.feed_age_s.get(feed, 0)
            if age_s is None:
                yield f"{where}: 0x{feed.hex()} is not a price feed for {name}"
            elif age_s > heartbeat + limits.oracle_age_s:
                yield (
                    f"{where}: the feed of {name} was last updated {age_s} s ago, but its"
                    f" heartbeat is {heartbeat} s"
                )
