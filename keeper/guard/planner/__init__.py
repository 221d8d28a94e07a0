"""Decide the guard's actions for all accounts and funds together, without I/O and in linear time.

1. The slowest funding source that an account needs sets its trigger (`trigger.py`).
2. Each account claims what restores its target: from funds at the venue first, then from transfers.
3. If a reserve does not cover its claims, the lowest health factors are raised to a common level.
   The share of an account that is still above its trigger is held back for it, unless a transfer
   can serve it in time (`arrivals.py`).
4. Below a lower health factor, the unwind level, collateral is sold if the owner allowed that.
5. An account whose rescue has begun is served until it reaches its target, also above its trigger.
6. A stop loss whose price is reached is executed, whatever the health factor is.

A source under an owner's order acts only within that order's range of health factors. If all of an
account's sources have such a range, it also bounds the trigger and the target.

An account's `rule.level(seconds)` is the trigger for funds that take that long, and `step_ppm` is
the default distance from trigger to target. `NO_DEBT` is the health factor without debt.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence

from keeper.guard.planner.allocation import add_stop_loss, add_unwind, allocate
from keeper.guard.planner.arrivals import stay_below_bound
from keeper.guard.planner.cover import covered_fall
from keeper.guard.planner.decision import describe, finish
from keeper.guard.planner.model import (
    ANY_OWN_FUNDS,
    AccountPlan,
    Action,
    PlanInProgress,
    PlannedAccount,
    Shortage,
    has_reached,
)
from keeper.guard.planner.readiness import crash_warnings, needed_limit, set_levels
from keeper.guard.planner.sources import MINOR_DIVISOR, REACTION_S, ranked_sources

__all__ = [
    "ANY_OWN_FUNDS",
    "MINOR_DIVISOR",
    "REACTION_S",
    "AccountPlan",
    "Action",
    "PlannedAccount",
    "Shortage",
    "covered_fall",
    "describe",
    "has_reached",
    "needed_limit",
    "plan",
]


def plan(accounts: Sequence[PlannedAccount], reserves: Mapping[str, int]) -> list[AccountPlan]:
    """Return a decision for each account, in order.

    Args:
        accounts: all accounts that have a current reading.
        reserves: by id, the µUSD that are not promised to a pending rescue.
    """
    drafts = [PlanInProgress(account, ranked_sources(account, reserves)) for account in accounts]
    exposure: dict[str, int] = defaultdict(int)
    for draft in drafts:
        limits = {key for source in draft.ranked for key, _ in source.shared_limits}
        for key in limits | {source.reserve for source in draft.ranked}:
            exposure[key] += draft.account.state.debt
    for draft in drafts:
        set_levels(draft, reserves, exposure)
        draft.warnings += crash_warnings(draft, reserves)
    # `acting`: a repayment or an unwind of the account is still pending.
    idle = [draft for draft in drafts if not draft.account.usage.acting]
    if any(draft.endangered or draft.finishing for draft in idle):
        allocate(idle, dict(reserves))
        for draft in idle:
            stay_below_bound(draft)
            add_unwind(draft)
    for draft in idle:
        add_stop_loss(draft)
    return [finish(draft, reserves) for draft in drafts]
