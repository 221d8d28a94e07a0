"""Describe how many liquidations, credits and withdrawals a planned network can decide an hour.

Each figure is the lowest of the protocol's limits. It assumes that every member bids and relays,
with enough gas and processor time. The limit on liquidated value and the bonds depend on the size
of the liquidations, so further rows give them for `EXAMPLE_UUSD`.
"""

from collections.abc import Iterator, Mapping
from dataclasses import replace

from keeper.common.units import PPM, ChainId, ceil_div
from keeper.network.deploy.block_timing import BlockTiming
from keeper.network.deploy.network_plan import NetworkPlan
from keeper.settings.network import NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.settings.parameters.capacity import (
    HOUR_S,
    MAX_IN_FLIGHT,
    Pool,
    queue_size,
    with_liquidation_limit,
)
from keeper.settings.rules import RULE_SETS, Rules, rules_of
from keeper.snapshot import clock
from keeper.snapshot.bounds import shared_reserve
from keeper.snapshot.clearing import credit, release
from keeper.snapshot.competition.bids import MAX_BIDS
from keeper.snapshot.competition.task import bond_lock
from keeper.snapshot.competition.turns import sends_in_turn

EXAMPLE_UUSD = 5_000 * PPM
"""The value that one liquidation closes in the plan's examples."""


def _in_flight_s(timing: BlockTiming, parameters: Parameters) -> int:
    """Return the time from an award to its finality. It is mined early in its winner's turn."""
    return timing.final_s + parameters.competition.start_blocks + ceil_div(timing.block_ms, 1000)


def per_hour(
    plan: NetworkPlan, timing: BlockTiming, parameters: Parameters, rules: Rules, chain: ChainId
) -> dict[str, int]:
    """Return kind → the awards, credits and releases that one chain can sustain in an hour."""
    competition, views = parameters.competition, 1000 * HOUR_S // plan.tick_ms
    turn_s = max(
        competition.exclusive_blocks,
        clock.TURN_S,
        ceil_div(clock.TURN_BLOCKS * timing.block_ms, 1000),
    )
    in_flight_s = _in_flight_s(timing, parameters)
    held, held_s = competition.open_awards, in_flight_s
    if rules.counts_awards_in_turn:
        held = min(held, sends_in_turn(turn_s, timing.block_ms))
        held_s = min(held_s, competition.start_blocks + turn_s)
    by_keepers = plan.committee_size * held * HOUR_S // held_s
    by_views = {
        "Award": min(
            MAX_BIDS * views, by_keepers
        ),  # keepers with one policy bid for the same tasks
        "Credit": credit.MAX_PER_VIEW * views,
        "Release": release.MAX_PER_VIEW * views,
    }

    def places(kind: str) -> int:
        shared = MAX_IN_FLIGHT[kind] - shared_reserve(rules, kind)
        return queue_size(parameters, kind, chain) if rules.chain_queues else shared

    return {
        kind: min(most, places(kind) * HOUR_S // in_flight_s) for kind, most in by_views.items()
    }


def _example(awards_per_hour: int, timing: BlockTiming, parameters: Parameters) -> str:
    """Return what the limit on liquidated value and the bonds make of a chain's rate of awards."""
    liquidation = parameters.liquidation
    by_value = liquidation.window_value * HOUR_S // (liquidation.window_blocks * EXAMPLE_UUSD)
    slowed = by_value * parameters.breakers.slow_window_ppm // PPM
    price = EXAMPLE_UUSD * liquidation.bonus_max_ppm // PPM
    lock = bond_lock(EXAMPLE_UUSD, price, parameters) // parameters.competition.bond_per_unit
    rate = min(awards_per_hour, by_value)
    bonds = ceil_div(lock * rate * _in_flight_s(timing, parameters), HOUR_S * PPM)
    return (
        f"{rate:,} an hour in one market at ${EXAMPLE_UUSD // PPM:,} each, or"
        f" {min(rate, slowed):,} while a breaker slows them; that rate locks up to ${bonds:,} of"
        " the keepers' bonds"
    )


def _smaller_pools(plan: NetworkPlan, parameters: Parameters) -> Iterator[tuple[ChainId, int]]:
    """Yield each venue whose own pool would give at most half the limit, with that limit."""
    default = Parameters.devnet().liquidation.window_value
    least = replace(parameters, liquidation=replace(parameters.liquidation, window_value=default))
    for chain in plan.chains:
        if chain.markets and chain.id in parameters.margin.chain_of:
            gap_ppm = min(market.gap_ppm for market in chain.markets)
            own = with_liquidation_limit(least, [Pool(chain.id, chain.pool_usd * PPM, gap_ppm)])
            if 2 * own.liquidation.window_value <= parameters.liquidation.window_value:
                yield chain.id, own.liquidation.window_value


def describe(
    plan: NetworkPlan,
    timings: Mapping[ChainId, BlockTiming],
    parameters: Parameters,
    deployed: NetworkSpec | None = None,
) -> dict[str, str]:
    """Return a row for each chain's capacity, and one for the limit on liquidated value.

    A deployed network is described by the rule set with which it was founded.
    """
    rows, rule_set = {}, deployed.rule_set if deployed else RULE_SETS[-1]
    for chain in plan.chains:
        rates = per_hour(plan, timings[chain.id], parameters, rules_of(rule_set), chain.id)
        parts = [f"{rates['Award']:,} liquidations", f"{rates['Credit']:,} credits"]
        parts = parts if chain.markets else []
        parts += [f"{rates['Release']:,} withdrawals"] if chain.tokens else []
        if parts:
            rows[f"capacity of chain {chain.id}"] = (
                f"{', '.join(parts)} an hour under rule set {rule_set}"
            )
        if chain.markets:
            example = _example(rates["Award"], timings[chain.id], parameters)
            rows[f"liquidations on chain {chain.id}"] = example
    liquidation = parameters.liquidation
    dollars = liquidation.window_value // PPM
    slowed = dollars * parameters.breakers.slow_window_ppm // PPM
    if plan.set not in ("main", "devnet"):
        source = "the set's window_value"
    elif any(chain.pool_usd for chain in plan.chains):
        source = "enough to close what pool_usd can back within the latency that margins cover"
    else:
        source = "the default: set pool_usd to raise it"
    rows["liquidation limit"] = (
        f"${dollars:,} a market in {liquidation.window_blocks:,} s, or ${slowed:,} while a breaker"
        f" slows liquidations; {source}"
    )
    for chain_id, own in _smaller_pools(plan, parameters):
        rows[f"warning for chain {chain_id}"] = (
            f"all chains share the liquidation limit, which is {liquidation.window_value // own:,}"
            f" times the ${own // PPM:,} that this chain's pool_usd gives, so it protects this"
            " chain's traders less from a wrong price"
        )
    return rows
