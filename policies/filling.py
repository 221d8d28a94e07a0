"""The built-in filling policy: fill orders that pay more than they cost.

    profit = payment − amount delivered − gas − fee to bridge the payment back − cost of capital

An order's input (`given`) is the payment, and its output (`asked`) is delivered. An order with a
`needed_ms` tops up an account near liquidation, so it comes first and may earn less.

An order locks its payment on the origin chain. The keepers' attestation, a sealed statement of the
fill, releases it to the filler that delivered on the destination chain. A filler therefore needs
funds at the destination, is paid at the origin a little later, and pays the expected fee of the
cheapest lane (bridge route) to move the payment back.

In an auction the policy bids all profit above its minimum as a rebate to the user. The winner pays
the second bid, so bidding less would only lose orders that pay.
"""

from collections.abc import Callable, Sequence
from typing import Annotated, ClassVar

import msgspec

from keeper.common.units import PPM, ceil_div, symbol_text
from policies.interface.decisions import Act, Decision, Defer, PlanStep, Skip
from policies.interface.policy import Kind, Manifest
from policies.interface.units import USD, Wide
from policies.interface.view import MarketView, Order
from policies.lib import sizing
from policies.lib.bids import Bid, price_of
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
            ge=0,
            le=PPM,
            description="Cost of moving a payment back if no route is known; by default CCTP's.",
        ),
    ] = 100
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
    early_risk_ppm: Annotated[
        int,
        msgspec.Meta(
            ge=0,
            le=PPM,
            description="Price of the risk of a reorg, as a share of the value delivered before"
            " its order is final. With 0, only final orders are filled.",
        ),
    ] = 0
    bridges_back: Annotated[
        bool,
        msgspec.Meta(
            description="Count the cost of bridging a payment back. Turn it off if you want your"
            " funds on the orders' origins."
        ),
    ] = True


class OrderQuote(msgspec.Struct, frozen=True):
    """The income and the costs of filling an order, in µUSD."""

    order: Order
    value: int
    """The value that the keeper delivers."""
    fee: int
    """The value that the user pays, less `value`."""
    gas_cost: int
    return_cost: int
    """The cost of bridging the payment back."""
    capital_cost: int
    profit: int
    """`fee` less all costs: the highest rebate that loses nothing."""
    risk_cost: int = 0
    """The price of the risk of a reorg; 0 for a final order."""


class Filling:
    """Delivers orders from this keeper's own funds."""

    manifest: ClassVar[Manifest] = Manifest(
        kind=Kind.FILLING, config=FillingConfig, wants=("orders", "inventory", "bridges")
    )

    def __init__(self, config: FillingConfig | None = None) -> None:
        self.config = config or FillingConfig()

    def decide(self, view: MarketView, state: bytes) -> tuple[Sequence[Decision], bytes]:
        """Return a decision on every order, the most urgent first. The policy keeps no state."""
        return bid_on_orders(view, self._spare_profit, self.config), b""

    def _spare_profit(self, quote: OrderQuote) -> Bid:
        config = self.config
        min_profit = max(config.least_profit, ceil_div(quote.value * config.least_profit_ppm, PPM))
        if quote.order.needed_ms:
            min_profit = ceil_div(min_profit * config.rescue_ppm, PPM)
        if quote.profit < min_profit:
            return (
                f"{_output(quote.order)} would earn {quote.profit} µUSD, less than {min_profit},"
                f" after {quote.gas_cost} for gas and {quote.return_cost} to bridge it back"
            )
        return quote.profit - min_profit


def bid_on_orders(
    view: MarketView, bid: Callable[[OrderQuote], Bid], limits: FillingConfig | None = None
) -> list[Decision]:
    """Return a decision on every order, the most urgent first.

    Args:
        view: the view.
        bid: returns the rebate for an order, which is cut to the order's `max_rebate`.
        limits: the limits on an order, and the assumed costs.
    """
    config = limits or FillingConfig()
    free_funds = {
        (row.chain, row.asset): max(0, int(row.available) - int(row.reserved))
        for row in view.inventory
    }
    # A circuit breaker stops one action, such as liquidating, locally or everywhere.
    # A fill is none of the breakers' actions, so a global stop of any action halts it.
    halted = any(breaker.scope == EVERYWHERE for breaker in active_stops(view))
    early = view.early_orders if config.early_risk_ppm else ()
    quotes = {order.order: _quote(view, order, config, 0) for order in view.orders}
    quotes |= {order.order: _quote(view, order, config, config.early_risk_ppm) for order in early}

    def priority(open_order: Order) -> tuple[bool, int, int, bytes]:
        quote = quotes[open_order.order]
        return (
            open_order.needed_ms == 0,
            open_order.needed_ms,
            -quote.profit if quote else 0,
            open_order.order,
        )

    decisions: list[Decision] = []
    for open_order in sorted((*view.orders, *early), key=priority):
        if halted:
            decisions.append(Skip(open_order.order, "a breaker stops everything"))
        elif (quote := quotes[open_order.order]) is None:
            decisions.append(
                Skip(open_order.order, "an asset or the gas of its chain has no price")
            )
        else:
            decisions.append(_decide(view, quote, free_funds, config, bid))
    return decisions


