"""Agree on the price at which one view quotes the orders of a venue's market.

    2f + 1 members have exchanges ─▶ the (f + 1)-th worst of their prices, if it is near the feeds
    fewer have ────────────────────▶ a round of the venue's feed that the owner could not know

The (f + 1)-th worst price lies within the honest members' range. All prices are in the feeds'
dollars, in which the venues trade.
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass

from keeper.chain.index.observation import SeenRound
from keeper.common.units import PPM, ChainId, ceil_div, ppm_ceil
from keeper.contracts.quotes import DueTerms
from keeper.settings.network import Feed
from keeper.snapshot.decisions import Context
from keeper.snapshot.feed_prices import median_round

QUOTED_AGES_S = range(2, 76)
"""The ages at which a due order gets a quote. A member's books are less than 2 s old, so they are
newer than the order, and members keep 15 s to send the quote."""
OBSERVED_AGE_S, UNCHANGED_AGE_S = 30, 70
"""Without exchanges, an order takes a round that was observed after the first age. At the second,
it takes the last round, worsened by the feed's threshold."""
BAND_PPM, GAIN_BAND_PPM = 50_000, 20_000
"""The most by which the exchanges' price may differ from the feeds' agreed one, and by which a
quote may be better for its order. In a crash, the feeds lag by more than the second bound."""


