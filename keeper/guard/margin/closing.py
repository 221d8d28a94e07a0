"""Keep the closing of a group within its cost limit. No I/O.

An order costs its fee, and the difference between its fills and the leg's fair price at the
decision. That price follows the other legs, so a depeg and the impact of earlier slices count. An
order whose fills are not known counts at its limit price.

The fees and the present gaps to the fair prices are set aside for what is left of the legs. So is a
reserve, with which the other side can follow the last slice at the limit price of any following
order. The rest of the cost limit, spread over the legs, is the slippage that an order accepts.
"""

from collections.abc import Sequence
from decimal import Decimal

from keeper.common.amounts import approx_dollars
from keeper.common.units import PPM, ceil_div
from keeper.guard.margin.causes import is_order_for
from keeper.guard.margin.group_status import HedgeInputs
from keeper.guard.margin.groups import HedgeGroup, LegState
from keeper.guard.margin.prices import depth_within, loss, stricter, worse
from keeper.guard.margin.rule import MAX_COST, MIN_ORDER
from keeper.guard.margin.state import REDUCE_PPM
from keeper.guard.portfolio.view import micro
from keeper.guard.rescue import Rescue, RescueState
from keeper.venues.margin_account import ZERO

PERP_FEE, SPOT_FEE = Decimal("0.00055"), Decimal("0.001")
"""The highest standard taker fees of the supported exchanges."""
LIMIT_FACTOR = 2
"""The default cost limit allows this multiple of the estimate, besides the reserve."""
RAISE_LIMIT = "`keeper guard close --max-cost` sets another"


def _fee(state: LegState) -> Decimal:
    return SPOT_FEE if state.leg.spot else PERP_FEE


def estimate(state: LegState, slice_uusd: int) -> int:
    """Return the µUSD that closing a leg in slices costs, by its book if that is known."""
    if state.source is None or not state.value:
        return 0
    usual = state.source.cost(state.value)
    if state.is_loan:
        return usual + state.source.fixed_cost * (ceil_div(state.value, slice_uusd) - 1)
    price, fair = state.price * state.leg.ratio, state.fair * state.leg.ratio
    size = Decimal(min(slice_uusd, state.value, state.depth or slice_uusd)) / PPM / price
    average = state.book.average_price(size, buy=state.buys) if state.book else None
    usual += int(state.value * loss(state, price, fair))
    return max(usual, int(state.value * (loss(state, average or price, fair) + _fee(state))))


def default_limit(estimated: int, slice_uusd: int) -> int:
    """Return the cost limit in µUSD for an estimate."""
    return LIMIT_FACTOR * estimated + min(int(slice_uusd * MAX_COST), LIMIT_FACTOR * estimated)


def _cost(state: LegState, order: Rescue) -> int:
    if not (order.price and order.limit):
        return order.cost
    slippage = loss(state, order.fill_price or order.limit, order.fair or order.price)
    return -micro(-order.amount * (slippage + _fee(state)) / PPM)


class Closing:
    """The terms of a closing's next orders. `spent` is what its orders have cost, in µUSD."""

    def __init__(self, group: HedgeGroup, legs: Sequence[LegState], inputs: HedgeInputs) -> None:
        self.slice, self._limit = inputs.slices[group.id], inputs.cost_limits.get(group.id)
        self._legs = [state for state in legs if state.value]
        self._rate, self.spent = Decimal(LIMIT_FACTOR * REDUCE_PPM) / PPM - SPOT_FEE, 0
        if self._limit is None:
            return
        self.spent = sum(
            _cost(state, order)
            for order in inputs.rescues
            if order.began_s >= self._limit.since_s
            and (order.state in (RescueState.OPEN, RescueState.DONE) or order.missing)
            for state in legs
            if is_order_for(group, state, order)
        )
        traded = [state for state in self._legs if not state.is_loan]
        worst = max((loss(one, one.limit, one.fair) for one in traded), default=ZERO)
        reserve = min(int(self.slice * max(worst, ZERO)), self._limit.amount // 2)
        if worst > 0:
            self.slice = max(min(self.slice, int(reserve / worst) + 1), MIN_ORDER)
        left = self._limit.amount - self.spent - reserve
        left -= sum(estimate(state, self.slice) for state in self._legs if state.is_loan)
        left -= sum(int(one.value * (loss(one, one.price, one.fair) + _fee(one))) for one in traded)
        self._rate = Decimal(left) / max(sum(state.value for state in traded), 1)

    def limit(self, state: LegState) -> Decimal:
        """Return the limit price that a leg's share of the cost limit allows."""
        cost = max(self._rate, ZERO)
        return stricter(state, state.limit, worse(state, state.price, cost))

    def next_slice(self) -> tuple[int, str]:
        """Return the µUSD that every leg can trade within the cost limit, or 0 and the reason."""
        limit = "the cost limit"
        limit += f" of {approx_dollars(self._limit.amount)}" if self._limit else ""
        if self._rate <= 0:
            spent = approx_dollars(max(self.spent, 0))
            return 0, f"it has cost {spent}, and the rest would exceed {limit}; {RAISE_LIMIT}"
        amount = self.slice
        for state in self._legs:
            if (depth := depth_within(state, self.limit(state))) == 0:
                return 0, f"the book at {state.leg.venue} has nothing within {limit}; {RAISE_LIMIT}"
            amount = min(amount, depth or amount)
        return amount, ""
