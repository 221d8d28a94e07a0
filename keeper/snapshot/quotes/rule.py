"""Quote each due order once, and repeat the quote until members hold votes for it.

    f + 1 members report an order ─▶ a price, kept until it expires ─▶ a Quote leaf in this view
    a member still reports it ─────────────────────────────────────▶ the same leaf again

A second price for the same terms would be a free option. The state therefore keeps a quote for
longer than its order can get one. Quotes are never outstanding, because they hold nothing.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from functools import lru_cache
from statistics import median_low
from typing import NamedTuple

from keeper.chain.index.observation import SeenOrder
from keeper.common.storage.codec import BigInt, CacheItems, Codec
from keeper.common.units import ChainId
from keeper.contracts.leaves import quote_leaf
from keeper.contracts.quotes import QUOTE_S, DueTerms
from keeper.margin.impact import IMPACT_S, with_impact
from keeper.settings.network import NetworkSpec
from keeper.snapshot.decisions import Context, Decision, DecisionRule
from keeper.snapshot.quotes.pricing import MarketPricing, ViewPricing

STATE_KEY = "quotes"
QUOTE_KIND = "Quote"
MAX_PER_VIEW = 64
"""New quotes in one view, and as many repeats and renewals. This also bounds the state.

Flood: each account with $100 can keep an order due. The smallest wait, and take the feed's price
if they get no quote in time.
"""

Side = tuple[ChainId, bytes, bool]
"""A venue's chain, a market, and whether the side buys."""


@dataclass(frozen=True, slots=True)
class AgreedQuote:
    """An order's price, and the value that it adds to the impact of later orders."""

    order: SeenOrder
    price_e8: int
    traded_uusd: BigInt = 0


class _Reported(NamedTuple):
    """An order that f + 1 members report, and that has no quote."""

    order: SeenOrder
    terms: DueTerms
    market: MarketPricing


_CODEC = Codec[CacheItems[tuple[AgreedQuote, ...]]](CacheItems[tuple[AgreedQuote, ...]], blank=())
_decode = lru_cache(maxsize=4)(_CODEC.decode)


def quotes_in(states: Mapping[str, bytes]) -> tuple[AgreedQuote, ...]:
    """Return the quotes among a snapshot's rule states, the oldest first."""
    return _decode(states.get(STATE_KEY, b""))


class RecentTrades:
    """The value that quotes have traded on each side, by the time at which they were due."""

    def __init__(self, quotes: Iterable[AgreedQuote]) -> None:
        self._values = defaultdict[Side, Counter[int]](Counter)
        for quote in quotes:
            self.add(quote)

    def add(self, quote: AgreedQuote, times: int = 1) -> None:
        """Count a quote, or take it back with `times` of -1."""
        if quote.traded_uusd:
            order, terms = quote.order, DueTerms.decode(quote.order.terms)
            values = self._values[order.chain, order.market, terms.buys]
            values[terms.due_at] += times * quote.traded_uusd

    def before(self, side: Side, due_at: int) -> int:
        """Return the value that adds to the impact of an order which became due at a time."""
        return sum(uusd for at, uusd in self._values[side].items() if at > due_at - IMPACT_S)


class QuoteRule(DecisionRule):
    """Derives the quotes and the renewals."""

    name = STATE_KEY

    def derive(self, context: Context, state: bytes) -> tuple[bytes, tuple[Decision, ...]]:
        """Return the unexpired quotes, and this view's leaves with the most urgent first."""
        reporters = Counter(order for one in context.observed for order in one.body.orders)
        if not state and not reporters:
            return b"", ()
        now_s = context.now_ms // 1000
        quotes = {
            quote.order: quote
            for quote in _decode(state)
            if DueTerms.decode(quote.order.terms).expiry >= now_s
        }
        # A member reports an order until it holds the votes of a view with its quote.
        asked = [order for order, _ in reporters.most_common() if order in quotes]
        repeats = [quotes[order] for order in asked[:MAX_PER_VIEW]]
        unquoted = sorted(_unquoted(context, reporters, quotes), key=_largest_first)
        priced = [one for one in unquoted if one.market.price(one.terms, now_s)]
        new = _add_quotes(context, quotes, priced[:MAX_PER_VIEW])
        renewals = [
            AgreedQuote(one.order, 0) for one in unquoted if one.market.renews(one.terms, now_s)
        ]
        leaves = (*new, *repeats, *renewals[:MAX_PER_VIEW])
        decisions = tuple(quote_decision(context.network, quote, now_s) for quote in leaves)
        return _CODEC.encode(tuple(quotes.values())) if quotes else b"", decisions


