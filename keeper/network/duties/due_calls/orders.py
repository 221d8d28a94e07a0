"""List the fills of a venue's pending orders, and decide how much gas they may cost.

`fill` executes an order at an oracle price that was unknown when it was placed. Before contract
version 7, its owner can fill it after a favourable move, or let its credit expire. Members
therefore fill an account's queue in one transaction. From version 7 on, `fill` ends one order whose
quotes have expired.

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

UNCHANGED_S = 40
"""Before version 7, an order takes the feed's last round this long after the end of its delay."""

Valuation = Callable[[bytes, int], int]
"""Returns the µUSD that a size is worth in a market, rounded up; 0 without a price."""


class PriceTimes:
    """Tells from an order's time and its feed's newest round whether the order may have a price.

    Logs have no time, so an order was placed between the blocks of two listings.
    """

    def __init__(self, order_delay_s: int) -> None:
        self._delay_s = order_delay_s
        self._delay_ends: dict[tuple[bytes, int], tuple[int, int]] = {}
        """An order's account and number → the earliest and the latest end of its delay."""
        self._observed: Mapping[bytes, int] = {}
        self.block_time = 0
        self.settled_at = 0
        """After this block time, only a new round gives a known order a price."""

    def update(
        self, venue: VenueHead, observed: Mapping[bytes, int], listed_at: int, now: int
    ) -> None:
        """Take the times of each market's newest round, and of the last and the newest block."""
        new = listed_at + self._delay_s, now + self._delay_s
        self._delay_ends = {at: self._delay_ends.get(at, new) for at in venue.pending_orders()}
        self._observed, self.block_time = observed, now
        ends = [at + UNCHANGED_S for _, at in self._delay_ends.values()]
        ends += [due.terms.expiry for due in venue.due.values()]
        self.settled_at = max(ends, default=0)

    def is_observed_after(self, market: bytes, time: int) -> bool:
        """Return whether a market's newest round was observed after a time."""
        return self._observed.get(market, 0) > time

    def news(self, account: bytes, number: int, market: bytes) -> int:
        """Return a count that is 0 while an order has no price, and rises when it may get one."""
        return sum(
            self.is_observed_after(market, end) + (self.block_time > end + UNCHANGED_S)
            for end in self._delay_ends.get((account, number), ())
        )


def fills(
    spec: ChainSpec, venue: VenueHead, payee: bytes, value: Valuation, times: PriceTimes
) -> Iterator[DueCall]:
    """Yield a call for each account with pending orders, unless its order can still be quoted."""
    address = spec.contract("Perps") or b""
    for account, (finished, placed) in venue.queues.items():
        due = venue.due.get(account)
        if due and times.block_time <= due.terms.expiry:
            continue
        queue = venue.queue(account)
        values = [(order.side, value(order.market, order.size)) for order in queue if order]
        if due:
            market = venue.markets[due.terms.market_index] if venue.markets else b""
            news = int(times.is_observed_after(market, due.terms.expiry))
        else:
            numbered = enumerate(queue, finished + 1)
            news = sum(times.news(account, at, one.market) if one else 1 for at, one in numbered)
        yield DueCall(
            spec.id,
            address,
            "fill",
            (account, payee),
            occasion=finished,
            first=first_for(account) + finished + 1,
            times=1 if due else min(placed - finished, MAX_FILLS),
            urgent=True,
            value_uusd=sum(uusd for side, uusd in values if side is not None),
            stake_uusd=sum(uusd for _, uusd in values) if all(queue) else 0,
            news=news,
        )


def paid_cap_uusd(value_uusd: int, *, is_trigger: bool) -> int:
    """Return the most that a member pays to fill an order that pays its fee."""
    return max(gas_cap_uusd(value_uusd), 0 if is_trigger else _ORDER_CAP_UUSD)


def unpaid_cap_uusd(value_uusd: int) -> int:
    """Return the same for an unpaid order that blocks its account, even if it has no value."""
    return gas_cap_uusd(max(value_uusd, DUST_UUSD))


def single_fill_cap(
    orders: Sequence[UnfilledOrder | None], fee: int, full_fee: int, value: Valuation
) -> GasCap:
    """Return the cap of one fill at a venue that takes quotes. The orders behind it wait for it."""
    stake = sum(value(order.market, order.size) for order in orders if order)
    has_trigger = any(order and order.side is not None for order in orders)
    if fee >= full_fee:
        is_trigger = bool(orders and orders[0] and orders[0].side is not None)
        uusd = paid_cap_uusd(stake, is_trigger=is_trigger)
    elif len(orders) > 1 and stake >= DUST_UUSD:
        uusd = gas_cap_uusd(stake)
    else:
        return GasCap(unpaid_cap_uusd(stake), CANCEL_GAS, is_unpaid=True)
    return GasCap(uusd, FILL_GAS, is_for_trigger=has_trigger)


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
