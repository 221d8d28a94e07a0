"""The built-in filling policy: fill orders that pay more than they cost.

    profit = payment − amount delivered − gas − fee to bridge the payment back − cost of capital

An order's input (`given`) is the payment, and its output (`asked`) is delivered. An order with a
`needed_ms` tops up an account near liquidation, so it comes first and may earn less.

An order locks its payment on the origin chain. The keepers' attestation, a sealed statement of the
fill, releases it to the filler that delivered on the destination chain. A filler therefore needs
funds at the destination, is paid at the origin a little later, and pays the fee of the cheapest
lane (bridge route) to move the payment back.

In an auction the policy bids all profit above its minimum as a rebate to the user. The winner pays
the second bid, so bidding less would only lose orders that pay.
"""

from collections.abc import Sequence
from typing import Annotated, ClassVar

import msgspec

from keeper.common.units import PPM, ceil_div, symbol_text
from policies.api import (
    Act,
    Decision,
    Defer,
    Kind,
    Manifest,
    MarketView,
    Order,
    PlanStep,
    Skip,
    Wide,
)
from policies.lib import sizing
from policies.lib.view_index import EVERYWHERE, active_stops

DAY_MS = 86_400_000


class FillingConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The operator's settings."""

    least_profit: Annotated[
        int, msgspec.Meta(ge=0, description="Minimum profit of a fill, in µUSD.")
    ] = 10_000
    least_profit_ppm: Annotated[
        int,
        msgspec.Meta(ge=0, le=PPM, description="Minimum profit as a share of the value filled."),
    ] = 100
    rescue_ppm: Annotated[
        int,
        msgspec.Meta(
            ge=0,
            le=PPM,
            description="Share of the minimum profit that an urgently needed order must earn.",
        ),
    ] = 0
    most_value: Annotated[
        int, msgspec.Meta(ge=0, description="Maximum value of one order, in µUSD.")
    ] = 100_000_000_000
    return_ppm: Annotated[
        int,
        msgspec.Meta(
            ge=0, le=PPM, description="Cost of moving a payment back if no route is known."
        ),
    ] = 500
    holding_ppm_per_day: Annotated[
        int, msgspec.Meta(ge=0, le=PPM, description="Cost per day of funds that wait to be paid.")
    ] = 200
    settle_ms: Annotated[
        int, msgspec.Meta(ge=0, description="Time from a fill until its payment is back.")
    ] = 600_000
    spare_ms: Annotated[
        int, msgspec.Meta(ge=0, description="Minimum time left before the deadline.")
    ] = 10_000
    gas_units: Annotated[
        int,
        msgspec.Meta(ge=21_000, description="Gas of one delivery, unless recent ones used more."),
    ] = 250_000


