"""Describe how many liquidations, credits and withdrawals a planned network can decide an hour.

Each figure is the lowest of the protocol's limits. It assumes that every member bids and relays,
with enough bond, gas and processor time.
"""

from collections.abc import Mapping

from keeper.common.units import PPM, ChainId, ceil_div
from keeper.network.deploy.block_timing import BlockTiming
from keeper.network.deploy.network_plan import NetworkPlan
from keeper.settings.network import NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.settings.parameters.capacity import HOUR_S, MAX_IN_FLIGHT, queue_size
from keeper.settings.rules import RULE_SETS, Rules, rules_of
from keeper.snapshot import clock
from keeper.snapshot.bounds import shared_reserve
from keeper.snapshot.clearing import credit, release
from keeper.snapshot.competition.bids import MAX_BIDS
from keeper.snapshot.competition.turns import sends_in_turn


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
    # A decision is mined in the next block, and an award once its winner's turn has begun.
    in_flight_s = timing.final_s + competition.start_blocks + ceil_div(timing.block_ms, 1000)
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
    return rows
