"""Value a pool's shares with the positions and the prices of one moment.

Keepers know the positions of the venue's final block, which is one finality period old. At the
newest price, a lender would gain or lose on positions that have been closed since. While a lender
waits, the ledger therefore keeps the prices back to that block's time.

Orders fill at the exchanges' price, behind which the feeds lag. At the feeds' price, a new position
would show a gain or a loss at once, and a lender could trade to move the price of its shares. So
positions count at the exchanges' price whenever orders do.

The pool's own tokens count at the newest prices, because transfers pay them out at those.
"""

from bisect import bisect_right
from operator import itemgetter

from keeper.common.units import ChainId
from keeper.contracts.records.pool import PriceHistory
from keeper.margin.book import Book
from keeper.snapshot.clearing.pools.pool_value import PoolHoldings, PoolValue
from keeper.snapshot.decisions import Context
from keeper.snapshot.quotes.pricing import ViewPricing

SAMPLES_PER_PERIOD = 64
"""At 16 minutes to finality, a sample is then within about 8 s of every moment."""
EXCHANGES_WAIT_S = 10
"""A leader can leave out one member's exchanges, so a sample of the feeds waits this long for the
next leader. A longer wait would let a member choose a sample's time."""
MAX_SAMPLES = 256
"""Every view encodes them. A finality stall of hours drops every second one."""


def sampled(context: Context, chain: ChainId, history: PriceHistory) -> PriceHistory:
    """Return a pool's history with this view's reliable prices, and without the outdated ones."""
    now, cut_time = context.now_ms // 1000, context.cut[chain].timestamp
    interval_s, after = max(1, (now - cut_time) // SAMPLES_PER_PERIOD), {}
    pricing = ViewPricing(context)
    for market, price in context.prices.items():
        samples = history.get(market, ())
        samples = samples[max(0, bisect_right(samples, cut_time, key=itemgetter(0)) - 1) :]
        quoted = pricing.market(chain, market)
        middle_e8 = quoted.middle_price() if quoted else 0
        wait_s = EXCHANGES_WAIT_S if quoted and quoted.bid_e8 and not middle_e8 else 0
        is_due = not samples or now >= samples[-1][0] + interval_s + wait_s
        if is_due and not price.stale and not context.is_disputed(market):
            samples = (*samples, (now, middle_e8 or price.price_e8))
        if samples:
            after[market] = samples[::2] if len(samples) > MAX_SAMPLES else samples
    return after


def book_at(book: Book, history: PriceHistory, time: int) -> Book:
    """Return the book at the samples nearest to a unix time. Other markets keep their price."""
    prices = dict(book.marks.prices)
    for market, samples in history.items():
        _, prices[market] = min(samples, key=lambda sample: abs(sample[0] - time))
    if prices == book.marks.prices:
        return book
    return Book(book.marks.replace(prices=prices), book.legs, book, ())


def share_value(value: PoolValue, newest: PoolHoldings, at_cut: PoolHoldings) -> PoolValue:
    """Return the value of all shares, given the pool's value with its `newest` holdings."""
    value = value.plus(newest.unrealised_gain - at_cut.unrealised_gain)
    return value.without(at_cut.bad_debt - newest.bad_debt)
