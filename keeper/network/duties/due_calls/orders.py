"""List the fills of a venue's pending orders, and decide how much gas they may cost.

An order executes at an oracle price that was unknown when it was placed. Until it is filled, its
owner can fill it after a favourable move, or let its credit expire. Members therefore fill an
account's queue in one transaction.

An *unpaid* order pays less than the full fee, as a cancelled or tiny close does. Anyone can place
thousands while gas is cheap, so their cap is proportional to their value, and they come last and
within a daily budget. Dust is left to its owner. A paid order must not wait for that budget, so it
takes the unpaid ones ahead of it along, at a cap in proportion to its own value.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence

from keeper.common.units import PPM
from keeper.contracts.triggers import DUST_UUSD, gas_cap_uusd
from keeper.network.duties.due_calls.call import DueCall, GasCap, first_for
from keeper.network.duties.venue_head import UnfilledOrder, VenueHead
from keeper.settings.network import ChainSpec
from keeper.transactions.profiles import TRADE_PROFILE

MAX_FILLS = 16
"""Fills in one transaction. An owner can queue eight orders, and flows and triggers add theirs."""
FILL_GAS = 165_000
CANCEL_GAS = 86_000
_ORDER_CAP_UUSD = TRADE_PROFILE.cap_usd * PPM

OrderAges = Mapping[tuple[bytes, int], int]
"""An order's account and number → the count of the listing that first had it."""
Valuation = Callable[[bytes, int], int]
"""Returns the µUSD that a size is worth in a market, rounded up; 0 without a price."""


def fills(
    spec: ChainSpec, venue: VenueHead, payee: bytes, value: Valuation, ages: OrderAges
) -> Iterator[DueCall]:
    """Yield a call for each account with pending orders. `ages` ranks the orders by their time."""
    address = spec.contract("Perps") or b""
    for account, (finished, placed) in venue.queues.items():
        queue = venue.queue(account)
        values = [(order.side, value(order.market, order.size)) for order in queue if order]
        openings = {
            number: value(order.market, order.size)
            for number, order in enumerate(queue, finished + 1)
            if order and not order.closes
        }
        yield DueCall(
            spec.id,
            address,
            "fill",
            (account, payee),
            occasion=finished,
            first=first_for(account) + finished + 1,
            times=min(placed - finished, MAX_FILLS),
            urgent=True,
            value_uusd=sum(uusd for side, uusd in values if side is not None),
            stake_uusd=sum(uusd for _, uusd in values) if all(queue) else 0,
            opening_uusd=max(openings.values(), default=0),
            opened=ages.get((account, min(openings, default=0)), 0),
        )


def paid_cap_uusd(value_uusd: int, *, is_trigger: bool) -> int:
    """Return the most that a member pays to fill an order that pays its fee."""
    return max(gas_cap_uusd(value_uusd), 0 if is_trigger else _ORDER_CAP_UUSD)


def assumed_fees(
    orders: Sequence[UnfilledOrder | None], first_fee: int, full_fee: int
) -> list[int]:
    """Return the fees of a queue on a chain where only its first fill can be simulated."""
    return [first_fee] + [
        0 if order and order.closes and order.side is None else full_fee for order in orders[1:]
    ]


def fill_cap(
    orders: Sequence[UnfilledOrder | None], fees: Sequence[int], full_fee: int, value: Valuation
) -> GasCap:
    """Return how many orders of a queue members fill, and the cap on their gas.

    `fees` are those of the first orders, as far as they have a price.
    """
    values = [value(order.market, order.size) if order else 0 for order in orders[: len(fees)]]
    caps: dict[int, int] = {}  # of the paid orders, by their position
    has_trigger = False
    times = 0
    for at, (order, fee) in enumerate(zip(orders, fees, strict=False)):
        # The price can fall between a trigger's firing and its fill.
        is_fired = order and order.side is not None and 2 * values[at] >= DUST_UUSD
        if is_fired and fee >= min(1, full_fee):
            caps[at] = gas_cap_uusd(values[at])
            has_trigger = True
        elif fee >= full_fee:
            caps[at] = _ORDER_CAP_UUSD
        else:
            continue
        if at == times or is_fired or not 0 < values[at] < DUST_UUSD:
            times = at + 1
    if not times:
        unpaid = values[: min(caps, default=len(values))]
        uusd = sum(gas_cap_uusd(one) for one in unpaid if one >= DUST_UUSD)
        return GasCap(uusd, CANCEL_GAS * len(unpaid), len(unpaid), is_unpaid=True)
    paid = [at for at in caps if at < times]
    uusd = sum(caps[at] for at in paid)
    gas = FILL_GAS * len(paid)
    if ahead := times - len(paid):
        # The unpaid orders' share of the gas stays within the cap of the largest paid order.
        largest = max(gas_cap_uusd(values[at]) if values[at] else _ORDER_CAP_UUSD for at in paid)
        gas += CANCEL_GAS * ahead
        uusd = min(uusd + largest, largest * gas // (CANCEL_GAS * ahead))
    return GasCap(uusd, gas, times, is_for_trigger=has_trigger)