def _output(order: Order) -> str:
    return f"{order.asked_amount} {symbol_text(order.asked)} on chain {order.destination}"


def _decide(
    view: MarketView,
    quote: OrderQuote,
    free_funds: dict[tuple[int, bytes], int],
    config: FillingConfig,
    bid: Callable[[OrderQuote], Bid],
) -> Decision:
    order, value, name = quote.order, quote.value, _output(quote.order)
    if order.deadline_ms - view.now_ms < config.spare_ms:
        return Skip(order.order, f"the deadline is only {order.deadline_ms - view.now_ms} ms away")
    if value > config.most_value:
        if quote.fee < 0:  # anyone can ask for any amount, so this must not read as a limit
            return Skip(order.order, f"it would lose {-quote.profit} µUSD")
        return Skip(order.order, f"{value} µUSD is above the limit of {config.most_value}")
    price = price_of(bid(quote), quote.profit)
    if isinstance(price, str):
        return Skip(order.order, price)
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
        f"deliver {value / USD:,.2f} USD of {symbol_text(order.asked)} on chain {order.destination}"
        f" for {(value + quote.fee) / USD:,.2f} USD of {symbol_text(order.given)} on {order.origin}"
    )
    if quote.risk_cost:
        reason += ", before the order is final"
    if order.needed_ms:
        reason += ", to top up an account near liquidation"
    rebate = min(price, order.max_rebate)
    if rebate < price and order.auctioned:
        reason += f"; its account can pay a rebate of only {rebate} µUSD"
    return Act(
        task=order.order,
        price=rebate,
        size=Wide(order.asked_amount),  # `Wide` is a 128-bit integer
        ttl_ms=order.deadline_ms - view.now_ms,
        why=reason,
        profit=quote.profit,
        steps=(step,),
    )


def _quote(
    view: MarketView, order: Order, config: FillingConfig, risk_ppm: int
) -> OrderQuote | None:
    """Return an order's income and costs, rounded against this keeper; None without a price."""
    asked_price = next((row for row in view.prices if row.market == order.asked), None)
    given_price = next((row for row in view.prices if row.market == order.given), None)
    gas = next((row for row in view.gas if row.chain == order.destination), None)
    if asked_price is None or asked_price.price <= 0 or given_price is None or gas is None:
        return None
    value = sizing.value_ceil(order.asked_amount, asked_price.price, asked_price.decimals)
    income = sizing.value_floor(order.given_amount, given_price.price, given_price.decimals)
    gas_units = max(config.gas_units, order.gas_units)
    gas_cost = sizing.gas_cost(gas_units, gas.price_wei, gas.coin_price)
    return_cost = _return_cost(view, order, income, config)
    rate = config.holding_ppm_per_day * config.settle_ms
    capital_cost = ceil_div(value * rate, PPM * DAY_MS)
    fee, risk_cost = income - value, ceil_div(value * risk_ppm, PPM)
    profit = fee - gas_cost - return_cost - capital_cost - risk_cost
    return OrderQuote(order, value, fee, gas_cost, return_cost, capital_cost, profit, risk_cost)


def _return_cost(view: MarketView, order: Order, income: int, config: FillingConfig) -> int:
    """Return the lowest expected cost in µUSD of bridging the payment back.

    A lane's capacity does not matter, because the payment can return later, or in parts. Nor does
    its gas, because one transfer returns many payments. With it, turning routing on would lose
    every tie against a filler that sees no lane.
    """
    if order.origin == order.destination or not config.bridges_back:
        return 0
    price = next(row for row in view.prices if row.market == order.given)
    fees = (
        lane.expected_cost(order.given_amount) - lane.coin_cost
        for lane in view.bridges
        if (lane.origin, lane.destination, lane.asset)
        == (order.origin, order.destination, order.given)
    )
    costs = (sizing.value_ceil(fee, price.price, price.decimals) for fee in fees)
    return min(costs, default=ceil_div(income * config.return_ppm, PPM))
