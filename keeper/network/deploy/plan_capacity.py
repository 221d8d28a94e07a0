"""Describe how many liquidations, credits and withdrawals a planned network can decide an hour.

Each figure is the lowest of the protocol's limits. It assumes that every member bids and relays,
with enough gas and processor time. The locked bonds depend on the size of the liquidations, so
further rows give them for `EXAMPLE_UUSD`. A plan's `liquidations_per_s` raises the parameters among
these limits.
"""

from collections.abc import Mapping
from dataclasses import replace

from keeper.common.errors import ConfigError
from keeper.common.units import PPM, ChainId, ceil_div
from keeper.network.deploy.block_timing import BlockTiming
from keeper.network.deploy.network_plan import NetworkPlan
from keeper.settings.parameters import Parameters
from keeper.settings.parameters.capacity import (
    HOUR_S,
    queue_size,
)
from keeper.snapshot import clock
from keeper.snapshot.clearing import credit, release, transfer
from keeper.snapshot.clearing.open_interest import liquidatable_value
from keeper.snapshot.competition.bids import MAX_BIDS
from keeper.snapshot.competition.tasks.task import bond_lock
from keeper.snapshot.competition.turns import sends_in_turn

EXAMPLE_UUSD = 5_000 * PPM
"""The value that one liquidation closes in the plan's examples."""


def _in_flight_s(timing: BlockTiming, parameters: Parameters) -> int:
    """Return the time from an award to its finality. It is mined early in its winner's turn."""
    return timing.final_s + parameters.competition.start_blocks + ceil_div(timing.block_ms, 1000)


def _turn_s(timing: BlockTiming, parameters: Parameters) -> int:
    """Return the time in which only an award's winner may execute it."""
    blocks_s = ceil_div(clock.TURN_BLOCKS * timing.block_ms, 1000)
    return max(parameters.competition.exclusive_blocks, clock.TURN_S, blocks_s)


