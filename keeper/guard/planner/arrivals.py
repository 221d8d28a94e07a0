"""Fit the repayments of loans to the transfers that are on their way to a shared reserve.

A protection order applies only below its bound. A partial repayment that lifts a loan above that
bound would end its rescue early, and leave the funds of a later transfer unused.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace

from keeper.common.units import PPM, USD
from keeper.guard.planner.model import ANY_OWN_FUNDS, PlanInProgress
from keeper.guard.planner.sources import MIN_COST_MULTIPLE, REACTION_S, funds_of
from keeper.guard.port import FundingSource
from keeper.guard.rescue import RescueMethod
from keeper.venues.loans.position import Position

REST_DIVISOR = 10
"""A rescue that lacks less than this fraction gets no further transfer, since prices move."""


def _routes(draft: PlanInProgress) -> list[FundingSource]:
    """Return a loan's transfers whose funds a further action must use: its orders', if any."""
    sources = draft.account.sources if isinstance(draft.account.state, Position) else ()
    routes = [source for source in sources if source.destination]
    return [route for route in routes if route.order] or routes


def _incoming(draft: PlanInProgress) -> int:
    return draft.account.usage.incoming - draft.account.usage.incoming_repayment


def is_imminent(draft: PlanInProgress) -> bool:
    """Return whether an account is too close to its liquidation to wait for a transfer."""
    state = draft.account.state
    return state.health_ppm < (PPM + state.rule.unwind_below_ppm) // 2


def can_wait(draft: PlanInProgress, reserve: str, claim: int, reserves: Mapping[str, int]) -> bool:
    """Return whether a loan can leave a reserve to others, since a transfer serves it in time."""
    state = draft.account.state
    routes = [route for route in _routes(draft) if route.destination == reserve]
    if not routes or is_imminent(draft):
        return False
    if draft.endangered or draft.finishing:
        return _incoming(draft) >= claim - claim // REST_DIVISOR
    return any(
        not route.unusable
        and funds_of(route, reserves) >= claim
        and state.health_ppm >= state.rule.level(route.seconds + REACTION_S)
        for route in routes
    )


def share_incoming(drafts: Sequence[PlanInProgress]) -> None:
    """Count what a transfer brings beyond its own loan's need for the other loans of its reserve.

    A keeper cannot tell for which loan another keeper has sent a transfer.
    """
    surplus = Counter[str]()
    for draft in sorted(drafts, key=lambda draft: not _incoming(draft)):
        reserves = {route.destination for route in _routes(draft)}
        if len(reserves) != 1:
            draft.awaited = _incoming(draft)
            continue
        (reserve,), missing = reserves, 0
        if draft.endangered or draft.finishing:
            missing = max(draft.account.state.needs(ANY_OWN_FUNDS, draft.target) - draft.covered, 0)
        surplus[reserve] += _incoming(draft)
        draft.awaited = min(missing, surplus[reserve])
        draft.covered += draft.awaited
        surplus[reserve] -= draft.awaited


def mark_contested(drafts: Sequence[PlanInProgress]) -> None:
    """Mark the loans whose bridged funds the rescue of another loan can take."""
    active = [draft for draft in drafts if draft.endangered or draft.finishing]
    users = Counter(key for draft in active for key in {one.destination for one in _routes(draft)})
    for draft in active:
        draft.is_contested = any(users[route.destination] > 1 for route in _routes(draft))


def lacks_transfer(draft: PlanInProgress, route: FundingSource, shortfall: int) -> bool:
    """Return whether a rescue that has begun needs a transfer, because other loans share funds."""
    is_usable = draft.account.state.health_ppm < route.below_ppm
    return draft.is_contested and is_usable and shortfall * REST_DIVISOR > draft.full_rescue


def stay_below_bound(draft: PlanInProgress) -> None:
    """Cut a repayment that precedes a transfer, so that the receiving order still applies.

    It then ends halfway between the trigger and that order's bound. The funds that are held back
    are used when the transfer arrives or is overdue, or when the loan passes its trigger again.
    """
    state, first = draft.account.state, next(iter(draft.actions), None)
    if first is None or first.source.method is not RescueMethod.REPAY or not first.partial:
        return
    if not (draft.awaited or any(action.source.destination for action in draft.actions)):
        return
    bound = max((route.below_ppm for route in _routes(draft)), default=draft.target)
    if not draft.trigger + state.rule.step_ppm // 2 <= bound < draft.target:
        return
    source, level = first.source, (draft.trigger + bound) // 2
    if (amount := state.needs(source, level)) >= first.amount:
        return
    if not draft.endangered:
        del draft.actions[0]
    elif amount >= max(USD, source.minimum, MIN_COST_MULTIPLE * source.cost(amount)):
        draft.actions[0] = replace(first, amount=amount)
