"""Decide the guard's actions for all accounts and funds together, without I/O and in linear time.

1. The slowest funding source that an account needs sets its trigger (`trigger.py`).
2. Each account claims what restores its target: from funds at the venue first, then from transfers.
3. If a reserve does not cover its claims, the lowest health factors are raised to a common level.
   The share of an account that is still above its trigger is held back for it.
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
from dataclasses import dataclass, field
from enum import StrEnum

from keeper.common.units import PPM, ceil_div
from keeper.guard.formatting import NO_DEBT, USD, approx_dollars, duration, ratio, round_up
from keeper.guard.history import Usage
from keeper.guard.margin.state import MarginState
from keeper.guard.port import AccountState, FundingSource
from keeper.guard.position import Position, find_token
from keeper.guard.rescue import GuardSettings, RescueMethod
from keeper.guard.sale_cover import sale_cover

REACTION_S = 5
"""The time to notice a price, which is added to the time of every source."""
MIN_COST_MULTIPLE = 2
"""An action must move at least this multiple of its cost, and at least a dollar."""
OPTIONAL_COST_MULTIPLE = 100
"""The same multiple once the account is a full step above its trigger without the action."""
TARGET_TOLERANCE_DIVISOR = 10
"""The target counts as reached within a tenth of a step, since prices move during a rescue."""
MINOR_DIVISOR = 20
"""A repayment gives way to one that is this many times larger, as a keeper's earned fees do."""
CEILING_MARGIN_PPM = 5_000
"""An action aims this far below the highest health factor that its order allows (`above_ppm`)."""
ROUNDED_UP_PERCENT = 125
"""A small transfer is raised to this share of its route's minimum, which rises with gas prices."""
NO_FUNDS = "there are no funds"
_ANY_AMOUNT = 2**256


class Shortage(StrEnum):
    """Why an account cannot get a full rescue."""

    NONE = ""
    FUNDS = "funds"
    LIMIT = "limit"
    SOURCE = "source"
    """A source has funds, but is unusable or too expensive."""
    GAS = "gas"
    """The guard's account cannot pay for the rescue at a crash's fee."""


@dataclass(frozen=True, slots=True)
class PlannedAccount:
    """The planner's input for one account."""

    settings: GuardSettings
    state: AccountState
    sources: Sequence[FundingSource]
    usage: Usage = field(default_factory=Usage)


@dataclass(frozen=True, slots=True)
class Action:
    """Use `amount` µUSD from a source.

    `why` is set if its reason is not the health factor. `partial` means that further steps must
    follow. `below_ppm` is the health factor from which it is no longer needed, if that is above the
    trigger.
    """

    source: FundingSource
    amount: int
    why: str = ""
    partial: bool = False
    below_ppm: int = 0


@dataclass(frozen=True, slots=True)
class AccountPlan:
    """The planner's result for one account.

    Args:
        trigger_ppm, target_ppm: where the guard starts, and what it restores.
        actions: what to do now: at most one repayment or unwind, and any transfers.
        why: the decision as a sentence.
        available: the account's share of the usable reserves, within its daily limit.
        full_rescue: the amount that raises it from the trigger, or from below, to the target.
        shortage: why `available` is less than `full_rescue`, or why no action is possible.
        unusable: a clause for each source that has funds and cannot be used.
        warnings: a clause for each source that is about to run out, that acts too late, or that
            the planner would refuse at the fees of a crash.
        sale_cover_ppm: the part of one unwind that its sales of collateral can pay for.
        lost_limit: the part of its unspent daily limit that cannot reach it.
    """

    trigger_ppm: int
    target_ppm: int
    actions: tuple[Action, ...]
    why: str
    available: int
    full_rescue: int
    shortage: Shortage
    unusable: tuple[str, ...]
    warnings: tuple[str, ...] = ()
    sale_cover_ppm: int = 0
    lost_limit: int = 0


