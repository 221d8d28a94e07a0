"""Divide the reserves between accounts, and add sales of collateral."""

from collections import defaultdict
from collections.abc import Mapping, Sequence

from keeper.common.amounts import approx_dollars
from keeper.common.formatting import ratio
from keeper.common.units import USD
from keeper.guard.margin.state import MarginState
from keeper.guard.planner.arrivals import (
    can_wait,
    is_imminent,
    lacks_transfer,
    mark_contested,
    share_incoming,
)
from keeper.guard.planner.decision import describe, limit_text
from keeper.guard.planner.model import (
    ANY_OWN_FUNDS,
    Action,
    PlanInProgress,
    Shortage,
    tolerated,
)
from keeper.guard.planner.sources import (
    MIN_COST_MULTIPLE,
    MINOR_DIVISOR,
    as_repayment,
    ceiling,
    is_barred,
    refusal_of,
    unpaid_debt,
)
from keeper.guard.port import FundingSource
from keeper.guard.rescue import RescueMethod

OPTIONAL_COST_MULTIPLE = 100
"""The same multiple once the account is a full step above its trigger without the action, and for
the last dollars of a source, which are less than this fraction of a rescue."""
ROUNDED_UP_PERCENT = 125
"""A small transfer is raised to this share of its route's minimum, which rises with gas prices."""


def allocate(drafts: Sequence[PlanInProgress], reserves: dict[str, int]) -> None:
    """Serve every account's first source, then every account's second source, and so on."""
    for method in (RescueMethod.REPAY, RescueMethod.TRANSFER):
        if method is RescueMethod.TRANSFER:
            share_incoming(drafts)
            mark_contested(drafts)
        queues = [
            [option for option in draft.ranked if option.method is method] for draft in drafts
        ]
        for rank in range(max(map(len, queues), default=0)):
            claims: dict[str, list[tuple[PlanInProgress, FundingSource, int]]] = defaultdict(list)
            for draft, queue in zip(drafts, queues, strict=True):
                if rank < len(queue) and (claim := _claim(draft, queue[rank], reserves)) > 0:
                    claims[queue[rank].reserve].append((draft, queue[rank], claim))
            for reserve, group in claims.items():
                _serve(group, reserve, reserves)


def _serve(
    claims: Sequence[tuple[PlanInProgress, FundingSource, int]],
    reserve: str,
    reserves: dict[str, int],
) -> None:
    """Grant the claims on one reserve. Those that can wait for a transfer get what is left."""
    waits = [can_wait(draft, reserve, claim, reserves) for draft, _, claim in claims]
    for turn in sorted(set(waits)):
        group = [claim for claim, wait in zip(claims, waits, strict=True) if wait is turn]
        amounts = _divide_reserve(group, reserves[reserve])
        for (draft, source, _), amount in zip(group, amounts, strict=True):
            reserves[reserve] -= _grant(draft, source, amount)


def _shortfall(draft: PlanInProgress, source: FundingSource, level_ppm: int) -> int:
    """Return what an account lacks to reach a level, after other sources and incoming funds."""
    state, usage = draft.account.state, draft.account.usage
    # A transfer that repays by itself is not duplicated, unless liquidation is imminent.
    incoming = 0 if is_imminent(draft) else usage.incoming_repayment
    provided = draft.covered + incoming
    if source.threshold_ppm:  # added collateral does less than a repayment of the same amount
        provided = provided * draft.target // source.threshold_ppm
    missing = state.needs(source, min(level_ppm, ceiling(source))) - provided
    return missing + source.retained if missing > 0 else 0


def _is_optional(draft: PlanInProgress, source: FundingSource) -> bool:
    """Return whether the account is a step above its trigger without any funds from a source."""
    return not _shortfall(draft, source, draft.trigger + draft.account.state.rule.step_ppm)


