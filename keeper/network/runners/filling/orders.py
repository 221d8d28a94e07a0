"""Show open orders to a filling policy, and value their deliveries.

deliverable orders ─▶ api.Order
order auctions ─────▶ whether it is auctioned, and the highest rebate
margins ────────────▶ whether a delivery brings what its account needs, and until when

The policy chooses the cross-chain orders that this keeper delivers from its own funds. Its bid for
an auctioned order is a rebate to the user. A delivery may be a deposit that saves a margin account.
`api.Wide` is a 128-bit integer.
"""

from collections.abc import Mapping

from keeper.common.units import PPM, PRICE_DECIMALS, QUOTE_DECIMALS, ceil_div
from keeper.contracts.records.events import address
from keeper.flows.deadline import RequiredDeposit, covers_deposit
from keeper.flows.health import seconds_above
from keeper.flows.migration import collateral_shortfall, token_amount_for
from keeper.network.live.income import delivery_entry
from keeper.settings.network import NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.snapshot.competition.order_state import OrderAuctions
from keeper.snapshot.decisions import AgreedPrice
from keeper.snapshot.settlement.deliverable import Deliverable
from keeper.snapshot.types import Snapshot
from policies import api
from policies.records.income import IncomeEntry

MAX_ORDERS = 256
"""Orders in a policy's view.

Flood: anyone can open orders, whose input is locked meanwhile. The smallest are left out.
"""


def orders_of(
    network: NetworkSpec,
    parameters: Parameters,
    snapshot: Snapshot,
    deliverables: Mapping[bytes, Deliverable],
    turns: Mapping[bytes, int],
    rebates: Mapping[bytes, int],
) -> tuple[api.Order, ...]:
    """Return the `MAX_ORDERS` orders with the most valuable input, sorted by id.

    Args:
        network: the contents of network.json.
        parameters: the parameters that governance set.
        snapshot: the view in which the orders are open.
        deliverables: by id, each order's record on its origin (`open`) and its terms (`order`).
        turns: by id, the unix milliseconds from which this keeper may fill it without an auction.
        rebates: the highest rebate that this keeper can offer, for the orders that it bids for.
    """
    now_ms = network.genesis_time_ms + snapshot.header.tick * network.tick_ms
    prices = {market: price.price_e8 for market, price in snapshot.state.prices.items()}
    decimals = {token.asset: token.decimals for spec in network.chains for token in spec.tokens}

    def negated_input_value(deliverable: Deliverable) -> int:
        unit: int = 10 ** decimals[deliverable.input_asset]
        return -deliverable.order.input_amount * prices.get(deliverable.input_asset, 0) // unit

    chosen = sorted(
        deliverables.values(),
        key=lambda deliverable: (negated_input_value(deliverable), deliverable.open.id),
    )[:MAX_ORDERS]
    return tuple(
        api.Order(
            order=order.open.id,
            origin=order.open.origin,
            destination=order.open.destination,
            settler=order.settler,
            given=order.input_asset,
            given_amount=api.Wide(order.order.input_amount),
            asked=order.output_asset,
            asked_amount=api.Wide(order.order.output_amount),
            deadline_ms=order.open.fill_deadline * 1000,
            needed_ms=needed_ms(parameters, snapshot, prices, order, now_ms),
            turn_ms=turns.get(order.open.id, 0),
            auctioned=order.open.id in rebates,
            max_rebate=rebates.get(order.open.id, 0),
        )
        for order in sorted(chosen, key=lambda deliverable: deliverable.open.id)
    )


def needed_ms(
    parameters: Parameters,
    snapshot: Snapshot,
    prices: Mapping[bytes, int],
    deliverable: Deliverable,
    now_ms: int,
) -> int:
    """Return until when the account that this delivery would save stays healthy, or 0."""
    # An order is a margin deposit if it names a vault. Its recipient is then a margin account.
    account = deliverable.order.recipient
    margin, legs = snapshot.margins.get(account), snapshot.legs.get(account, ())
    asset = parameters.margin.asset_of.get(deliverable.output_asset)
    if (
        not any(deliverable.order.vault)
        or margin is None
        or asset is None
        or deliverable.output_asset not in prices
    ):
        return 0
    # Below the health factor `near_ppm`, an account counts as near liquidation.
    # `requirement` is its maintenance margin.
    if margin.health_ppm >= parameters.margin.near_ppm:
        return 0
    shortfall = collateral_shortfall(
        margin.equity, margin.requirement, parameters.liquidation.target_health_ppm
    )
    deposit = RequiredDeposit(
        account=account,
        chain=deliverable.open.destination,
        settler=deliverable.settler,
        vault=address(deliverable.order.vault),
        token=address(deliverable.order.output_token),
        amount=token_amount_for(
            shortfall, prices[deliverable.output_asset], asset.decimals, asset.haircut_ppm
        ),
    )
    try:
        seconds = seconds_above(parameters.margin, prices, legs, margin, PPM)  # health factor 1
    except KeyError:
        return 0
    now = now_ms // 1000
    return (
        now_ms + seconds * 1000
        if covers_deposit(deliverable.order, now, deposit, now + seconds)
        else 0
    )


def order_values(deliverable: Deliverable, prices: Mapping[bytes, AgreedPrice]) -> tuple[int, int]:
    """Return the µUSD that a filler receives and pays; both are 0 if a price is missing."""
    if not {deliverable.input_asset, deliverable.output_asset} <= prices.keys():
        return 0, 0
    input_unit, output_unit = (
        10 ** (decimals + PRICE_DECIMALS - QUOTE_DECIMALS) for decimals in deliverable.decimals
    )
    received = deliverable.order.input_amount * prices[deliverable.input_asset].price_e8
    paid = deliverable.order.output_amount * prices[deliverable.output_asset].price_e8
    return (received // input_unit, ceil_div(paid, output_unit)) if received and paid else (0, 0)


def delivery_income(
    deliverable: Deliverable, auctions: OrderAuctions, prices: Mapping[bytes, AgreedPrice]
) -> IncomeEntry:
    """Return a delivery's income at the prices of its award, or else at `prices`."""
    order, origin = deliverable.open.id, deliverable.open.origin
    for award in auctions.awards:
        if award.task.order == order:
            return delivery_entry(order, origin, award.task.spread, award.ranks[award.turn].rebate)
    received, paid = order_values(deliverable, prices)
    return delivery_entry(order, origin, received - paid, 0)
