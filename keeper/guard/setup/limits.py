"""Compute how much a loan's rescues need, and how much of that some orders cover. No I/O.

Amounts are µUSD of repayment. Added collateral does less than a repayment of the same value, and a
token can fall with the collateral before it is used.
"""

from collections import defaultdict
from collections.abc import Iterable

from keeper.common.units import PPM
from keeper.guard.orders.model import BridgeOrder, OrderAction, ProtectionOrder
from keeper.guard.setup.plan import OrderPlanner, PlannedOrder
from keeper.venues.loans.position import to_unwind

NEEDED_PERCENT = 103
"""The margin for fees and interest."""


def _levels(planner: OrderPlanner) -> tuple[int, int]:
    assert planner.position is not None
    return planner.account.settings.trigger_and_target(planner.position.rule, 0)


def one_rescue(planner: OrderPlanner) -> int:
    """Return the size of the next rescue. At an exchange, the daily limit stands for it."""
    if (position := planner.position) is None:
        return planner.account.settings.daily_limit // 2
    trigger, target = _levels(planner)
    rescue = to_unwind(position.debt, min(position.health_ppm, trigger), target, 0, 0)
    return rescue * NEEDED_PERCENT // 100


def _effect_ppm(planner: OrderPlanner, planned: PlannedOrder, level_ppm: int) -> int:
    """Return the repayment that a dollar of an order's funds equals at a lower health factor."""
    position, order = planner.position, planned.order
    if position is None or planned.token is None or not isinstance(order, ProtectionOrder):
        return PPM
    effect_ppm = position.price_at(planned.funds.asset.symbol, level_ppm)
    if order.action == OrderAction.SUPPLY:
        effect_ppm = effect_ppm * planned.token.threshold_ppm // _levels(planner)[1]
    return max(effect_ppm, 1)


def cover(planner: OrderPlanner, orders: Iterable[tuple[PlannedOrder, int]], budget: int) -> int:
    """Return the rescue that orders pay for, each with some asset units, within a daily budget."""
    arriving, local = defaultdict[bytes, int](int), list[tuple[PlannedOrder, int]]()
    for planned, units in orders:
        allowed = planned.funds.asset.value_of(units)
        if not isinstance(planned.order, BridgeOrder):
            local.append((planned, allowed))
        elif route := planner.route(planned.funds):
            arriving[route.arrives] += min(allowed, planner.share_of(planned.funds))
    if planner.position is None:
        return min(sum(arriving.values()), budget)
    by_funds, (trigger, target) = defaultdict[bytes, list[int]](list), _levels(planner)
    budget = budget * planner.position.debt // max(planner.position.debt_at(trigger), 1)
    for planned, allowed in local:
        order, token, funds = planned.order, planned.token, planned.funds
        assert isinstance(order, ProtectionOrder)
        assert token is not None
        value = min(allowed, planner.share_of(funds) + arriving[funds.token])
        is_repayment = order.action == OrderAction.REPAY
        bound = token.value if is_repayment else budget * token.threshold_ppm // target
        by_funds[funds.token].append(
            min(value * _effect_ppm(planner, planned, trigger) // PPM, bound)
        )
    # Of two orders for the same funds, either can be the only one that works.
    return min(sum(map(min, by_funds.values())), budget)
