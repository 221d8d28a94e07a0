"""What one funding source can do for an account, and in which order sources are used."""

from collections.abc import Mapping

from keeper.common.amounts import approx_dollars
from keeper.common.units import PPM, USD
from keeper.guard.planner.model import PlanInProgress, PlannedAccount
from keeper.guard.port import AccountState, FundingSource
from keeper.guard.rescue import RescueMethod
from keeper.venues.loans.position import Position, find_token

REACTION_S = 5
"""The time to notice a price, which is added to the time of every source."""
MIN_COST_MULTIPLE = 2
"""An action must move at least this multiple of its cost, and at least a dollar."""
MINOR_DIVISOR = 20
"""A repayment gives way to one that is this many times larger, as a keeper's earned fees do."""
CEILING_MARGIN_PPM = 5_000
"""An action aims this far below the highest health factor that its order allows (`above_ppm`)."""
_ANY_AMOUNT = 2**256


def funds_of(source: FundingSource, reserves: Mapping[str, int]) -> int:
    """Return the most that a source can pay now."""
    return min(source.capacity, reserves.get(source.reserve, 0))


def ranked_sources(account: PlannedAccount, reserves: Mapping[str, int]) -> list[FundingSource]:
    """Order the usable funds: those at the venue, then timely transfers by cost, then by speed."""
    state = account.state
    usable = [
        source
        for source in account.sources
        if source.method is not RescueMethod.UNWIND
        and not source.unusable
        and funds_of(source, reserves)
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


def is_late(state: AccountState, source: FundingSource) -> bool:
    """Return whether a source's order applies only below the level that its funds need."""
    return source.below_ppm < state.rule.level(source.seconds + REACTION_S)


def is_barred(state: AccountState, source: FundingSource) -> bool:
    """Return whether a source is late and cannot act yet. Other sources do not wait for it."""
    return state.health_ppm >= source.below_ppm and is_late(state, source)


def unpaid_debt(state: AccountState, source: FundingSource, repaid: Mapping[bytes, int]) -> int:
    """Return what other sources leave of a source's debt, if the loan has several debts."""
    debts = state.debts if isinstance(state, Position) else ()
    debt = find_token(debts, source.repays) if len(debts) > 1 else None
    return debt.value - repaid.get(source.repays, 0) if debt else _ANY_AMOUNT


def refusal_of(
    state: AccountState, source: FundingSource, amount: int, minimum: int, cost: int
) -> str:
    """Return why the planner does not use an amount from a source, or an empty string."""
    if amount >= max(USD, minimum, MIN_COST_MULTIPLE * cost):
        return too_costly(state, source, cost)
    text = f"{approx_dollars(amount)} of {source.name} would cost {approx_dollars(cost)} to use"
    advice = source.minimum_advice and f" ({source.minimum_advice})"
    return f"{text}, and is below its minimum{advice}" if amount < minimum else text


def too_costly(state: AccountState, source: FundingSource, cost: int) -> str:
    """Return a clause if a source costs more than a liquidation, or an empty string."""
    if cost < state.at_stake:  # the owner's loss in a liquidation
        return ""
    return f"{source.name} would cost {approx_dollars(cost)}, more than a liquidation"


def ceiling(source: FundingSource) -> int:
    """Return the highest health factor at which an action under a source's order aims."""
    return source.above_ppm - CEILING_MARGIN_PPM


def as_repayment(draft: PlanInProgress, source: FundingSource, amount: int) -> int:
    """Return the repayment that does as much as an amount from a source, at the target."""
    amount = max(amount - source.retained, 0)
    return amount * source.threshold_ppm // draft.target if source.threshold_ppm else amount
