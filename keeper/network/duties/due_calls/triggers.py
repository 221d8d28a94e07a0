"""List the calls that fire a venue's reached triggers.

The list follows from logs and prices that a member reads anyway, so an idle trigger costs no
request. Firing is a duty, whatever the fill earns. Its gas is capped in proportion to the value
that it closes, because a flat cap would let dust drain the members in a gas spike.
"""

from collections.abc import Iterator, Mapping

from keeper.contracts.triggers import DUST_UUSD, gas_cap_uusd
from keeper.network.duties.due_calls.call import DueCall, GasCap, first_for
from keeper.network.duties.due_calls.orders import Valuation
from keeper.network.duties.venue_head import VenueHead
from keeper.settings.network import ChainSpec

FIRE_GAS = 106_000


def firings(
    spec: ChainSpec,
    venue: VenueHead,
    prices: Mapping[bytes, int],
    value: Valuation,
) -> Iterator[DueCall]:
    """Yield a call for each reached trigger that is not dust, unless its order is pending.

    `prices` are those of the venue's own feeds.
    """
    address = spec.contract("Perps") or b""
    by_index = {at: prices[market] for at, market in enumerate(venue.markets) if market in prices}
    for (account, slot), trigger in venue.triggers.items():
        price = by_index.get(trigger.market_index)
        if price is None or not trigger.is_reached(price):
            continue
        market = venue.markets[trigger.market_index]
        if any(o and (o.market, o.side) == (market, trigger.side) for o in venue.queue(account)):
            continue
        if (uusd := value(market, trigger.closed_size(venue.size(account, market)))) >= DUST_UUSD:
            yield DueCall(
                spec.id,
                address,
                "trigger",
                (account, slot),
                first=first_for(account),
                urgent=True,
                value_uusd=uusd,
                cap=GasCap(gas_cap_uusd(uusd), FIRE_GAS, is_for_trigger=True),
            )