@dataclass(slots=True)
class _PlanInProgress:
    """One account while the plan is being made. Amounts are µUSD.

    `share` is its part of the reserves, in proportion to its debt. `covered` is the amount that
    this plan has given it so far, and `committed` is that amount plus the cost of transfers.
    `repaid` is what the plan has given to each debt, by token.
    """

    account: PlannedAccount
    ranked: list[FundingSource]
    trigger: int = 0
    target: int = 0
    share: int = 0
    full_rescue: int = 0
    covered: int = 0
    committed: int = 0
    repaid: dict[bytes, int] = field(default_factory=dict)
    actions: list[Action] = field(default_factory=list)
    obstacles: list[tuple[Shortage, str]] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)

    @property
    def endangered(self) -> bool:
        return self.account.state.health_ppm < self.trigger

    @property
    def finishing(self) -> bool:
        """Whether an earlier step left the account short of its target."""
        state = self.account.state
        return bool(self.account.usage.unfinished) and not has_reached(state, self.target)

    @property
    def remaining_limit(self) -> int:
        return max(self.account.settings.daily_limit - self.account.usage.spent - self.committed, 0)


def plan(accounts: Sequence[PlannedAccount], reserves: Mapping[str, int]) -> list[AccountPlan]:
    """Return a decision for each account, in order.

    Args:
        accounts: all accounts that have a current reading.
        reserves: by id, the µUSD that are not promised to a pending rescue.
    """
    drafts = [_PlanInProgress(account, _ranked_sources(account, reserves)) for account in accounts]
    exposure: dict[str, int] = defaultdict(int)
    for draft in drafts:
        limits = {key for source in draft.ranked for key, _ in source.shared_limits}
        for key in limits | {source.reserve for source in draft.ranked}:
            exposure[key] += draft.account.state.debt
    for draft in drafts:
        _set_levels(draft, reserves, exposure)
        draft.warnings += _crash_warnings(draft, reserves)
    # `acting`: a repayment or an unwind of the account is still pending.
    idle = [draft for draft in drafts if not draft.account.usage.acting]
    if any(draft.endangered or draft.finishing for draft in idle):
        _allocate(idle, dict(reserves))
        for draft in idle:
            _add_unwind(draft)
    for draft in idle:
        _add_stop_loss(draft)
    return [_decision(draft, reserves) for draft in drafts]


def has_reached(state: AccountState, target_ppm: int) -> bool:
    """Return whether an account is at a target, within the tolerance."""
    return state.health_ppm >= _tolerated(state, target_ppm)


def _tolerated(state: AccountState, target_ppm: int) -> int:
    return target_ppm - state.rule.step_ppm // TARGET_TOLERANCE_DIVISOR


def _funds(source: FundingSource, reserves: Mapping[str, int]) -> int:
    return min(source.capacity, reserves.get(source.reserve, 0))


