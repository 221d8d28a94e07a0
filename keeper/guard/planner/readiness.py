"""Set an account's trigger and target, and judge whether its funds would suffice in a crash."""

from collections import defaultdict
from collections.abc import Mapping

from keeper.common.formatting import duration, ratio, round_up
from keeper.common.units import NO_DEBT, PPM, USD, ceil_div
from keeper.guard.planner.model import (
    ANY_OWN_FUNDS,
    AccountPlan,
    PlanInProgress,
    PlannedAccount,
)
from keeper.guard.planner.sources import (
    MINOR_DIVISOR,
    REACTION_S,
    as_repayment,
    ceiling,
    funds_of,
    is_late,
    refusal_of,
    too_costly,
    unpaid_debt,
)
from keeper.guard.port import FundingSource
from keeper.guard.rescue import RescueMethod
from keeper.venues.loans.position import Position, to_unwind


def set_levels(
    draft: PlanInProgress, reserves: Mapping[str, int], exposure: Mapping[str, int]
) -> None:
    """Set trigger and target by the slowest source that the account needs for one full rescue."""
    state, settings = draft.account.state, draft.account.settings
    draft.trigger, draft.target = settings.trigger_and_target(state.rule, 0)
    unused: dict[str, int] = {}
    repaid: dict[bytes, int] = {}
    by_bound: dict[int, int] = defaultdict(int)
    seconds = 0
    left = {
        key: amount * state.debt // max(exposure[key], 1)
        for source in draft.ranked
        for key, amount in source.shared_limits
    }
    for source in draft.ranked:
        whole = reserves[source.reserve] * state.debt // max(exposure[source.reserve], 1)
        if source.reserve in unused and unused[source.reserve] < USD:
            continue
        if by_bound.get(NO_DEBT, 0) < min(_full_rescue(draft), draft.budget.left):
            seconds = source.seconds + REACTION_S
            draft.trigger, draft.target = settings.trigger_and_target(state.rule, seconds)
        funds, price_ppm = unused.get(source.reserve, whole), _price_at_trigger(draft, source)
        limits = (left[key] for key, _ in source.shared_limits)
        today = min(funds, max(source.backing, source.capacity), *limits)
        # A reserve counts once, but another order can swap what a supply cap leaves of it.
        unused[source.reserve] = funds - today if source.threshold_ppm else 0
        draft.shares.append((source, today))
        share = today * price_ppm // PPM
        share = min(share, source.capacity_at(price_ppm), unpaid_debt(state, source, repaid))
        repaid[source.repays] = repaid.get(source.repays, 0) + share
        for key, _ in source.shared_limits:
            left[key] -= share * PPM // max(price_ppm, 1)
        repayment = as_repayment(draft, source, _with_debt(draft, share))
        by_bound[source.below_ppm if is_late(state, source) else NO_DEBT] += repayment
        draft.share += repayment
    if draft.ranked:
        draft.trigger = min(draft.trigger, max(source.below_ppm for source in draft.ranked))
        draft.target = min(draft.target, max(map(ceiling, draft.ranked)))
    draft.full_rescue = _full_rescue(draft)
    if (bound := _bound_of_funds(draft, by_bound)) < (needed := state.rule.level(seconds)):
        draft.warnings.append(
            f"its orders act only below {ratio(bound)}, and funds that take"
            f" {duration(seconds)} need {ratio(needed)}"
        )


def _full_rescue(draft: PlanInProgress) -> int:
    state = draft.account.state
    if isinstance(state, Position) and state.health_ppm < NO_DEBT:
        health = min(state.health_ppm, draft.trigger)
        return to_unwind(state.debt_at(health), health, draft.target, 0, 0)
    if draft.trigger < state.health_ppm < NO_DEBT:
        # Assume the price fall that brings the account down to its trigger.
        state = state.shocked(PPM - draft.trigger * PPM // state.health_ppm)
    return state.needs(ANY_OWN_FUNDS, draft.target)


def _bound_of_funds(draft: PlanInProgress, by_bound: Mapping[int, int]) -> int:
    """Return the health factor below which enough funds for one rescue may be used."""
    missing = min(draft.full_rescue, draft.budget.left, draft.share)
    for bound in sorted(by_bound, reverse=True):
        if (missing := missing - by_bound[bound]) <= 0:
            return min(bound, draft.trigger)
    return NO_DEBT


def _price_at_trigger(draft: PlanInProgress, source: FundingSource) -> int:
    """Return the part of their value that a source's funds still have when they are needed."""
    state, level = draft.account.state, min(draft.trigger, source.below_ppm)
    return state.price_at(source.asset, level) if isinstance(state, Position) else PPM


def _with_debt(draft: PlanInProgress, value: int) -> int:
    """Return a value at the trigger if it moves with the debt, which rises for a short."""
    state = draft.account.state
    if not isinstance(state, Position) or not state.debt:
        return value
    return value * state.debt_at(draft.trigger) // state.debt


def crash_warnings(draft: PlanInProgress, reserves: Mapping[str, int]) -> list[str]:
    """Name the sources that a crash's fees rule out, unless the others cover a full rescue."""
    state, needed = draft.account.state, min(draft.full_rescue, draft.budget.left)
    if not any(source.crash_surcharge or source.crash_minimum for source in draft.account.sources):
        return []
    usable: dict[str, int] = {}
    refusals = []
    for source in draft.ranked:
        funds = min(funds_of(source, reserves), draft.budget.left)
        minimum = max(source.minimum, source.crash_minimum)
        amount = min(max(needed, minimum), funds)
        cost = source.cost(amount) + source.crash_surcharge
        if not (refusal := refusal_of(state, source, amount, minimum, cost)):
            funds = _with_debt(draft, funds * _price_at_trigger(draft, source) // PPM)
            usable[source.reserve] = max(
                usable.get(source.reserve, 0), as_repayment(draft, source, funds)
            )
            if sum(usable.values()) >= needed:
                return []
        elif funds * MINOR_DIVISOR > needed:  # anyone can send dust to the guard's account
            refusals.append(refusal)
    sales = [
        too_costly(
            state,
            source,
            source.cost(min(draft.full_rescue, source.capacity)) + source.crash_surcharge,
        )
        for source in draft.account.sources
        if source.method is RescueMethod.UNWIND and source.capacity > 0 and not source.unusable
    ]
    return [f"at a crash's fee, {text}" for text in refusals + (sales if all(sales) else [])]


def needed_limit(account: PlannedAccount, decision: AccountPlan) -> int:
    """Return a daily limit in whole dollars that allows one more full rescue, with 1 % for fees."""
    used = account.budget.after(decision.lost_limit).spent
    dollars = ceil_div(used + decision.full_rescue * 101 // 100, USD)
    return max(round_up(dollars), 1)