def _claim(draft: PlanInProgress, source: FundingSource, reserves: Mapping[str, int]) -> int:
    """Return the amount that an account would take from a source with an unlimited reserve."""
    usage, allowed = draft.account.usage, draft.budget.retrying(source.id).left
    if source.method is RescueMethod.TRANSFER:
        # Without this, transfers would follow a falling price one after another.
        is_served = draft.finishing and _is_optional(draft, source)
        is_awaited = usage.incoming and not (is_imminent(draft) and _is_dust(draft, usage.incoming))
        if is_awaited or (
            is_served and not lacks_transfer(draft, source, _shortfall(draft, source, draft.target))
        ):
            return 0
        repaying = sum(
            action.amount
            for action in draft.actions
            if action.source.method is ANY_OWN_FUNDS.method
        )
        # Funds that were bridged earlier and are still `unused` count against the limit.
        allowed -= max(usage.unused - repaying, 0)
        allowed -= source.cost(max(allowed, 0))
    unpaid = unpaid_debt(draft.account.state, source, draft.repaid)
    shortfall = min(_shortfall(draft, source, draft.target), max(unpaid, 0))
    if source.destination and any(
        other.reserve == source.destination
        and (other.unusable or is_barred(draft.account.state, other))
        for other in draft.account.sources
    ):  # more funds do not help while those that are there cannot be used
        shortfall = max(shortfall - reserves.get(source.destination, 0), 0)
    if allowed < min(shortfall, max(USD, source.retained, MIN_COST_MULTIPLE * source.fixed_cost)):
        draft.obstacles.append((Shortage.LIMIT, limit_text(draft)))
        return 0
    is_too_small = source.method is RescueMethod.TRANSFER and 0 < shortfall < source.minimum
    # A rest is not rounded up if other funds already lift the account above its trigger.
    if is_too_small and _shortfall(draft, source, draft.trigger):
        shortfall = source.minimum * ROUNDED_UP_PERCENT // 100
    limits = (limit - draft.drawn.get(key, 0) for key, limit in source.shared_limits)
    return min(shortfall, source.capacity, allowed, *limits)


def _divide_reserve(
    claims: Sequence[tuple[PlanInProgress, FundingSource, int]], available: int
) -> list[int]:
    """Divide a reserve so that the lowest health factors rise to one common level."""

    def amounts(level_ppm: int) -> list[int]:
        return [min(limit, _shortfall(draft, source, level_ppm)) for draft, source, limit in claims]

    limits = [limit for _, _, limit in claims]
    if sum(limits) <= available:
        return limits
    if len(claims) == 1:
        return [available]
    low, high = 1, max(draft.target for draft, _, _ in claims)
    while high - low > 1:
        middle = (low + high) // 2
        low, high = (middle, high) if sum(amounts(middle)) <= available else (low, middle)
    return amounts(low)


def _grant(draft: PlanInProgress, source: FundingSource, amount: int) -> int:
    """Give an amount to an account, and return how much of the reserve that takes."""
    cost = source.cost(amount)
    if draft.endangered or draft.finishing:
        if amount < OPTIONAL_COST_MULTIPLE * cost and _is_optional(draft, source):
            return 0
        is_negligible = _is_dust(draft, amount) and not _needs_every_dollar(draft)
        smallest = max(source.minimum, OPTIONAL_COST_MULTIPLE * cost * is_negligible)
        if text := refusal_of(draft.account.state, source, amount, smallest, cost):
            is_small = amount < max(USD, smallest, MIN_COST_MULTIPLE * cost)
            if is_small and _shortfall(draft, source, draft.target) > amount:
                text = f"only {approx_dollars(amount)} of {source.name} is free for this account"
            draft.obstacles.append((Shortage.FUNDS if is_small else Shortage.SOURCE, text))
            return 0
        if draft.account.state.health_ppm >= source.below_ppm:
            text = f"{source.name} is used only below {ratio(source.below_ppm)}"
            draft.obstacles.append((Shortage.FUNDS, text))
            if is_barred(draft.account.state, source):
                return 0
        # A second repayment waits for the next reading, which shows the effect of the first.
        elif source.method is RescueMethod.TRANSFER or not draft.actions:
            draft.actions.append(_action(draft, source, amount))
        elif draft.actions[0].amount * MINOR_DIVISOR < amount:
            draft.actions[0] = _action(draft, source, amount)
    draft.repaid[source.repays] = draft.repaid.get(source.repays, 0) + amount
    for key, _ in source.shared_limits:
        draft.drawn[key] = draft.drawn.get(key, 0) + amount
    draft.covered += as_repayment(draft, source, amount)
    draft.committed += amount + (cost if source.method is RescueMethod.TRANSFER else 0)
    return amount


