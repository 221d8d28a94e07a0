"""Choose the due orders for which a member asks for a quote in its observation. No I/O.

A member asks until it holds the votes of a view with the quote. Its observation has room for few
orders, so the most valuable come first. Those that the last view could not have priced come last,
so that neither new orders nor a market without a price displace the others.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from heapq import merge
from itertools import islice
from typing import NamedTuple

from keeper.chain.index.observation import (
    MAX_BOOKS,
    MAX_ORDERS,
    MAX_ROUNDS,
    SeenBook,
    SeenOrder,
    SeenRound,
)
from keeper.chain.index.watcher import Watcher
from keeper.common.condition import Remedy
from keeper.common.pending_work import PendingWork
from keeper.common.units import ChainId
from keeper.contracts.quotes import DueTerms
from keeper.contracts.triggers import DUST_UUSD
from keeper.network.duties.head_logs import HeadLogs
from keeper.network.duties.quotes.sender import QuoteSender
from keeper.network.duties.quotes.stakes import quoted_chains, stake_price, stake_uusd
from keeper.snapshot.quotes.pricing import QUOTED_AGES_S, MarketPricing, ViewPricing
from keeper.snapshot.types import EpochSetting, Snapshot

COMMITTEE_ORDERS = 256
"""The orders of all members' observations together: 30 kB, for which a proposal has room."""
MAX_ROUND_AGE_S = 24
"""A member reports no round that it has read at an older block, because a newer one may exist."""
_REMEDY = Remedy("Check the exchanges and the feeds:", "keeper doctor")

ExchangePrices = Callable[[], Iterable[tuple[bytes, int, int]]]
"""Returns each market's symbol, bid and ask on a member's exchanges."""


class QuoteInputs(NamedTuple):
    """The fields of an observation from which quotes are derived."""

    books: tuple[SeenBook, ...] = ()
    orders: tuple[SeenOrder, ...] = ()
    rounds: tuple[SeenRound, ...] = ()
    places: tuple[int, ...] = ()


class _Candidate(NamedTuple):
    stake_uusd: int
    order: SeenOrder
    terms: DueTerms


class _Ranking(NamedTuple):
    """A venue's due orders with the most valuable first, and what they follow from."""

    orders: Sequence[_Candidate]
    logs: object
    prices: Sequence[int]