def _ranked_sources(account: PlannedAccount, reserves: Mapping[str, int]) -> list[FundingSource]:
    """Order the usable funds: those at the venue, then timely transfers by cost, then by speed."""
    state = account.state
    usable = [
        source
        for source in account.sources
        if source.method is not RescueMethod.UNWIND
        and not source.unusable
        and _funds(source, reserves)
        >= max(USD, source.minimum, MIN_COST_MULTIPLE * source.fixed_cost)
    ]

    def order(source: FundingSource) -> tuple[bool, int, int, str]:
        size = min(source.capacity, reserves[source.reserve], max(state.debt // 10, 1))
        level = state.rule.level(source.seconds + REACTION_S)
        # A route in a slower tier would need an earlier trigger, so it ranks behind faster ones.
        return (
            source.method is RescueMethod.TRANSFER,
            level,
            source.cost(size) * PPM // size,
            source.id,
        )

    return sorted(usable, key=order) if len(usable) > 1 else usable


def _set_levels(
    draft: _PlanInProgress, reserves: Mapping[str, int], exposure: Mapping[str, int]
) -> None:
    """Set trigger and target by the slowest source that the account needs for one full rescue."""
    state, settings = draft.account.state, draft.account.settings
    draft.trigger, draft.target = state.rule.trigger_and_target(settings, 0)
    counted: set[str] = set()
    repaid: dict[bytes, int] = {}
    by_bound: dict[int, int] = defaultdict(int)
    seconds = 0
    left = {
        key: amount * state.debt // max(exposure[key], 1)
        for source in draft.ranked
        for key, amount in source.shared_limits
    }
    for source in draft.ranked:
        if source.reserve in counted:
            continue
        counted.add(source.reserve)
        if by_bound.get(NO_DEBT, 0) < min(_full_rescue(draft), draft.remaining_limit):
            seconds = source.seconds + REACTION_S
            draft.trigger, draft.target = state.rule.trigger_and_target(settings, seconds)
        share = reserves[source.reserve] * state.debt // max(exposure[source.reserve], 1)
        price_ppm = _price_at_trigger(draft, source)
        share = min([share, *(left[key] for key, _ in source.shared_limits)]) * price_ppm // PPM
        share = min(share, source.capacity_at(price_ppm), _unpaid(state, source, repaid))
        repaid[source.repays] = repaid.get(source.repays, 0) + share
        for key, _ in source.shared_limits:
            left[key] -= share * PPM // max(price_ppm, 1)
        repayment = _as_repayment(draft, source, share)
        by_bound[source.below_ppm if _is_late(state, source) else NO_DEBT] += repayment
        draft.share += repayment
    if draft.ranked:
        draft.trigger = min(draft.trigger, max(source.below_ppm for source in draft.ranked))
        draft.target = min(draft.target, max(map(_ceiling, draft.ranked)))
    draft.full_rescue = _full_rescue(draft)
    if (bound := _bound_of_funds(draft, by_bound)) < (needed := state.rule.level(seconds)):
        draft.warnings.append(
            f"its orders act only below {ratio(bound)}, and funds that take"
            f" {duration(seconds)} need {ratio(needed)}"
        )


def _is_late(state: AccountState, source: FundingSource) -> bool:
    """Return whether a source's order applies only below the level that its funds need."""
    return source.below_ppm < state.rule.level(source.seconds + REACTION_S)


def _is_barred(state: AccountState, source: FundingSource) -> bool:
    """Return whether a source is late and cannot act yet. Other sources do not wait for it."""
    return state.health_ppm >= source.below_ppm and _is_late(state, source)


def _bound_of_funds(draft: _PlanInProgress, by_bound: Mapping[int, int]) -> int:
    """Return the health factor below which enough funds for one rescue may be used."""
    missing = min(draft.full_rescue, draft.remaining_limit, draft.share)
    for bound in sorted(by_bound, reverse=True):
        if (missing := missing - by_bound[bound]) <= 0:
            return min(bound, draft.trigger)
    return NO_DEBT


def _price_at_trigger(draft: _PlanInProgress, source: FundingSource) -> int:
    """Return the part of their value that a source's funds still have when they are needed."""
    state, level = draft.account.state, min(draft.trigger, source.below_ppm)
    return state.price_at(source.asset, level) if isinstance(state, Position) else PPM


def _unpaid(state: AccountState, source: FundingSource, repaid: Mapping[bytes, int]) -> int:
    """Return what other sources leave of a source's debt, if the loan has several debts."""
    debts = state.debts if isinstance(state, Position) else ()
    debt = find_token(debts, source.repays) if len(debts) > 1 else None
    return debt.value - repaid.get(source.repays, 0) if debt else _ANY_AMOUNT


def _crash_warnings(draft: _PlanInProgress, reserves: Mapping[str, int]) -> list[str]:
    """Name the sources that a crash's fees rule out, unless the others cover a full rescue."""
    state, needed = draft.account.state, min(draft.full_rescue, draft.remaining_limit)
    if not any(source.crash_surcharge or source.crash_minimum for source in draft.account.sources):
        return []
    usable: dict[str, int] = {}
    refusals = []
    for source in draft.ranked:
        funds = min(_funds(source, reserves), draft.remaining_limit)
        minimum = max(source.minimum, source.crash_minimum)
        amount = min(max(needed, minimum), funds)
        cost = source.cost(amount) + source.crash_surcharge
        if not (refusal := _refusal(state, source, amount, minimum, cost)):
            funds = funds * _price_at_trigger(draft, source) // PPM
            usable[source.reserve] = max(
                usable.get(source.reserve, 0), _as_repayment(draft, source, funds)
            )
            if sum(usable.values()) >= needed:
                return []
        elif funds * MINOR_DIVISOR > needed:  # anyone can send dust to the guard's account
            refusals.append(refusal)
    sales = [
        _too_costly(
            state,
            source,
            source.cost(min(draft.full_rescue, source.capacity)) + source.crash_surcharge,
        )
        for source in draft.account.sources
        if source.method is RescueMethod.UNWIND and source.capacity > 0 and not source.unusable
    ]
    return [f"at a crash's fee, {text}" for text in refusals + (sales if all(sales) else [])]


def _refusal(
    state: AccountState, source: FundingSource, amount: int, minimum: int, cost: int
) -> str:
    """Return why the planner does not use an amount from a source, or an empty string."""
    if amount >= max(USD, minimum, MIN_COST_MULTIPLE * cost):
        return _too_costly(state, source, cost)
    text = f"{approx_dollars(amount)} of {source.name} would cost {approx_dollars(cost)} to use"
    advice = source.minimum_advice and f" ({source.minimum_advice})"
    return f"{text}, and is below its minimum{advice}" if amount < minimum else text


def _too_costly(state: AccountState, source: FundingSource, cost: int) -> str:
    if cost < state.at_stake:  # the owner's loss in a liquidation
        return ""
    return f"{source.name} would cost {approx_dollars(cost)}, more than a liquidation"


def _ceiling(source: FundingSource) -> int:
    return source.above_ppm - CEILING_MARGIN_PPM


def _as_repayment(draft: _PlanInProgress, source: FundingSource, amount: int) -> int:
    """Return the repayment that does as much as an amount from a source, at the target."""
    amount = max(amount - source.retained, 0)
    return amount * source.threshold_ppm // draft.target if source.threshold_ppm else amount


ANY_OWN_FUNDS = FundingSource(RescueMethod.REPAY, "", "", capacity=NO_DEBT, seconds=0)
"""Stands for any of the keeper's funds when an amount is converted to a health factor."""


def _full_rescue(draft: _PlanInProgress) -> int:
    state = draft.account.state
    if draft.trigger < state.health_ppm < NO_DEBT:
        # Assume the price fall that brings the account down to its trigger.
        state = state.shocked(PPM - draft.trigger * PPM // state.health_ppm)
    return state.needs(ANY_OWN_FUNDS, draft.target)


def _allocate(drafts: Sequence[_PlanInProgress], reserves: dict[str, int]) -> None:
    """Serve every account's first source, then every account's second source, and so on."""
    for method in (RescueMethod.REPAY, RescueMethod.TRANSFER):
        queues = [
            [option for option in draft.ranked if option.method is method] for draft in drafts
        ]
        for rank in range(max(map(len, queues), default=0)):
            claims: dict[str, list[tuple[_PlanInProgress, FundingSource, int]]] = defaultdict(list)
            for draft, queue in zip(drafts, queues, strict=True):
                if rank < len(queue) and (claim := _claim(draft, queue[rank], reserves)) > 0:
                    claims[queue[rank].reserve].append((draft, queue[rank], claim))
            for reserve, group in claims.items():
                amounts = _divide_reserve(group, reserves[reserve])
                for (draft, source, _), amount in zip(group, amounts, strict=True):
                    reserves[reserve] -= _grant(draft, source, amount)


def _shortfall(draft: _PlanInProgress, source: FundingSource, level_ppm: int) -> int:
    """Return what an account lacks to reach a level, after other sources and incoming funds."""
    state, usage = draft.account.state, draft.account.usage
    # A transfer that repays by itself is not duplicated, unless liquidation is imminent.
    imminent = state.health_ppm < (PPM + state.rule.unwind_below_ppm) // 2
    incoming = 0 if imminent else usage.incoming_repayment
    provided = draft.covered + incoming
    if source.threshold_ppm:  # added collateral does less than a repayment of the same amount
        provided = provided * draft.target // source.threshold_ppm
    missing = state.needs(source, min(level_ppm, _ceiling(source))) - provided
    return missing + source.retained if missing > 0 else 0


def _is_optional(draft: _PlanInProgress, source: FundingSource) -> bool:
    """Return whether the account is a step above its trigger without any funds from a source."""
    return not _shortfall(draft, source, draft.trigger + draft.account.state.rule.step_ppm)


def _claim(draft: _PlanInProgress, source: FundingSource, reserves: Mapping[str, int]) -> int:
    """Return the amount that an account would take from a source with an unlimited reserve."""
    usage, limit = draft.account.usage, draft.account.settings.daily_limit
    _, counted = usage.retries.get(source.id, (b"", 0))  # a retry takes the place of its original
    allowed = max(limit - usage.spent - draft.committed + counted, 0)
    if source.method is RescueMethod.TRANSFER:
        # Without the second condition, transfers would follow a falling price one after another.
        if usage.incoming or (draft.finishing and _is_optional(draft, source)):
            return 0
        repaying = sum(
            action.amount
            for action in draft.actions
            if action.source.method is ANY_OWN_FUNDS.method
        )
        # Funds that were bridged earlier and are still `unused` count against the limit.
        allowed -= max(usage.unused - repaying, 0)
        allowed -= source.cost(max(allowed, 0))
    unpaid = _unpaid(draft.account.state, source, draft.repaid)
    shortfall = min(_shortfall(draft, source, draft.target), max(unpaid, 0))
    if source.destination and any(
        other.reserve == source.destination
        and (other.unusable or _is_barred(draft.account.state, other))
        for other in draft.account.sources
    ):  # more funds do not help while those that are there cannot be used
        shortfall = max(shortfall - reserves.get(source.destination, 0), 0)
    if allowed < min(shortfall, max(USD, source.retained, MIN_COST_MULTIPLE * source.fixed_cost)):
        draft.obstacles.append((Shortage.LIMIT, _limit_text(draft)))
        return 0
    is_too_small = source.method is RescueMethod.TRANSFER and 0 < shortfall < source.minimum
    # A rest is not rounded up if other funds already lift the account above its trigger.
    if is_too_small and _shortfall(draft, source, draft.trigger):
        shortfall = source.minimum * ROUNDED_UP_PERCENT // 100
    return min(shortfall, source.capacity, allowed)


def _divide_reserve(
    claims: Sequence[tuple[_PlanInProgress, FundingSource, int]], available: int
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


def _grant(draft: _PlanInProgress, source: FundingSource, amount: int) -> int:
    """Give an amount to an account, and return how much of the reserve that takes."""
    cost = source.cost(amount)
    if draft.endangered or draft.finishing:
        if amount < OPTIONAL_COST_MULTIPLE * cost and _is_optional(draft, source):
            return 0
        if text := _refusal(draft.account.state, source, amount, source.minimum, cost):
            is_small = amount < max(USD, source.minimum, MIN_COST_MULTIPLE * cost)
            if is_small and _shortfall(draft, source, draft.target) > amount:
                text = f"only {approx_dollars(amount)} of {source.name} is free for this account"
            draft.obstacles.append((Shortage.FUNDS if is_small else Shortage.SOURCE, text))
            return 0
        if draft.account.state.health_ppm >= source.below_ppm:
            text = f"{source.name} is used only below {ratio(source.below_ppm)}"
            draft.obstacles.append((Shortage.FUNDS, text))
            if _is_barred(draft.account.state, source):
                return 0
        # A second repayment waits for the next reading, which shows the effect of the first.
        elif source.method is RescueMethod.TRANSFER or not draft.actions:
            draft.actions.append(_action(draft, source, amount))
        elif draft.actions[0].amount * MINOR_DIVISOR < amount:
            draft.actions[0] = _action(draft, source, amount)
    draft.repaid[source.repays] = draft.repaid.get(source.repays, 0) + amount
    draft.covered += _as_repayment(draft, source, amount)
    draft.committed += amount + (cost if source.method is RescueMethod.TRANSFER else 0)
    return amount


def _action(draft: _PlanInProgress, source: FundingSource, amount: int) -> Action:
    """Return a repayment or a transfer that follows what the plan has given the account so far."""
    state, transfer = draft.account.state, source.method is RescueMethod.TRANSFER
    partial = (transfer and not source.repays_on_arrival) or amount < _shortfall(
        draft, source, _tolerated(state, draft.target)
    )
    if draft.endangered and not transfer:
        return Action(source, amount, partial=partial)
    # A later step finds the account above its trigger. It is needed unless something else, such as
    # the owner's own repayment, has had half of its effect.
    halfway = state.after(source, draft.covered + amount // 2)
    return Action(source, amount, partial=partial, below_ppm=min(halfway, draft.target))


def _add_unwind(draft: _PlanInProgress) -> None:
    """Sell collateral as the last resort. Transfers do not count, because they may be too late."""
    state = draft.account.state
    if any(action.source.method is RescueMethod.REPAY for action in draft.actions):
        return
    # An order is the owner's permission to unwind, at health factors from `below_ppm` down,
    # and up to a resulting health factor of `above_ppm`.
    orders = [source for source in draft.account.sources if source.method is RescueMethod.UNWIND]
    # An account gets one sale for each reading, so the largest position goes first.
    for source in sorted(orders, key=lambda order: (order.cost(state.debt), -order.capacity)):
        below = min(state.rule.unwind_below_ppm, source.below_ppm)
        if source.unusable or source.capacity <= 0 or not draft.endangered:
            continue
        if state.health_ppm >= below:
            is_margin = isinstance(state, MarginState)
            effect = "the position is reduced" if is_margin else "collateral is sold"
            draft.obstacles.append((Shortage.FUNDS, f"{effect} only below {ratio(below)}"))
            continue
        target = min(state.rule.unwind_to_ppm, _ceiling(source))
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


def _add_stop_loss(draft: _PlanInProgress) -> None:
    """Replace an account's actions with a sale that its owner ordered for the current price."""
    for source in draft.account.sources:
        amount = source.capacity
        smallest = max(USD, source.minimum, MIN_COST_MULTIPLE * source.fixed_cost)
        if source.due and not source.unusable and amount >= smallest:
            why = f"{source.due}: {describe(draft.account.state, Action(source, amount))}"
            draft.actions = [Action(source, amount, why)]
            return


def _limit_text(draft: _PlanInProgress) -> str:
    return f"the daily limit of {approx_dollars(draft.account.settings.daily_limit)} is used up"


def _lost_limit(draft: _PlanInProgress, reserves: Mapping[str, int], limit: int) -> int:
    """Return the part of the remaining limit that neither local funds nor a transfer can use.

    Earlier transfers count against it although their funds may be gone, and so does `retained`.
    """
    retained = [one.retained for one in draft.ranked if one.method is RescueMethod.TRANSFER]
    if not retained:
        return 0
    repayments = (one for one in draft.ranked if one.method is RescueMethod.REPAY)
    local = sum({one.reserve: _funds(one, reserves) for one in repayments}.values())
    return min(max(draft.account.usage.unused - local, 0) + min(retained), max(limit - local, 0))


def _decision(draft: _PlanInProgress, reserves: Mapping[str, int]) -> AccountPlan:
    account = draft.account
    state, usage = account.state, account.usage
    retryable = sum(amount for _, amount in usage.retries.values())
    limit = max(account.settings.daily_limit - usage.spent + retryable, 0)
    limit -= (lost_limit := _lost_limit(draft, reserves, limit))
    available = min(draft.share, limit)
    obstacles = [(Shortage.LIMIT, _limit_text(draft))] if limit < USD else []
    unusable = tuple(
        f"{source.name} cannot be used: {source.unusable}"
        for source in account.sources
        if source.unusable and (not source.reserve or reserves.get(source.reserve, USD) >= USD)
    )
    if available < draft.full_rescue:
        unusable += tuple(
            _refusal(state, source, funds, source.minimum, source.cost(funds))
            for source in account.sources
            if not source.unusable
            and max(USD, draft.full_rescue // MINOR_DIVISOR) <= (funds := _funds(source, reserves))
            and funds < max(source.minimum, MIN_COST_MULTIPLE * source.fixed_cost)
        )
    obstacles += [(Shortage.SOURCE, text) for text in unusable] + draft.obstacles
    usable = [source for source in account.sources if not source.unusable]
    limitations = [source.limitation for source in usable if available < draft.full_rescue]
    obstacles += [(Shortage.FUNDS, text) for text in limitations if text]
    warnings = *limitations, *(source.warning for source in usable), *draft.warnings
    sales = sale_cover(state, usable, _tolerated(state, state.rule.unwind_below_ppm))
    if available < draft.full_rescue:
        warnings += (sales.warning,)
    shortage = Shortage.NONE
    if available < draft.full_rescue or (draft.endangered and not draft.actions):
        kinds = {kind for kind, _ in obstacles}
        if Shortage.LIMIT in kinds or limit < min(draft.share, draft.full_rescue):
            shortage = Shortage.LIMIT
        else:
            shortage = Shortage.SOURCE if Shortage.SOURCE in kinds else Shortage.FUNDS
    explanation = f"the health factor is {ratio(state.health_ppm)}"
    if draft.actions and draft.actions[0].why:
        explanation = draft.actions[0].why
    elif state.health_ppm >= NO_DEBT:
        explanation = (
            "no price move can liquidate the account" if state.debt else "the account has no debt"
        )
    elif draft.actions and not draft.endangered:
        steps = "; ".join(describe(state, action) for action in draft.actions)
        explanation += f", and its rescue continues to {ratio(draft.target)}: {steps}"
    elif not draft.endangered:
        explanation += f", and the guard starts below {ratio(draft.trigger)}"
    else:
        if draft.actions:
            reasons = [describe(state, action) for action in draft.actions]
        elif usage.acting:
            reasons = ["a transaction for the account is pending"]
        else:
            reasons = [f"{approx_dollars(usage.incoming)} is on its way"] if usage.incoming else []
            # Without usable funds, `draft.obstacles` says only why no collateral is sold.
            if not (reasons or draft.ranked or unusable or any(limitations)):
                reasons.append(NO_FUNDS)
            reasons += dict.fromkeys(text for _, text in obstacles)
        explanation += f", below {ratio(draft.trigger)}: " + ("; ".join(reasons) or NO_FUNDS)
    return AccountPlan(
        draft.trigger, draft.target, tuple(draft.actions), explanation, available,
        draft.full_rescue, shortage, unusable, tuple(dict.fromkeys(filter(None, warnings))),
        sales.ppm, lost_limit,
    )  # fmt: skip


def covered_fall(state: AccountState, funds: int) -> int:
    """Return the gradual price fall, in ppm, that an account survives with some funds."""
    health = state.after(ANY_OWN_FUNDS, funds)
    return PPM if health >= NO_DEBT else max(PPM - ceil_div(PPM * PPM, max(health, 1)), 0)


def describe(state: AccountState, action: Action) -> str:
    """Return an action as a clause with its amount and cost."""
    source, amount = action.source, approx_dollars(action.amount)
    cost = f"cost {approx_dollars(source.cost(action.amount))}"
    if source.method is RescueMethod.TRANSFER:
        return f"transfer {amount} of {source.name} ({cost})"
    after = state.after(source, action.amount)
    is_margin = isinstance(state, MarginState)
    cleared = "no price move can then liquidate it" if is_margin else "no debt remains"
    effect = cleared if after >= NO_DEBT else f"health factor then {ratio(after)}"
    clause = (source.wording or "repay {amount} with {name}").format(
        amount=amount, name=source.name
    )
    return f"{clause} ({effect}, {cost})"


def needed_limit(account: PlannedAccount, decision: AccountPlan) -> int:
    """Return a daily limit in whole dollars that allows one more full rescue, with 1 % for fees."""
    used = account.usage.spent + decision.lost_limit
    dollars = ceil_div(used + decision.full_rescue * 101 // 100, USD)
    return max(round_up(dollars), 1)