def _is_dust(draft: PlanInProgress, amount: int) -> bool:
    return amount * OPTIONAL_COST_MULTIPLE < draft.full_rescue


def _needs_every_dollar(draft: PlanInProgress) -> bool:
    """Return whether a liquidation is imminent, and there is no sale that dust would delay."""
    return is_imminent(draft) and not any(
        source.method is RescueMethod.UNWIND and source.capacity > 0 and not source.unusable
        for source in draft.account.sources
    )


def _action(draft: PlanInProgress, source: FundingSource, amount: int) -> Action:
    """Return a repayment or a transfer that follows what the plan has given the account so far."""
    state, transfer = draft.account.state, source.method is RescueMethod.TRANSFER
    partial = (transfer and not source.repays_on_arrival) or amount < _shortfall(
        draft, source, tolerated(state, draft.target)
    )
    if draft.endangered and not transfer:
        return Action(source, amount, partial=partial)
    # A later step finds the account above its trigger. It is needed unless something else, such as
    # the owner's own repayment, has had half of its effect.
    halfway = state.after(source, draft.covered + amount // 2)
    return Action(source, amount, partial=partial, below_ppm=min(halfway, draft.target))


def add_unwind(draft: PlanInProgress) -> None:
    """Sell collateral as the last resort. Transfers do not count, because they may be too late."""
    state = draft.account.state
    if any(action.source.method is RescueMethod.REPAY for action in draft.actions):
        return
    # An order is the owner's permission to unwind, at health factors from `below_ppm` down,
    # and up to a resulting health factor of `above_ppm`.
    orders = [source for source in draft.account.sources if source.method is RescueMethod.UNWIND]

    def rank(order: FundingSource) -> tuple[bool, int, int]:
        """An account gets one sale for each reading, so the largest position goes first.

        A position that the account's own coins hedge goes last: they are sold with it, so closing
        it gains little more than its maintenance margin.
        """
        is_hedged = isinstance(state, MarginState) and state.is_hedged_within(order.underlying)
        return is_hedged, order.cost(state.debt), -order.capacity

    for source in sorted(orders, key=rank):
        below = min(state.rule.unwind_below_ppm, source.below_ppm)
        if source.unusable or source.capacity <= 0 or not draft.endangered:
            continue
        if state.health_ppm >= below:
            is_margin = isinstance(state, MarginState)
            effect = "the position is reduced" if is_margin else "collateral is sold"
            draft.obstacles.append((Shortage.FUNDS, f"{effect} only below {ratio(below)}"))
            continue
        target = min(state.rule.unwind_to_ppm, ceiling(source))
        amount = min(state.needs(source, target), source.capacity)
        if source.whole:  # it repays all of the debt or nothing
            amount = state.debt if source.capacity >= state.debt else 0
        if amount <= 0 or state.after(source, amount) <= state.health_ppm:
            text = "selling collateral would not raise the health factor"
        elif amount < source.minimum:
            text = "the sale is too small for its order"
        elif source.cost(amount) >= state.at_stake:
            cost = approx_dollars(source.cost(amount))
            text = f"selling collateral would cost {cost}, more than a liquidation"
        else:
            draft.actions.insert(0, Action(source, amount))
            return
        draft.obstacles.append((Shortage.SOURCE, text))


def add_stop_loss(draft: PlanInProgress) -> None:
    """Replace an account's actions with a sale that its owner ordered for the current price."""
    for source in draft.account.sources:
        amount = source.capacity
        smallest = max(USD, source.minimum, MIN_COST_MULTIPLE * source.fixed_cost)
        if source.due and not source.unusable and amount >= smallest:
            why = f"{source.due}: {describe(draft.account.state, Action(source, amount))}"
            draft.actions = [Action(source, amount, why)]
            return