class QuoteRequests:
    """One member's requests in one epoch."""

    def __init__(
        self,
        setting: EpochSetting,
        watchers: Mapping[ChainId, Watcher],
        head_logs: Mapping[ChainId, HeadLogs],
        holder: QuoteSender,
        exchange_prices: ExchangePrices,
    ) -> None:
        self._network, self._watchers, self._head_logs = setting.network, watchers, head_logs
        self._holder, self._exchange_prices = holder, exchange_prices
        self._chains = [spec.id for spec in quoted_chains(setting.network)]
        self._room = min(MAX_ORDERS, COMMITTEE_ORDERS // len(setting.members))
        self._pricing: ViewPricing | None = None
        self._rankings: dict[ChainId, _Ranking] = {}

    def on_final(self, snapshot: Snapshot) -> None:
        """Note which markets the newest view could price."""
        if snapshot.cache is not None:
            self._pricing = ViewPricing(snapshot.cache.context)

    def inputs(self, tick: int, most: int = MAX_ORDERS) -> QuoteInputs:
        """Return this member's part of a tick's observation, with at most `most` orders."""
        if not self._chains:
            return QuoteInputs()
        now_s = (self._network.genesis_time_ms + tick * self._network.tick_ms) // 1000
        books = {
            row[0]: book for row in self._exchange_prices() if (book := SeenBook(*row)).is_valid
        }
        orders = sorted(self._orders(now_s)[:most])
        return QuoteInputs(
            books=tuple(sorted(books.values())[:MAX_BOOKS]),
            orders=tuple(orders),
            rounds=tuple(sorted(self._rounds(now_s))),
            places=tuple(
                self._head_logs[it.chain].venue.places.get(it.account, 0) for it in orders
            ),
        )

    def pending(self) -> Iterator[PendingWork]:
        """Yield the most valuable due orders without a quote. Dust is left out."""
        for (stake, order, terms), market in islice(self._unquoted(), MAX_ORDERS):
            if stake >= DUST_UUSD:
                cause, expected_s = _why_unquoted(market, terms), QUOTED_AGES_S.stop
                yield PendingWork(
                    "quote", order.chain, order, expected_s, cause, order.account, _REMEDY
                )

    def _orders(self, now_s: int) -> list[SeenOrder]:
        priced, waiting = list[SeenOrder](), list[SeenOrder]()
        for (stake, order, terms), market in self._unquoted():
            is_expired = now_s > terms.expiry
            if now_s - terms.due_at >= QUOTED_AGES_S.stop and not (
                is_expired and market.has_feed_failed
            ):
                continue
            # At a failed feed, no worse price follows. An unsent quote would then be an option.
            if market.has_feed_failed and not self._holder.could_send(order.chain, terms, stake):
                continue
            has_price = market.renews(terms, now_s) or market.price(terms, now_s)
            (priced if has_price else waiting).append(order)
            if len(priced) == self._room:
                break
        return (priced + waiting)[: self._room]

    def _rounds(self, now_s: int) -> list[SeenRound]:
        rounds = list[SeenRound]()
        for chain in self._chains:
            watcher, logs = self._watchers[chain], self._head_logs.get(chain)
            if logs and logs.venue.due and watcher.priced_at >= now_s - MAX_ROUND_AGE_S:
                rounds += [one for one in watcher.rounds if one.market in logs.venue.markets]
        return rounds[:MAX_ROUNDS]

    def _unquoted(self) -> Iterator[tuple[_Candidate, MarketPricing]]:
        """Yield the due orders of all venues for which this member holds no votes, by value."""
        if (pricing := self._pricing) is None:
            return
        ranked = [self._rank(chain, pricing) for chain in self._chains if chain in self._head_logs]
        for one in merge(*ranked, key=_most_valuable_first):
            market = pricing.market(one.order.chain, one.order.market)
            if market and not self._holder.holds(one.order):
                yield one, market

    def _rank(self, chain: ChainId, pricing: ViewPricing) -> Sequence[_Candidate]:
        venue = self._head_logs[chain].venue
        markets = (pricing.market(chain, market) for market in venue.markets)
        prices = [stake_price(market) if market else 0 for market in markets]
        last = self._rankings.get(chain)
        if last and (last.logs, last.prices) == ((venue, venue.changes), prices):
            return last.orders
        known = (
            {one.order.account: one for one in last.orders}
            if last and last.prices == prices
            else {}
        )
        candidates = []
        for account, due in venue.due.items():
            one = known.get(account)
            # An order that joins the queue changes the stake.
            if one is None or one.terms is not due.terms or venue.waiting(account) > 1:
                market = venue.markets[due.terms.market_index]
                order = SeenOrder(chain, account, due.number, due.word, market)
                one = _Candidate(stake_uusd(pricing, venue, order), order, due.terms)
            candidates.append(one)
        candidates.sort(key=_most_valuable_first)
        self._rankings[chain] = _Ranking(candidates, (venue, venue.changes), prices)
        return candidates


def _most_valuable_first(one: _Candidate) -> tuple[int, int, bytes]:
    """Members must choose the same orders, so only agreed values break a tie."""
    return -one.stake_uusd, one.terms.expiry, one.order.account


def _why_unquoted(market: MarketPricing, terms: DueTerms) -> str:
    if market.exchange_price(buys=terms.buys):
        return "too few members have reported the order in time"
    if market.is_stale:
        return "all feeds of its market are stale"
    if market.has_exchanges:
        return "the exchanges' price is too far from the feeds'"
    if market.has_feed_failed or market.is_feed_contradicted:
        return "too few members have exchange prices, and the venue's feed is stale or in doubt"
    return "too few members have exchange prices, or report the round of the venue's feed"
