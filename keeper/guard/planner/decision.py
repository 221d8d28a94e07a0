"""Finish an account's plan with its shortage, its warnings and its explanation."""

from collections.abc import Mapping

from keeper.common.amounts import approx_dollars
from keeper.common.formatting import ratio
from keeper.common.units import NO_DEBT, PPM, USD
from keeper.guard.margin.state import MarginState
from keeper.guard.planner.model import AccountPlan, Action, PlanInProgress, Shortage, tolerated
from keeper.guard.planner.sources import MIN_COST_MULTIPLE, MINOR_DIVISOR, funds_of, refusal_of
from keeper.guard.port import AccountState
from keeper.guard.rescue import RescueMethod
from keeper.guard.sale_cover import sale_cover

NO_FUNDS = "there are no funds"


def finish(draft: PlanInProgress, reserves: Mapping[str, int]) -> AccountPlan:
    """Return an account's finished plan."""
    account = draft.account
    state, usage = account.state, account.usage
    limit = account.budget.retrying(*usage.retries).left
    limit -= (lost_limit := _lost_limit(draft, reserves, limit))
    available = min(draft.share, limit)
    obstacles = [(Shortage.LIMIT, limit_text(draft))] if limit < USD else []
    # Of two orders for the same funds, such as a supply and a swap, one is enough.
    served = {one.funds for one in draft.ranked if one.funds and draft.share >= draft.full_rescue}
    unusable = tuple(
        f"{source.name} cannot be used: {source.unusable}"
        for source in account.sources
        if source.unusable
        and source.funds not in served
        and (not source.reserve or reserves.get(source.reserve, USD) >= USD)
    )
    if available < draft.full_rescue:
        unusable += tuple(
            refusal_of(state, source, funds, source.minimum, source.cost(funds))
            for source in account.sources
            if not source.unusable
            and max(USD, draft.full_rescue // MINOR_DIVISOR)
            <= (funds := funds_of(source, reserves))
            and funds < max(source.minimum, MIN_COST_MULTIPLE * source.fixed_cost)
        )
    obstacles += [(Shortage.SOURCE, text) for text in unusable] + draft.obstacles
    usable = [source for source in account.sources if not source.unusable]
    limitations = [source.limitation for source in usable if available < draft.full_rescue]
    obstacles += [(Shortage.FUNDS, text) for text in limitations if text]
    sales = sale_cover(state, usable, tolerated(state, state.rule.unwind_below_ppm))
    if sales.ppm >= PPM:  # a limit that allows a full rescue is then no reason for an alert
        payers = (source for source in usable if source.method is not RescueMethod.UNWIND)
        ample = {source.limitation for source in payers if source.capacity >= draft.full_rescue}
        limitations = [text for text in limitations if text not in ample]
    warnings = *limitations, *(source.warning for source in usable)
    warnings += *account.warnings, *draft.warnings
    if available < draft.full_rescue:
        warnings += (sales.warning,)
    shortage = Shortage.NONE
    if available < draft.full_rescue or (draft.endangered and not draft.actions):
        kinds = {kind for kind, _ in obstacles}
        # An order's own limit is the daily limit, less its rounding, fees and slippage.
        is_limited = limit < draft.full_rescue and limit - limit // MINOR_DIVISOR < draft.share
        has_order = any(source.order and source.limitation for source in draft.ranked)
        if Shortage.LIMIT in kinds or (is_limited and (has_order or limit < draft.share)):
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
        sales.ppm, lost_limit, limit, tuple(draft.shares),
    )  # fmt: skip


def _lost_limit(draft: PlanInProgress, reserves: Mapping[str, int], limit: int) -> int:
    """Return the part of the remaining limit that neither local funds nor a transfer can use.

    Earlier transfers count against it although their funds may be gone, and so does `retained`.
    """
    retained = [one.retained for one in draft.ranked if one.method is RescueMethod.TRANSFER]
    if not retained:
        return 0
    repayments = (one for one in draft.ranked if one.method is RescueMethod.REPAY)
    local = sum({one.reserve: funds_of(one, reserves) for one in repayments}.values())
    return min(max(draft.account.usage.unused - local, 0) + min(retained), max(limit - local, 0))


def limit_text(draft: PlanInProgress) -> str:
    """Return the clause for a daily limit that is used up."""
    text = f"the daily limit of {approx_dollars(draft.account.settings.daily_limit)} is used up"
    if min(unused := draft.account.usage.unused, draft.budget.left) < USD:
        return text
    return f"{text}, with the {approx_dollars(unused)} that were bridged and not repaid"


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
    if source.stop_ppm and action.amount > state.debt:
        repaid = approx_dollars(state.debt)
        raised = action.amount * (PPM + source.slippage_ppm) // (PPM + source.cost_ppm)
        amount = approx_dollars(max(raised, action.amount))
        return f"raise {amount} with {source.name}, and repay {repaid} ({effect}, {cost})"
    clause = (source.wording or "repay {amount} with {name}").format(
        amount=amount, name=source.name
    )
    return f"{clause} ({effect}, {cost})"