def quote_decision(network: NetworkSpec, quote: AgreedQuote, now_s: int) -> Decision:
    """Return a quote's leaf. Members send a renewal for as long as they send a quote."""
    order = quote.order
    venue = network.chain(order.chain).contract("Perps") or b""
    fields = order.account, order.number, order.terms, quote.price_e8
    leaf = quote_leaf(order.chain, venue, *fields)
    expiry = DueTerms.decode(order.terms).expiry if quote.price_e8 else now_s + QUOTE_S
    return Decision(QUOTE_KIND, order.chain, venue, leaf, leaf, fields, expiry)


def _unquoted(
    context: Context, reporters: Mapping[SeenOrder, int], quotes: Mapping[SeenOrder, AgreedQuote]
) -> Iterator[_Reported]:
    pricing = ViewPricing(context)
    for order, members in reporters.items():
        if members <= context.faults or order in quotes:
            continue
        if market := pricing.market(order.chain, order.market):
            yield _Reported(order, DueTerms.decode(order.terms), market)


def _largest_first(one: _Reported) -> tuple[int, SeenOrder]:
    return -one.market.value_uusd(one.terms.size), one.order


def _add_quotes(
    context: Context, quotes: dict[SeenOrder, AgreedQuote], largest_first: Iterable[_Reported]
) -> list[AgreedQuote]:
    """Price orders, add them to `quotes`, and return the new quotes in the given order."""
    chosen = {one.order: one for one in largest_first}
    if not chosen:
        return []
    now_s, trades = context.now_ms // 1000, RecentTrades(quotes.values())
    counted = {_identity(order): order for order, quote in quotes.items() if quote.traded_uusd}
    for order, terms, market in _in_turn(context, chosen.values()):
        if moved := counted.pop(_identity(order), None):  # a reorg has given it new terms
            trades.add(quotes[moved], -1)
            quotes[moved] = replace(quotes[moved], traded_uusd=0)
        quote = AgreedQuote(order, market.price(terms, now_s))
        if market.has_exchanges:
            value = market.value_uusd(terms.size, quote.price_e8)
            traded = trades.before((order.chain, order.market, terms.buys), terms.due_at)
            depth = context.parameters.clearing.depth_uusd(order.chain, order.market)
            price = with_impact(quote.price_e8, value, traded, depth, buys=terms.buys)
            quote = AgreedQuote(order, price, value if terms.allows(price) else 0)
        quotes[order] = quote
        counted[_identity(order)] = order
        trades.add(quote)
    return [quotes[order] for order in chosen]


def _in_turn(context: Context, orders: Iterable[_Reported]) -> list[_Reported]:
    """Return orders in the turn in which each bears the impact of the earlier ones.

    Within a second, that is the chain's order, so that nobody sees an order and then overtakes it.
    Triggers follow, the smallest first, because their owners have not chosen their places.
    """
    places = defaultdict[SeenOrder, list[int]](list)
    for one in context.observed:
        for order, place in zip(one.body.orders, one.body.places, strict=False):
            places[order].append(place)

    def turn(one: _Reported) -> tuple[int, bool, int, int]:
        is_trigger = one.terms.is_trigger
        place = 0 if is_trigger else median_low(places[one.order] or [0])
        return one.terms.expiry, is_trigger, place, abs(one.terms.size)

    return sorted(orders, key=turn)


def _identity(order: SeenOrder) -> tuple[ChainId, bytes, int]:
    return order.chain, order.account, order.number
