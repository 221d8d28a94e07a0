"""Compute the amounts and the call of a transfer under a bridge order, and simulate it.

The contract counts an owner's transfers to each chain, and takes a transfer only with the current
count. Of two keepers that decide at the same time, one therefore reverts.
"""

from dataclasses import dataclass, replace

from keeper.bridges.cctp.lane import Cctp
from keeper.bridges.port import BridgeCall
from keeper.bridges.quotes import RouteQuote
from keeper.chain.port import Call, Chain
from keeper.common.units import PPM, ceil_div
from keeper.guard.loans.quotes import BridgeRoute
from keeper.guard.orders.calls import bridge_call
from keeper.guard.orders.errors import OrderProblem, problem_of
from keeper.guard.orders.funding.loan_order import LoanOrder
from keeper.guard.orders.funding.rehearsal import REHEARSED_DIVISORS, failure_text, simulate
from keeper.guard.orders.funding.watched import OrderRehearsal, OrderView, WatchedOrder
from keeper.guard.orders.model import UNLIMITED, BridgeKind, BridgeOrder, Source


@dataclass(frozen=True, slots=True)
class RouteOrder:
    """A bridge order at one reading, with its route and its receiving order if it has them."""

    watched: WatchedOrder[BridgeOrder]
    view: OrderView
    route: BridgeRoute | None
    receiver: LoanOrder | None
    swaps, most_needed = False, 0

    @property
    def unusable(self) -> str:
        """Why the order cannot be used, apart from its route and its rehearsal."""
        return self.view.unusable

    @property
    def source_id(self) -> str:
        """The id of its funding source."""
        return f"order {self.watched.digest.hex()}"

    @property
    def quote(self) -> RouteQuote | None:
        """Its route's last quote for a transfer that makes no calls on arrival."""
        quote = self.route.quote if self.route else None
        return quote and (quote.plain or quote)


def serves(route: BridgeRoute, order: BridgeOrder) -> bool:
    """Return whether a configured route is the one that an order names, in every field."""
    bridge, crossing = route.bridge, route.crossing
    sent, arriving = bridge.tokens(crossing)
    signed = order.terms.chain, order.destination, order.bridge, order.terms.funds.asset
    if signed != (crossing.origin, crossing.destination, bridge.address(crossing), sent):
        return False
    if isinstance(bridge, Cctp):
        domain = bridge.deployment(crossing.destination).domain
        return order.kind == BridgeKind.CCTP and order.domain == domain and not order.hook
    return order.kind == BridgeKind.ACROSS and order.output_token == arriving


def largest_amount(order: BridgeOrder, view: OrderView) -> int:
    """Return the units that an order can send now, after the highest fee that it allows."""
    return view.usable - order.terms.limits.max_fee(view.usable)


def smallest_amount(order: BridgeOrder, fee_fixed: int, fee_ppm: int) -> int:
    """Return the units from which an order allows a bridge's fee."""
    limits = order.terms.limits
    return max(
        order.min_amount,
        ceil_div(fee_fixed * PPM, max(limits.fee_cap_ppm - fee_ppm, 1)),
        ceil_div((fee_fixed - limits.fee_fixed) * PPM, max(limits.fee_ppm - fee_ppm, 1)),
    )


def fee_obstacle(order: BridgeOrder, amount: int, bridge_fee: int) -> str:
    """Return a clause if an order does not allow a bridge's fee for an amount."""
    allowed = order.terms.limits.max_fee(amount)
    if amount <= 0 or bridge_fee <= allowed:
        return ""
    return (
        f"the bridge's fee is {100 * bridge_fee / amount:.3g} %, and the order allows"
        f" {100 * allowed / amount:.3g} %"
    )


def send(
    watched: WatchedOrder[BridgeOrder],
    view: OrderView,
    units: int,
    bridge_fee: int,
    gas_units: int,
    deadline: int,
    fill_window_s: int = 0,
) -> tuple[BridgeCall, int]:
    """Return a transfer's call and the keeper's fee, which is its gas as far as the cap allows.

    Raises:
        ValueError: the order does not allow the bridge's fee.
    """
    assert view.last_transfer is not None
    if obstacle := fee_obstacle(watched.order, units, bridge_fee):
        raise ValueError(obstacle)
    fee = min(watched.order.terms.limits.max_fee(units) - bridge_fee, gas_units)
    call = bridge_call(
        watched.signed, units, count=view.last_transfer.count, deadline=deadline,
        bridge_fee=bridge_fee, fee=fee, fill_window_s=fill_window_s,
    )  # fmt: skip
    return call, fee


async def rehearse(
    watched: WatchedOrder[BridgeOrder], view: OrderView, chain: Chain
) -> OrderRehearsal:
    """Simulate a small transfer of an order, which shows a paused or blocking token.

    From a vault, larger transfers are tried first: they take more gas, and it may lack the cash.

    Raises:
        RemoteFault: the chain cannot be read.
    """
    view = replace(view, withdrawable=view.reported)
    order, largest, failure = watched.order, largest_amount(watched.order, view), ""
    divisors = REHEARSED_DIVISORS if order.terms.funds.source == Source.SHARES else ()
    for units in dict.fromkeys(max(order.min_amount, largest // by, 1) for by in (*divisors, 100)):
        if units > largest:
            break
        # TokenMessengerV2 refuses a fee below its `minFee`, so the order's highest fee is offered.
        fee = min(order.terms.limits.max_fee(units), units - 1)
        call, _ = send(watched, view, units, fee, 0, UNLIMITED, fill_window_s=60)
        result = await simulate(chain, Call(call.to, call.data, order.terms.owner), view)
        if result.ok or problem_of(result.reason) is OrderProblem.RACE:
            return OrderRehearsal(capacity=units if failure else UNLIMITED, gas=result.gas)
        failure = failure_text(result.cause)
    return OrderRehearsal(failure)
