"""Say which venues get quotes, and what is at stake in a due order."""

from contextlib import suppress

from keeper.chain.index.observation import SeenOrder
from keeper.contracts.quotes import QUOTE_S, DueTerms
from keeper.network.deploy.creation import Arguments
from keeper.network.duties.venue_head import VenueHead
from keeper.settings.network import ChainSpec, NetworkSpec
from keeper.snapshot.quotes.pricing import MarketPricing, ViewPricing

PRICE_BITS = 7
"""Stakes use prices with this many significant bits. Members then rank orders alike, although they
value them in different views."""


def quoted_chains(network: NetworkSpec) -> list[ChainSpec]:
    """Return the chains whose venue gets quotes.

    An order's age follows from the end of its delay. With another delay, the rule would take prices
    that the order's owner knew.
    """
    chains = []
    for spec in network.chains:
        if spec.contract("Perps") and network.contracts_on(spec.id).quotes_orders:
            with suppress(ValueError):  # its arguments are not published
                if Arguments.of(spec).order_delay_s == QUOTE_S:
                    chains.append(spec)
    return chains


def stake_price(market: MarketPricing) -> int:
    """Return the price at which stakes are valued: the agreed one, rounded up."""
    price_e8 = market.agreed_e8[0]
    shift = max(0, price_e8.bit_length() - PRICE_BITS)
    return -(-price_e8 >> shift) << shift


def stake_uusd(pricing: ViewPricing, venue: VenueHead, order: SeenOrder) -> int:
    """Return the value of a due order and of the orders that wait behind it."""
    sizes = [(order.market, DueTerms.decode(order.terms).size)]
    if venue.waiting(order.account) > 1:
        sizes += [(one.market, one.size) for one in venue.queue(order.account)[1:] if one]
    markets = ((pricing.market(order.chain, market), size) for market, size in sizes)
    return sum(market.value_uusd(size, stake_price(market)) for market, size in markets if market)