@dataclass(frozen=True, slots=True)
class MarketPricing:
    """What one view knows about one market of a venue.

    Args:
        decimals: those of an order's size.
        agreed_e8: the feeds' agreed prices: one, or the two middle answers.
        is_stale: all feeds of the market are stale.
        bid_e8, ask_e8: the (f + 1)-th worst prices of the exchanges; 0 without that many.
        has_exchanges: 2f + 1 members report such prices.
        rounds: the last rounds of the venue's feed that f + 1 members report.
        threshold_ppm: that feed's deviation threshold; half of `confidence_ppm` if none is stated.
        has_feed_failed: that feed is stale, or has stood still while the others moved.
        is_feed_contradicted: another feed disagrees with it.
    """

    decimals: int
    agreed_e8: tuple[int, ...]
    is_stale: bool
    bid_e8: int
    ask_e8: int
    has_exchanges: bool
    rounds: tuple[SeenRound, ...]
    threshold_ppm: int
    has_feed_failed: bool
    is_feed_contradicted: bool

    def value_uusd(self, size: int, price_e8: int = 0) -> int:
        """Return the value of a size at a price, or else at the agreed one."""
        return ceil_div(abs(size) * (price_e8 or self.agreed_e8[0]), 10 ** (self.decimals + 2))

    def exchange_price(self, *, buys: bool) -> int:
        """Return the exchanges' price for one side; 0 if too few have one, or if it is far off."""
        price = self.ask_e8 if buys else self.bid_e8
        if not (self.has_exchanges and self._is_plausible(price)):
            return 0
        if buys:
            return max(price, ppm_ceil(min(self.agreed_e8), PPM - GAIN_BAND_PPM))
        return min(price, max(self.agreed_e8) * (PPM + GAIN_BAND_PPM) // PPM)

    def middle_price(self) -> int:
        """Return the exchanges' middle price; 0 if too few have one, or if it is far off."""
        middle = (self.bid_e8 + self.ask_e8) // 2
        return middle if self.has_exchanges and self._is_plausible(middle) else 0

    def price(self, terms: DueTerms, now_s: int) -> int:
        """Return an order's price before its impact, or 0 if it gets none now."""
        if now_s - terms.due_at not in QUOTED_AGES_S:
            return 0
        if self.has_exchanges:
            return self.exchange_price(buys=terms.buys)
        fed = self._feed_price(terms, now_s)
        exchanges = self.ask_e8 if terms.buys else self.bid_e8
        if not fed or not exchanges:
            return fed
        # These prices are too few to rule out a liar's better one, so they can only worsen it.
        worse = _worst((fed, exchanges), terms)
        return worse if worse == fed or self._is_plausible(worse, GAIN_BAND_PPM) else 0

    def renews(self, terms: DueTerms, now_s: int) -> bool:
        """Return whether an order whose quotes have expired becomes due again.

        It would otherwise wait for a feed that has failed. At a working feed, a renewal would give
        its owner the choice between two prices.
        """
        is_expired = now_s > terms.expiry
        return is_expired and self.has_feed_failed and bool(self.exchange_price(buys=terms.buys))

    def _is_plausible(self, price_e8: int, band_ppm: int = BAND_PPM) -> bool:
        # `wind_down` may follow at the last price, and an owner must not choose between the two.
        is_near = any(abs(price_e8 - fed) * PPM <= fed * band_ppm for fed in self.agreed_e8)
        return is_near and not self.is_stale

    def _feed_price(self, terms: DueTerms, now_s: int) -> int:
        if self.is_stale or self.has_feed_failed or self.is_feed_contradicted or not self.rounds:
            return 0
        unknown_from = terms.due_at + OBSERVED_AGE_S
        if later := [one.price_e8 for one in self.rounds if one.observed_at > unknown_from]:
            return _worst(later, terms)
        if now_s - terms.due_at < UNCHANGED_AGE_S:
            return 0
        last = _worst([one.price_e8 for one in self.rounds], terms)
        margin = ppm_ceil(last, self.threshold_ppm)
        return last + margin if terms.buys else max(0, last - margin)


class ViewPricing:
    """The markets of all venues in one view. Each is computed when it is first needed."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._markets: dict[tuple[ChainId, bytes], MarketPricing | None] = {}

    def market(self, chain: ChainId, market: bytes) -> MarketPricing | None:
        """Return a market, or None if it gets no quotes."""
        if (chain, market) not in self._markets:
            self._markets[chain, market] = _market_pricing(self._context, chain, market)
        return self._markets[chain, market]


def _worst(prices: Sequence[int], terms: DueTerms) -> int:
    return max(prices) if terms.buys else min(prices)


def _dollar_prices(context: Context, market: bytes) -> tuple[int, ...]:
    agreed = context.prices[market]
    return (agreed.price_e8, agreed.other_e8) if agreed.other_e8 else (agreed.price_e8,)


def _venue_feed(context: Context, chain: ChainId, market: bytes) -> Feed | None:
    network = context.network
    spec = next((spec for spec in network.chains if spec.id == chain), None)
    if spec is None or not spec.contract("Perps") or not network.contracts_on(chain).quotes_orders:
        return None
    return next((feed for feed in spec.feeds if feed.market == market), None)


def _market_pricing(context: Context, chain: ChainId, market: bytes) -> MarketPricing | None:
    feed, agreed = _venue_feed(context, chain, market), context.prices.get(market)
    listed, faults = context.parameters.margin.market_of.get(market), context.faults
    if feed is None or agreed is None or listed is None:
        return None
    bodies = [one.body for one in context.observed]
    books = [book for body in bodies for book in body.books if book.market == market]
    bids = sorted(book.bid_e8 for book in books)
    asks = sorted((book.ask_e8 for book in books), reverse=True)
    rounds = Counter(
        one for body in bodies for one in body.rounds if (one.chain, one.market) == (chain, market)
    )
    limits = context.parameters.breakers
    _, published_at = median_round(context.network, context.observed, (chain, market))
    fresh_until = published_at + feed.heartbeat_s + limits.oracle_age_s
    gaps = [gap for gap in agreed.gaps if gap.chain == chain]
    return MarketPricing(
        decimals=listed.decimals,
        agreed_e8=_dollar_prices(context, market),
        is_stale=agreed.stale,
        bid_e8=bids[faults] if len(books) > faults else 0,
        ask_e8=asks[faults] if len(books) > faults else 0,
        has_exchanges=len(books) > 2 * faults,
        rounds=tuple(sorted(one for one, members in rounds.items() if members > faults)),
        threshold_ppm=feed.threshold_ppm or limits.confidence_ppm // 2,
        has_feed_failed=context.now_ms // 1000 > fresh_until
        or any(gap.is_confirmed for gap in gaps),
        is_feed_contradicted=agreed.in_doubt or bool(gaps),
    )
