"""Decide how far the planner may reduce an endangered leg. No I/O.

A leg is reduced only up to its group's limit, only at an acceptable price, and only as far as the
other side can follow. A side that was unable to follow must first prove that it can. A leg without
a passed order test proves that by following one slice.
"""

from collections.abc import Collection
from dataclasses import replace
from decimal import Decimal

from keeper.common.formatting import percent
from keeper.common.units import PPM
from keeper.guard.margin.causes import AFTER_A_MOVE
from keeper.guard.margin.group_status import GroupStatus, HedgeInputs
from keeper.guard.margin.groups import GroupSide, HedgeGroup, LegState
from keeper.guard.margin.prices import least_reduction
from keeper.guard.margin.rule import GROWTH_BANDS, MIN_ORDER, RECENT_S, SHRUNK_PPM, SLICES
from keeper.guard.port import FundingSource
from keeper.guard.portfolio.view import micro
from keeper.guard.rescue import RescueState
from keeper.venues.margin_account import ONE, ZERO

WAITING = "it waits for the other side"
"""Starts the reason of a reduction that is unusable only because the other side cannot follow."""


def obstacle_of(state: LegState, fresh: Collection[bytes]) -> str:
    """Return why a leg cannot follow now, or an empty string."""
    return state.obstacle or ("" if state.leg.account in fresh else "it has no current reading")


def follow_problem(state: LegState, fresh: Collection[bytes]) -> str:
    """Return a clause about a leg that cannot follow, or not fully, or not certainly."""
    venue = state.leg.venue
    if obstacle := obstacle_of(state, fresh):
        return f"{venue} cannot follow its partner: {obstacle}"
    if state.is_loan:
        return state.loan_limit and f"{venue} cannot fully follow its partner: {state.loan_limit}"
    warning = state.source.warning if state.source else ""
    return warning and f"{venue} may be unable to follow its partner: {warning}"


def _is_untested(state: LegState, inputs: HedgeInputs) -> bool:
    """Return whether neither an order test nor a recent fill shows that a leg can follow."""
    if state.source is None or state.is_loan or not state.source.warning:
        return False
    return not any(
        (rescue.account, rescue.source) == (state.leg.account, state.source.id)
        and rescue.state is RescueState.DONE
        and 0 <= inputs.now_s - rescue.ended_s < RECENT_S
        for rescue in inputs.rescues
    )


def allowed_reduction(
    group: HedgeGroup,
    state: LegState,
    source: FundingSource,
    side: GroupSide,
    other: GroupSide,
    inputs: HedgeInputs,
) -> FundingSource:
    """Return a reduction within the group's limit, and within what the other side can follow."""
    scale = min(group.matched_ppm, micro(side.scale))
    left = scale - (PPM - group.max_reduce_ppm) * group.peak_ppm // PPM
    if group.max_reduce_ppm >= PPM:  # also the part that has no record yet
        left = micro(side.scale) + SHRUNK_PPM
    used_up = f"the group's limit of {percent(group.max_reduce_ppm)} is used up"
    if group.max_reduce_ppm and not (side.held or other.held or group.excess_ppm):
        used_up += "; `keeper guard pair` renews it"
    headrooms = [(Decimal(left) / PPM, used_up)]
    # The pause after a failed order ends without any evidence that the next one will be filled.
    stall = inputs.previous.get(group.id, GroupStatus(group)).stall_of(other)
    stuck = [
        (leg, cause)
        for leg in other.legs
        if leg.size and (cause := obstacle_of(leg, inputs.fresh) or (stall and stall[0]))
    ]
    if stuck and not group.one_sided:
        causes = "; ".join(f"{leg.leg.venue} could not follow: {cause}" for leg, cause in stuck)
        headroom = side.scale - sum(leg.size for leg, _ in stuck) / other.declared
        headrooms.append((headroom, f"{WAITING}: {causes}"))
    untested = [leg for leg in other.legs if leg.size and _is_untested(leg, inputs)]
    band = group.band_at([*side.legs, *other.legs], state.price)
    if untested and not group.one_sided and (value := side.value(ONE, state.price)):
        # The other side would not follow a slice that ends inside the band.
        one_slice = max(min(side.scale, other.scale) / SLICES, (GROWTH_BANDS + ONE) * band / value)
        doubted = untested + [leg for leg, _ in stuck if leg not in untested]
        kept = sum(leg.size for leg in doubted) / other.declared - group.excess(other, side, band)
        causes = "; ".join(follow_problem(leg, inputs.fresh) for leg in untested)
        headrooms.append((side.scale - kept + one_slice, f"{WAITING}: {causes}"))
        if all(leg.source and leg.source.limitation for leg in other.legs if leg.size):
            source = replace(source, limitation=causes)
    loans = [leg for leg in other.legs if leg.loan_limit and not obstacle_of(leg, inputs.fresh)]
    if loans and not group.one_sided:
        sizes = {leg.leg: leg.unsellable for leg in loans} | {leg.leg: leg.size for leg, _ in stuck}
        kept = sum(sizes.values(), ZERO) / other.declared - group.excess(other, side, band)
        causes = "; ".join(follow_problem(leg, inputs.fresh) for leg in loans)
        headrooms.append((side.scale - kept, f"{WAITING}: {causes}"))
    if other.moved and not group.one_sided:
        kept = other.moved + sum(leg.size for leg, _ in stuck) / other.declared
        cause = f"holdings outside the group have replaced it; {AFTER_A_MOVE}"
        headrooms.append((side.scale - kept, f"{WAITING}: {cause}"))
    loop = other.loop or side.loop
    if loop and not group.one_sided:
        headrooms.append((ZERO, f"{WAITING}: {loop}"))
    headroom, reason = min(headrooms)
    capacity = side.value(headroom, state.price)
    least = least_reduction(inputs.readings[state.leg.account].state, source)
    least = least and max(least, MIN_ORDER)
    if not (group.always_wait or loop):
        capacity = max(capacity, min(least, side.value(headrooms[0][0], state.price)))
    if state.off_price and least < capacity:
        capacity, reason = least, state.off_price
    elif state.depth is not None:
        capacity = min(capacity, max(state.depth, least))
    if capacity < min(MIN_ORDER, source.capacity):
        return replace(source, unusable=source.unusable or reason)
    return replace(source, capacity=min(source.capacity, capacity))
