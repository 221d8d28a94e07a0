"""Describe what the newest final view would quote, and serve an account's quote with its votes."""

from collections.abc import Callable

from keeper.common.json_object import Json
from keeper.common.units import ChainId, symbol_text
from keeper.contracts.quotes import DueTerms
from keeper.network.duties.quotes.stakes import quoted_chains
from keeper.snapshot.decisions import Context
from keeper.snapshot.queries.objects import AccountQuote, NetworkQuotes, QuotedMarket
from keeper.snapshot.quotes.pricing import ViewPricing
from keeper.snapshot.quotes.rule import (
    AgreedQuote,
    RecentTrades,
    quote_decision,
    quotes_in,
)
from keeper.snapshot.seals import SealedView, voted_quotes
from keeper.snapshot.types import Snapshot

ViewWithVotes = Callable[[bytes], SealedView | None]
"""Returns a view that decided a leaf, with the votes that finalized it."""


class ViewQuotes:
    """The answers of one final view. They are computed once, because anyone can ask."""

    def __init__(
        self, snapshot: Snapshot, context: Context, view_with_votes: ViewWithVotes
    ) -> None:
        self.snapshot, self._view_with_votes = snapshot, view_with_votes
        self._network, self._now_s = context.network, context.now_ms // 1000
        quotes = quotes_in(snapshot.state.rules)
        self._newest = {(quote.order.chain, quote.order.account): quote for quote in quotes}
        self._markets = _markets(context, RecentTrades(quotes))
        self._voted: dict[AgreedQuote, Json[AccountQuote] | None] = {}

    def answer(self, chain: ChainId | None, account: bytes | None) -> Json[NetworkQuotes]:
        """Return the markets, and an account's newest quote at a chain's venue."""
        quote = None if chain is None or account is None else self._newest.get((chain, account))
        if quote is not None and quote not in self._voted:
            self._voted[quote] = self._with_votes(quote)
        return NetworkQuotes(
            network="0x" + self._network.id.hex(),
            time=self._now_s,
            markets=self._markets,
            quote=None if quote is None else self._voted[quote],
        ).json()

    def _with_votes(self, quote: AgreedQuote) -> Json[AccountQuote] | None:
        leaf = quote_decision(self._network, quote, self._now_s).leaf
        if (view := self._view_with_votes(leaf)) is None:
            return None
        (voted,) = voted_quotes(view, [leaf])
        return AccountQuote(
            account="0x" + voted.account.hex(),
            number=voted.number,
            terms="0x" + voted.terms.hex(),
            price_e8=voted.price_e8,
            expiry=DueTerms.decode(voted.terms).expiry,
            epoch=voted.epoch,
            view=voted.view,
            proof=["0x" + node.hex() for node in voted.proof],
            votes="0x" + voted.votes.hex(),
        ).json()


def _markets(context: Context, trades: RecentTrades) -> list[Json[QuotedMarket]]:
    pricing, now_s = ViewPricing(context), context.now_ms // 1000
    return [
        QuotedMarket(
            chain=spec.id,
            market=symbol_text(feed.market),
            has_exchanges=market.has_exchanges,
            bid_e8=market.exchange_price(buys=False) or None,
            ask_e8=market.exchange_price(buys=True) or None,
            bought_uusd=trades.before((spec.id, feed.market, True), now_s),
            sold_uusd=trades.before((spec.id, feed.market, False), now_s),
            depth_uusd=context.parameters.clearing.depth_uusd(spec.id, feed.market),
        ).json()
        for spec in quoted_chains(context.network)
        for feed in spec.feeds
        if (market := pricing.market(spec.id, feed.market))
    ]
