"""List the calls that fire a venue's reached triggers.

The list follows from logs and prices that a member reads anyway, so an idle trigger costs no
request. Firing is a duty, whatever the fill earns. Its gas is capped in proportion to the value
that it closes, because a flat cap would let dust drain the members in a gas spike.
"""

from collections.abc import Iterator, Mapping
from dataclasses import replace

from keeper.common.legs import Leg
from keeper.common.units import PPM
from keeper.contracts.triggers import DUST_UUSD, Trigger, gas_cap_uusd
from keeper.network.duties.due_calls.call import DueCall, GasCap, first_for
from keeper.network.duties.due_calls.orders import Valuation
from keeper.network.duties.venue_head import VenueHead
from keeper.settings.network import ChainSpec
from keeper.settings.parameters import BreakerParameters
from keeper.snapshot.competition.tasks.feed_checks import Prices, closes_at_wrong_price

FIRE_GAS = 106_000
NEAR_PPM = 10_000
"""The feed's next round can fire a trigger this near. A larger jump needs two rounds anyway."""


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
                news=price,
                cap=GasCap(gas_cap_uusd(uusd), FIRE_GAS, is_for_trigger=True),
            )


def has_near_trigger(venue: VenueHead, prices: Mapping[bytes, int], value: Valuation) -> bool:
    """Return whether a trigger that is not dust is reached, or may be by the next round."""
    by_index = dict(enumerate(venue.markets))
    for (account, _), trigger in venue.triggers.items():
        market = by_index.get(trigger.market_index, b"")
        if not (price := prices.get(market)):
            continue
        step = price * NEAR_PPM // PPM
        if trigger.is_reached(price - step) or trigger.is_reached(price + step):
            closed = trigger.closed_size(venue.size(account, market))
            if value(market, closed) >= DUST_UUSD:
                return True
    return False


def fires_at_wrong_price(
    agreed: Prices, limits: BreakerParameters, position: Leg, trigger: Trigger
) -> bool:
    """Return whether a venue's feed is too far from the agreed price to fire a trigger.

    A feed that favours the owner must be as near as one that harms it, unless the agreed price has
    reached the trigger too. The rules return such a gain to the pool only after a liquidation.
    """
    if closes_at_wrong_price(agreed, limits, position):
        return True
    price = agreed.get(position.market)
    if price is None or trigger.is_reached(price.price_e8):
        return False
    return closes_at_wrong_price(agreed, limits, replace(position, size=-position.size))