class Filling:
    """Delivers orders from this keeper's own funds."""

    manifest: ClassVar[Manifest] = Manifest(
        kind=Kind.FILLING, config=FillingConfig, wants=("orders", "inventory", "bridges")
    )

    def __init__(self, config: FillingConfig | None = None) -> None:
        self.config = config or FillingConfig()

    def decide(self, view: MarketView, state: bytes) -> tuple[Sequence[Decision], bytes]:
        """Return a decision on every order, the most urgent first. The policy keeps no state."""
        free_funds = {
            (row.chain, row.asset): max(0, int(row.available) - int(row.reserved))
            for row in view.inventory
        }
        # A circuit breaker stops one action, such as liquidating, locally or everywhere.
        # A fill is none of the breakers' actions, so a global stop of any action halts it.
        halted = any(breaker.scope == EVERYWHERE for breaker in active_stops(view))
        profits = {order.order: self._profit(view, order) for order in view.orders}

        def priority(open_order: Order) -> tuple[bool, int, int, bytes]:
            return (
                open_order.needed_ms == 0,
                open_order.needed_ms,
                -(profits[open_order.order] or 0),
                open_order.order,
            )

        decisions: list[Decision] = []
        for open_order in sorted(view.orders, key=priority):
            if halted:
                decisions.append(Skip(open_order.order, "a breaker stops everything"))
            else:
                decisions.append(
                    self._decide_order(view, open_order, profits[open_order.order], free_funds)
                )
        return decisions, b""

    def _decide_order(
        self,
        view: MarketView,
        order: Order,
        profit: int | None,
        free_funds: dict[tuple[int, bytes], int],
    ) -> Decision:
        name = f"{order.asked_amount} {symbol_text(order.asked)} on chain {order.destination}"
        if profit is None:
            return Skip(order.order, "an asset or the gas of its chain has no price")
        if order.deadline_ms - view.now_ms < self.config.spare_ms:
            return Skip(
                order.order, f"the deadline is only {order.deadline_ms - view.now_ms} ms away"
            )
        value = self._value(view, order) or 0
        if value > self.config.most_value:
            return Skip(order.order, f"{value} µUSD is above the limit of {self.config.most_value}")
        min_profit = max(
            self.config.least_profit, ceil_div(value * self.config.least_profit_ppm, PPM)
        )
        if order.needed_ms:
            min_profit = ceil_div(min_profit * self.config.rescue_ppm, PPM)
        if profit < min_profit:
            return Skip(order.order, f"{name} would earn {profit} µUSD, less than {min_profit}")
        key = (order.destination, order.asked)
        if free_funds.get(key, 0) < order.asked_amount:
            return Skip(order.order, f"{name} is more than the {free_funds.get(key, 0)} held there")
        if order.turn_ms > view.now_ms:  # keepers take turns, so that they do not race
            return Defer(order.order, order.turn_ms, "another keeper's turn")
        free_funds[key] -= order.asked_amount
        step = PlanStep(
            id="fill",
            chain=order.destination,
            kind="fill",
            venue=order.settler,  # the ERC-7683 contract on the destination chain
            numbers=(("amount", order.asked_amount),),
            blobs=(("order", order.order), ("asset", order.asked)),
        )
        reason = (
            f"deliver {name} for {order.given_amount} {symbol_text(order.given)} on {order.origin}"
        )
        if order.needed_ms:
            reason += ", to top up an account near liquidation"
        rebate = min(profit - min_profit, order.max_rebate)
        if rebate < profit - min_profit and order.auctioned:
            reason += f"; its account can pay a rebate of only {rebate} µUSD"
        return Act(
            task=order.order,
            price=rebate,
            size=Wide(order.asked_amount),  # `Wide` is a 128-bit integer
            ttl_ms=order.deadline_ms - view.now_ms,
            why=reason,
            profit=profit,
            steps=(step,),
        )

    def _value(self, view: MarketView, order: Order) -> int | None:
        """Return the value delivered in µUSD, rounded up, or None without a price."""
        asked_price = next((row for row in view.prices if row.market == order.asked), None)
        if asked_price is None or asked_price.price <= 0:
            return None
        return sizing.value_ceil(order.asked_amount, asked_price.price, asked_price.decimals)

    def _profit(self, view: MarketView, order: Order) -> int | None:
        """Return the payment in µUSD after all costs, rounded against this keeper."""
        given_price = next((row for row in view.prices if row.market == order.given), None)
        gas = next((row for row in view.gas if row.chain == order.destination), None)
        value = self._value(view, order)
        if given_price is None or gas is None or value is None:
            return None
        income = sizing.value_floor(order.given_amount, given_price.price, given_price.decimals)
        gas_units = max(self.config.gas_units, order.gas_units)
        gas_cost = sizing.gas_cost(gas_units, gas.price_wei, gas.coin_price)
        return_cost = self._return_cost(view, order, income)
        rate = self.config.holding_ppm_per_day * self.config.settle_ms
        capital_cost = ceil_div(value * rate, PPM * DAY_MS)
        return income - value - gas_cost - return_cost - capital_cost

    def _return_cost(self, view: MarketView, order: Order, income: int) -> int:
        """Return the lowest cost in µUSD of bridging the payment back, including native fees."""
        if order.origin == order.destination:
            return 0
        given_price = next(row for row in view.prices if row.market == order.given)
        # `coin_cost` is a lane's gas and native fee, in units of the asset.
        fees = [
            ceil_div(income * lane.fee_ppm, PPM)
            + sizing.value_ceil(
                lane.fee_fixed + lane.coin_cost, given_price.price, given_price.decimals
            )
            for lane in view.bridges
            if (lane.origin, lane.destination, lane.asset)
            == (order.origin, order.destination, order.given)
            and lane.capacity >= order.given_amount
        ]
        return min(fees, default=ceil_div(income * self.config.return_ppm, PPM))