def per_hour(
    plan: NetworkPlan, timing: BlockTiming, parameters: Parameters, chain: ChainId
) -> dict[str, int]:
    """Return kind → the awards, credits and releases that one chain can sustain in an hour."""
    competition, views = parameters.competition, 1000 * HOUR_S // plan.tick_ms
    turn_s, in_flight_s = _turn_s(timing, parameters), _in_flight_s(timing, parameters)
    held = min(competition.open_awards, sends_in_turn(turn_s, timing.block_ms))
    held_s = min(in_flight_s, competition.start_blocks + turn_s)
    by_keepers = plan.committee_size * held * HOUR_S // held_s
    by_views = {
        "Award": min(
            MAX_BIDS * views, by_keepers
        ),  # keepers with one policy bid for the same tasks
        "Credit": credit.MAX_PER_VIEW * views,
        "Release": release.MAX_PER_VIEW * views,
    }

    return {
        kind: min(most, queue_size(parameters, kind, chain) * HOUR_S // in_flight_s)
        for kind, most in by_views.items()
    }


def with_liquidation_rate(base: Parameters, plan: NetworkPlan) -> Parameters:
    """Return a set whose limits on awards and transfers allow the plan's rate. None gets stricter.

    The result depends on no measurement, so a deployed network can be verified on any day.
    """
    if not (rate := plan.liquidations_per_s):
        return base
    competition, clearing = base.competition, base.clearing
    # An award counts against its winner until the first view after its turn.
    turn_s = max(competition.exclusive_blocks, clock.TURN_S)
    held_ms = 1000 * (competition.start_blocks + turn_s) + plan.tick_ms
    held = ceil_div(rate * held_ms, 1000 * plan.committee_size)
    # A transfer pays each liquidated account's loss.
    netting_ticks = max(1, 1000 * transfer.MAX_PER_VIEW // (rate * plan.tick_ms))
    return replace(
        base,
        competition=replace(
            competition,
            open_awards=max(competition.open_awards, held),
            awards_per_hour=max(competition.awards_per_hour, rate * HOUR_S),
        ),
        clearing=replace(
            clearing,
            netting_ticks=min(clearing.netting_ticks, netting_ticks),
            transfers_per_hour=max(clearing.transfers_per_hour, rate * HOUR_S),
        ),
    )


def validate_rate(
    plan: NetworkPlan, timings: Mapping[ChainId, BlockTiming], parameters: Parameters
) -> None:
    """Check that a new network's venues together can sustain the plan's `liquidations_per_s`.

    Raises:
        ConfigError: a limit of the rules gives a lower rate.
    """
    rate, competition = plan.liquidations_per_s, parameters.competition
    if rate * plan.tick_ms > 1000 * MAX_BIDS:
        raise ConfigError(
            f"liquidations_per_s is {rate}, but a round has {MAX_BIDS} bids, so a tick of"
            f" {plan.tick_ms} ms allows {1000 * MAX_BIDS // plan.tick_ms}",
            remedy=f"lower the rate, or set tick_ms to {1000 * MAX_BIDS // rate} or less",
        )
    # The venues share `open_awards`, and the one with the shortest turns makes the most of it.
    free_s, total, limits = plan.committee_size * competition.open_awards * HOUR_S, 0, []
    for chain, timing in sorted(_venues(plan, timings), key=lambda venue: venue[1].block_ms):
        held_s = competition.start_blocks + _turn_s(timing, parameters)
        alone = per_hour(plan, timing, parameters, chain)["Award"]
        awards = min(alone, free_s // held_s)
        free_s, total = free_s - awards * held_s, total + awards
        places = queue_size(parameters, "Award", chain)
        limits.append(
            f"chain {chain} holds {places:,} awards, each for the {timing.final_s:,} s to finality"
            if awards == places * HOUR_S // _in_flight_s(timing, parameters)
            else f"on chain {chain}, {plan.committee_size} members can send"
            f" {awards / HOUR_S:.1f} a second in blocks of {timing.block_ms / 1000:g} s"
        )
    if total < rate * HOUR_S:
        raise ConfigError(
            f"liquidations_per_s is {rate}, but the venues allow {total // HOUR_S}:"
            f" {'; '.join(limits)}",
            remedy="lower the rate, or add a faster venue; if sending is the limit, a larger"
            " committee_size also helps",
        )


def _venues(
    plan: NetworkPlan, timings: Mapping[ChainId, BlockTiming]
) -> list[tuple[ChainId, BlockTiming]]:
    return [(chain.id, timings[chain.id]) for chain in plan.chains if chain.markets]


def _locked_usd(awards_per_hour: int, in_flight_s: int, parameters: Parameters) -> int:
    """Return the bonds that a rate of awards locks if each winner bids the highest bonus."""
    price = EXAMPLE_UUSD * parameters.liquidation.bonus_max_ppm // PPM
    lock = bond_lock(EXAMPLE_UUSD, price, parameters) // parameters.competition.bond_per_unit
    return ceil_div(lock * awards_per_hour * in_flight_s, HOUR_S * PPM)


def _rate_rows(
    plan: NetworkPlan, timings: Mapping[ChainId, BlockTiming], parameters: Parameters
) -> dict[str, str]:
    """Return the bonds that the plan's rate needs, and whether transfers keep up with it."""
    if not (rate := plan.liquidations_per_s):
        return {}
    in_flight_s = max(_in_flight_s(timing, parameters) for _, timing in _venues(plan, timings))
    dollars = _locked_usd(rate * HOUR_S, in_flight_s, parameters)
    wei = dollars * PPM * parameters.competition.bond_per_unit
    rows = {
        "bonds for the planned rate": (
            f"{rate} liquidations a second of ${EXAMPLE_UUSD // PPM:,} each lock up to"
            f" ${dollars:,}, so each of {plan.committee_size} members needs a bond of"
            f" {ceil_div(wei, plan.committee_size * 10**18):,} in the hub's native token"
        ),
    }
    transfers_per_hour = sum(
        queue_size(parameters, "Transfer", chain) * HOUR_S // _in_flight_s(timing, parameters)
        for chain, timing in _venues(plan, timings)
    )
    if transfers_per_hour < rate * HOUR_S:
        rows["transfers at the planned rate"] = (
            f"the venues' chains sustain {transfers_per_hour / HOUR_S:.1f} transfers a second, so"
            " after a long burst, losses in collateral there and the gains that they pay wait"
        )
    return rows


def _example(awards_per_hour: int, timing: BlockTiming, parameters: Parameters) -> str:
    bonds = _locked_usd(awards_per_hour, _in_flight_s(timing, parameters), parameters)
    return (
        f"{awards_per_hour:,} an hour at ${EXAMPLE_UUSD // PPM:,} each lock up to ${bonds:,} of the"
        " keepers' bonds"
    )


def _open_interest_text(plan: NetworkPlan, parameters: Parameters) -> str:
    least = liquidatable_value(parameters, [plan.min_bond] * plan.committee_size) // PPM
    return (
        f"${round(least, -2):,} with {plan.committee_size} minimum bonds. Keepers allow no more"
        " open interest than the members' bonds can liquidate, whatever the pools hold"
    )


def describe(
    plan: NetworkPlan,
    timings: Mapping[ChainId, BlockTiming],
    parameters: Parameters,
) -> dict[str, str]:
    """Return a row for each chain's capacity, and one for the limit on open interest."""
    rows = {}
    for chain in plan.chains:
        rates = per_hour(plan, timings[chain.id], parameters, chain.id)
        parts = [f"{rates['Award']:,} liquidations", f"{rates['Credit']:,} credits"]
        parts = parts if chain.markets else []
        parts += [f"{rates['Release']:,} withdrawals"] if chain.tokens else []
        if parts:
            rows[f"capacity of chain {chain.id}"] = f"{', '.join(parts)} an hour"
        if chain.markets:
            example = _example(rates["Award"], timings[chain.id], parameters)
            rows[f"liquidations on chain {chain.id}"] = example
    if _venues(plan, timings):
        rows["bonds can liquidate"] = _open_interest_text(plan, parameters)
    return rows | _rate_rows(plan, timings, parameters)
